"""Makes studies of the release 19c3fe13: with an erased variant, with unwritten seeds, and with equal counts.

In a checkout of that release, with its own environment:
    python make_studies.py FOLDER
    tar -czf 19c3fe13-studies.tar.gz -C FOLDER .
"""

import os
import sys
from pathlib import Path

import raysim as rs

BASE = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 4}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 2
"""
ERASED = """study:
  variants: {dense: {}, sign: {uplink: [Sign]}}
  conditions: {none: {}, flipped: {uplink: [{name: SignFlip, hostile: 0.25}]}}
"""
TUNED = "study: {tune: true, variants: {a: {}}}"
COUNTS = "study: {seeds: 2, target: {loss: 2.06}, variants: {a: {local.steps: 4}, b: {}}}"

if __name__ == "__main__":
    Path(sys.argv[1]).mkdir(parents=True)
    os.chdir(sys.argv[1])
    for name, block, seeds in [
        ("erased", ERASED, None),
        ("one", TUNED, None),
        ("three", TUNED, 3),
        ("counts", COUNTS, None),
    ]:
        Path(f"{name}.yaml").write_text(BASE + block)
        rs.Study.from_yaml(BASE + block, name=name, seeds=seeds).run(name).table().to_csv(f"{name}.csv")
    for file in [*Path().rglob("*.png"), *Path().rglob("lock")]:
        file.unlink()

"""Makes a study and sweeps whose searches the release 19c3fe13 ended by itself; one copy of the study is stopped.

In a checkout of that release, with its own environment:
    python make_open_searches.py FOLDER
    tar -czf 19c3fe13-searches.tar.gz -C FOLDER .
"""

import contextlib
import os
import sys
from pathlib import Path

from make_searches import stopping_after

import raysim as rs

BASE = """
data: {name: Teacher, examples: 200, test: 50}
partition: {name: IID, clients: 2}
model: {name: MLP, hidden: [8]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 4, batch_size: 8}
evaluation: {validation: 0.1}
rounds: 2
"""
VARIANTS = "{FedAvg: {}, FedProx: {rule: {name: FedProx, mu: 0.1}}, SCAFFOLD: {rule: Scaffold}}"
TEXTS = {
    "study": f"study: {{seeds: 2, tune: true, variants: {VARIANTS}}}",
    "sweep": "rule: Scaffold\nsweep: {search: adaptive, trials: auto, recheck: 0}",
    "variants": "sweep: {search: adaptive, trials: 5, variants: {Mime: {rule: MimeLite}, pFedMe: {rule: PFedMe}}}",
}

if __name__ == "__main__":
    Path(sys.argv[1]).mkdir(parents=True)
    os.chdir(sys.argv[1])
    for name, text in TEXTS.items():
        Path(f"{name}.yaml").write_text(BASE + text)
    rs.Study.from_yaml(BASE + TEXTS["study"], name="study").run("study").table().to_csv("study.csv")
    with contextlib.suppress(KeyboardInterrupt):
        rs.Study.from_yaml(BASE + TEXTS["study"], name="study").run("stopped", tell=stopping_after(45))
    for name in ("sweep", "variants"):
        rs.tuning.sweep(f"{name}.yaml", folder=name).table().to_csv(f"{name}.csv")
    for file in [*Path().rglob("*.png"), *Path().rglob("*.pdf"), *Path().rglob("lock")]:
        file.unlink()

"""Makes a study, a sweep and regimes with the adaptive search of the release 7c846e47; some end, and some are stopped.

In a checkout of that release, with its own environment:
    python make_searches.py FOLDER
    tar -czf 7c846e47-searches.tar.gz -C FOLDER .
"""

import contextlib
import os
import shutil
import signal
import sys
from pathlib import Path

import raysim as rs

BASE = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 8}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
evaluation: {validation: 0.1}
rounds: 3
"""
STUDY = BASE + "study: {seeds: 2, tune: true, variants: {FedAvg: {}, FedAvgM: {rule: FedAvgM}}}"
SWEEP = BASE + "rule: {name: FedProx, mu: 0.1}\nsweep: {search: adaptive}"
REGIMES = BASE + (
    "regimes: {along: cohort, values: [2, 3, 5, 8], target: 1.0, trials: 6, seeds: 1, max_rounds: 128, "
    "tolerance: 0.5, noise: false, predict: [8]}"
)


def stopping_after(count):
    lines = []

    def tell(line):
        lines.extend([line] if line[0].isdigit() else [])
        if len(lines) == count:
            signal.raise_signal(signal.SIGINT)

    return tell


if __name__ == "__main__":
    place = Path(sys.argv[1])
    shutil.rmtree(place, ignore_errors=True)
    place.mkdir(parents=True)
    os.chdir(place)
    for name, text in {"study": STUDY, "sweep": SWEEP, "regimes": REGIMES}.items():
        Path(f"{name}.yaml").write_text(text)
    rs.Study.from_yaml(STUDY, name="study").run("study").table().to_csv("study.csv")
    with contextlib.suppress(KeyboardInterrupt):
        rs.Study.from_yaml(STUDY, name="study").run("stopped", tell=stopping_after(18))
    rs.tuning.sweep("sweep.yaml", folder="sweep").table().to_csv("sweep.csv")
    probe = rs.tuning.Regimes.from_yaml(REGIMES, name="regimes").run(folder="regimes")
    probe.table().to_csv("regimes.csv")
    Path("predicted.txt").write_text(str(probe.predict(8).local.optimizer.lr))
    for file in [*Path().rglob("*.png"), *Path().rglob("lock")]:
        file.unlink()

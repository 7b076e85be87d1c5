"""Makes a tuned study whose noisy searches the release b065dd64 refined; one copy is stopped during that.

In a checkout of that release, with its own environment:
    python make_refined_study.py FOLDER
    tar -czf b065dd64-refined.tar.gz -C FOLDER .
"""

import contextlib
import os
import sys
from pathlib import Path

from make_open_searches import BASE
from make_searches import stopping_after

import raysim as rs

TEXT = BASE + "study: {tune: true, variants: {FedAvg: {}, FedProx: {rule: {name: FedProx, mu: 0.1}}}}"

if __name__ == "__main__":
    Path(sys.argv[1]).mkdir(parents=True)
    os.chdir(sys.argv[1])
    Path("study.yaml").write_text(TEXT)
    study = rs.Study.from_yaml(TEXT, name="study").run("study")
    study.table().to_csv("study.csv")
    first = next(i for i, run in enumerate(study.tuning.runs) if run.is_refinement)
    with contextlib.suppress(KeyboardInterrupt):
        rs.Study.from_yaml(TEXT, name="study").run("stopped", tell=stopping_after(first + 4))
    for file in [*Path().rglob("*.png"), *Path().rglob("*.pdf"), *Path().rglob("lock")]:
        file.unlink()

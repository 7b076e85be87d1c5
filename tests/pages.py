"""The table of all rules in docs/reference/details/examples.md.

``python -m tests.pages`` writes it, in 80 minutes of one core. A folder as its argument keeps the runs, so that
it can be interrupted.

``docs/examples.py`` checks that it was made with the study as it is now.
"""

import hashlib
import re
import sys
from pathlib import Path

import raysim as rs
from raysim.report.units import data_size, with_spread, with_unit
from raysim.study.study import Study

ROOT = Path(__file__).parent.parent
STUDY = ROOT / "raysim" / "study" / "rules.yaml"
SEEDS = 3


def results():
    """A row for each variant of the study of all rules."""
    study = Study.of_rules(seeds=SEEDS).run(next(iter(sys.argv[1:]), None), tell=print)
    table = study.table()
    spread = lambda row, name: with_spread(name, row[name], row[f"{name}_sd"])
    metrics = ("loss", "accuracy", "client_accuracy_mean", "client_accuracy_worst")
    costs = lambda row: [data_size(row["bits_up"]), with_unit("sim_seconds", row["sim_seconds"])]
    cells = lambda row: [*(spread(row, name) for name in metrics), *costs(row)]
    rows = [
        f"| {label} | {study.tuning.values_text(label)} | {' | '.join(cells(row))} |"
        for label, row in table.iterrows()
    ]
    head = [
        "| variant | chosen values | test loss | accuracy | clients' mean | worst tenth | uplink | simulated time |",
        "| --- | --- | ---: | ---: | ---: | ---: | ---: | ---: |",
    ]
    return "\n".join([*head, *rows])


def of_study():
    """What tells the study that results were made with from another."""
    return hashlib.sha256(STUDY.read_bytes()).hexdigest()[:12]


def main():
    """Write the table into its page."""
    path = ROOT / "docs/reference/details/examples.md"
    mark = f"<!-- results: written by `python -m tests.pages` from study {of_study()} with raysim {rs.__version__} -->"
    new = f"{mark}\n{results()}\n<!-- end -->"
    old = path.read_text(encoding="utf-8")
    path.write_text(
        re.sub(r"<!-- results.*?<!-- end -->", lambda _: new, old, count=1, flags=re.S), encoding="utf-8"
    )


if __name__ == "__main__":
    main()

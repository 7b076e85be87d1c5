"""A small experiment, and a study of two step sizes with two seeds."""

import raysim as rs
from tests.tools.cli.small import FOUR_OF_TWELVE

EXPERIMENT = f"{FOUR_OF_TWELVE}rounds: 3\n"
TEXT = f"""{EXPERIMENT}study:
  seeds: 2
  variants:
    plain: {{}}
    slow: {{local.optimizer.lr: 0.01}}
"""


def made_up(runs, block=""):
    """A study that holds made-up runs. Labels such as "a, calm" give it conditions."""
    names = [
        ", ".join(dict.fromkeys(each)) for each in zip(*(label.split(", ") for label in runs), strict=True)
    ]
    fields = [
        f"{field}: {{{labels}}}" for field, labels in zip(("variants", "conditions"), names, strict=False)
    ]
    seeds = max(map(len, runs.values()))
    study = rs.Study.from_yaml(
        f"{EXPERIMENT}study: {{{', '.join(fields)}, {block}}}", name="tiny", seeds=seeds
    )
    study.runs = runs
    return study

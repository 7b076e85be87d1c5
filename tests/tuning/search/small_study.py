"""A small tuned study, and its trials."""

import signal

import raysim as rs
from tests.tuning.parts import is_about_trial, tiny

RULES = {"FedAvgM": rs.rules.FedAvgM(), "FedAvg": rs.rules.FedAvg()}


def study(folder, tune, stop_after=None, rules=RULES):
    """The study, and the number of trials that it ran."""
    lines = []

    def tell(line):
        lines.extend([line] if is_about_trial(line) else [])
        if len(lines) == stop_after:
            signal.raise_signal(signal.SIGINT)

    variants = {label: tiny(rule=rule) for label, rule in rules.items()}
    return rs.Study("s", variants, seeds=2, tune=tune).run(folder, tell=tell), len(lines)


def trials(found):
    return found.tuning.trials().drop(columns=["seconds", "wall_seconds"])

"""Trials that a job may divide among its workers. The workers are virtual: all train in this process."""

import pandas as pd

from raysim._jobs.runner import Runner
from raysim._tools.planning.virtual_clock import VirtualRunner
from tuning.vectorised.run_stack_with_fallback import PlannedRun, RunResultSink, run_vectorised_group


def train(trials, folder=None, workers=0, may_divide=True):
    """Return the metrics of all trials, and the sizes of the groups in which they ended."""
    runner, groups = VirtualRunner(workers, lambda *_: 1.0) if workers else Runner(), []
    runs = [PlannedRun(i, trial, str(i)) for i, trial in enumerate(trials)]
    with runner.active():
        run_vectorised_group(
            runner, runs, RunResultSink(lambda ended, _: groups.append(ended), folder), may_divide=may_divide
        )
    tables = {key: table for group in groups for key, table in group.items()}
    return pd.concat(tables).sort_index(), list(map(len, groups))


def ends_in_parts(trials):
    """Whether each trial gets a worker of its own where enough are free."""
    return train(trials, workers=8)[1] == [1] * len(trials)

"""Jobs, and workers whose runs end in any order."""

import itertools
import os
import signal

import pandas as pd

import raysim as rs
from raysim._coordinator.coordinator import Coordinator
from raysim._jobs import run_searches
from raysim._tools.planning.virtual_clock import VirtualRunner
from tests.tuning.parts import LR, tiny

BASE = tiny(rounds=4)
VARIANTS = {
    "FedProx": BASE.replaced(rule=rs.rules.FedProx(mu=0.1)),
    "FedAvg": BASE,
    "SCAFFOLD": BASE.replaced(rule=rs.rules.Scaffold()),
}
PROBE = {"values": [2, 4, 8, 16], "over": [LR], "trials": 3, "seeds": 1, "budget": {"rounds": 4}}


def sweep(folder, **options):
    resume = bool(folder) and folder.exists()
    over = {LR: [0.03, 0.1, 0.3]}
    found = rs.tuning.sweep(
        VARIANTS["SCAFFOLD"], over, seeds=2, chunk=2, folder=folder, resume=resume, **options
    )
    return found.curves()


def study(folder, tune=None, **options):
    found = rs.Study("s", VARIANTS, seeds=2, tune=tune, **options).run(folder)
    trials = [found.tuning.curves()] if tune else []
    return pd.concat([*trials, *itertools.chain(*found.runs.values())])


def tuned(folder, **options):
    return study(folder, {"trials": 8, "recheck": 1}, **options)


def regimes(folder, **options):
    variants = {"a": {}, "b": {"local.steps": 1}}
    found = rs.tuning.regimes(BASE, folder=folder, variants=variants, **PROBE, **options)
    return found.table().assign(text=found.text())


def require_same(a, b):
    a, b = (table.drop(columns="seconds", errors="ignore") for table in (a, b))
    pd.testing.assert_frame_equal(a, b, check_exact=True, check_like=True)


def on_late_workers(monkeypatch, delay):
    """Put jobs on four virtual workers, where a call takes ``delay(function)`` seconds."""
    runner = VirtualRunner(4, lambda function, _: delay(function))
    monkeypatch.setattr(run_searches, "choose_hardware", lambda *_: runner.hardware)
    monkeypatch.setattr(run_searches, "PoolRunner", lambda *_: runner)
    return runner


class Rounds:
    """Counts the rounds of all runs, and presses Ctrl-C in some."""

    def __init__(self, monkeypatch):
        self.number, self.stops = 0, ()
        accept = Coordinator.accept

        def counted(*given):
            self.number += 1
            if self.number in self.stops:
                os.kill(os.getpid(), signal.SIGINT)
            return accept(*given)

        monkeypatch.setattr(Coordinator, "accept", counted)

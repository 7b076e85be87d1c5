"""Small sweeps that tests share, what is said of them, and optimisers that misbehave."""

import io
import os
import time
import warnings
from dataclasses import dataclass

import pytest
import torch
from rich.console import Console

import raysim as rs
from raysim.optimizers import SGD
from tuning.sweeps.definition import SweepDefinition, read_block
from tuning.vectorised import run_together

LR = "local.optimizer.lr"
TEXT = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: {name: Linear}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 3
sweep:
  over: {local.optimizer.lr: {log_grid: [1e-2, 1, 3]}}
  seeds: 2
"""


def tiny(**changes):
    """Three clients, three rounds, two steps each."""
    fields = {
        "data": rs.data.Digits(test=100),
        "partition": rs.partitions.IID(clients=3),
        "model": rs.models.Linear(),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=8),
        "rounds": 3,
    }
    return rs.Simulation(**(fields | changes))


def is_about_trial(line):
    """Whether a line of a study reports a run of its tuning. Those of compared runs name no values."""
    return line[0].isdigit() and "=" in line


def training(optimizer, **changes):
    """The same with another optimiser."""
    return tiny(local=rs.Local(optimizer=optimizer, steps=2, batch_size=8), **changes)


def defined(over, experiment=None, **options):
    """The definition of a sweep over these fields, of the tiny experiment if no other is given.

    It holds nothing out unasked, since made-up runs have only the columns of the test set.
    """
    return SweepDefinition(experiment or tiny(), read_block({"over": over, **options}), holds_out=False)


def ranked_by(found):
    """The column by which a sweep ranks its runs."""
    return found.outline.block.metric


def shown(printed):
    """What rich prints, on lines that are long enough."""
    console = Console(width=200, file=io.StringIO())
    console.print(printed)
    return console.file.getvalue()


def refused(said):
    """Expect a ConfigError whose message matches this pattern."""
    return pytest.raises(rs.ConfigError, match=said)


def before_training(monkeypatch, call):
    """Let a job call this with the experiments of each stack of runs, before they train."""
    run_group = run_together.run_group

    def announced(simulations, *given):
        call(simulations)
        return run_group(simulations, *given)

    monkeypatch.setattr(run_together, "run_group", announced)


def interrupt(monkeypatch, call):
    """Let Ctrl-C come in this call for a stack of runs; the stacks that were called for."""
    stacks = []

    def count(simulations):
        stacks.append(simulations)
        if len(stacks) == call:
            raise KeyboardInterrupt

    before_training(monkeypatch, count)
    return stacks


@dataclass(frozen=True)
class Brittle(SGD):
    """SGD that breaks at one step size.

    Args:
        breaks: that step size.
    """

    breaks: float = 2.0

    def update(self, x_CP, grad_CP, state, lr):
        if (torch.as_tensor(lr) == self.breaks).any():
            raise RuntimeError(f"broken at {self.breaks}")
        super().update(x_CP, grad_CP, state, lr)

    def accumulates(self, x_CP, state, lr):
        """Not in one pass with the gradient: update is to be called."""


@dataclass(frozen=True)
class Wary(Brittle):
    """The same, and it warns in every step."""

    def update(self, x_CP, grad_CP, state, lr):
        warnings.warn("beware", stacklevel=1)
        super().update(x_CP, grad_CP, state, lr)


@dataclass(frozen=True)
class Leaky(Brittle):
    """The same, and it gives a warning of one of raysim's categories in every step."""

    def update(self, x_CP, grad_CP, state, lr):
        warnings.warn("it leaks", rs.PrivacyWarning, stacklevel=1)
        super().update(x_CP, grad_CP, state, lr)


@dataclass(frozen=True)
class Counting(Brittle):
    """The same, and it leaves a line in a file for every run that starts.

    Args:
        file: to append to.
        pause: seconds that each start takes.
    """

    file: str = ""
    pause: float = 0.0

    def init(self, x_CP):
        if len(x_CP) == 1:  # once a run, to see what the state looks like
            time.sleep(self.pause)
            with open(self.file, "a") as file:
                file.write(f"{os.getpid()} {self.lr}\n")
        return super().init(x_CP)

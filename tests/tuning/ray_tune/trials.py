"""A trial of Ray Tune outside Ray, and Ctrl-C at an exact point of one inside."""

import contextlib
import signal
from unittest import mock

from tuning.ray_tune.result_callbacks import Sink
from tuning.ray_tune.trainable import SweepTrial


def trial_of(p, point):
    """A trial without Ray Tune around it."""
    trial = SweepTrial.__new__(SweepTrial)
    trial.setup({"point": point}, definition=p)
    return trial


@contextlib.contextmanager
def ctrl_c_after(last_round, counts=lambda point: True):
    """Press Ctrl-C once, when a trial that counts reports this round. Yields the rounds that such trials report."""
    rounds = []

    def interrupt(self, trial, result, take=Sink.take):
        take(self, trial, result)
        if counts(trial.config["point"]):
            rounds.append(result["round"])
            if rounds[-1] == last_round and rounds.count(last_round) == 1:
                signal.raise_signal(signal.SIGINT)

    with mock.patch.object(Sink, "take", interrupt):
        yield rounds

"""A trial of Ray Tune, outside Ray."""

from tuning.ray_tune.trainable import SweepTrial


def trial_of(p, point):
    """A trial without Ray Tune around it."""
    trial = SweepTrial.__new__(SweepTrial)
    trial.setup({"point": point}, definition=p)
    return trial

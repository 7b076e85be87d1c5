"""A client's tuned model does not depend on whether its own model is measured too."""

from dataclasses import dataclass

import pytest

import raysim as rs
from tests.support.experiments import digits
from tests.support.invariants import assert_measured_networks_are_returned


@dataclass(frozen=True)
class FineTuning(rs.rules.Averaging):
    personal = True

    def personal_models(self, cohort, server):
        return cohort.train(server.x_P)


PRIVATE = {"local.privacy": rs.privacy.DPSGD(clip=0.8, noise_multiplier=0.7)}
CASES = {
    "kept momentum": {"local.keep_state": True},
    "private": PRIVATE,
    "private Per-FedAvg": PRIVATE | {"rule": rs.rules.PerFedAvg(0.1)},
}


def experiment(changes):
    return digits(
        rule=FineTuning(),
        rounds=1,
        partition=rs.partitions.IID(clients=2),
        cohort=None,
        local=rs.Local(rs.optimizers.SGD(0.1, momentum=0.9), steps=3, batch_size=8),
        evaluation=rs.Evaluation(test=0.2, models=("server", "own", "tuned")),
    ).replaced(changes)


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_the_tuned_model_is_the_same_without_the_own_one(name, tmp_path):
    both = experiment(CASES[name])
    alone = both.replaced({"evaluation.models": ("tuned",)})
    assert list(both.run(None).clients["tuned_loss"]) == list(alone.run(None).clients["tuned_loss"])
    assert_measured_networks_are_returned(both, tmp_path)

"""A new field of the local step reaches every form, although none of them knows it."""

from dataclasses import dataclass

import pytest
import torch

import raysim as rs
from raysim._clients import cohort
from raysim._clients.backends import BACKENDS, local_step as step_module
from raysim._clients.training.training_inputs_and_result import LocalStep
from raysim.parts import Rule
from tests.support.experiments import digits

o, r = rs.optimizers, rs.rules


@dataclass(frozen=True)
class Scaled(LocalStep):
    """A factor of the finished gradient. For SGD that is a factor of the step size."""

    scale: float | None = None

    @classmethod
    def of(cls, local, lr, device):
        return cls(local.optimizer, lr, clip_norm=local.clip_norm, device=device, scale=0.5)


def add_field(monkeypatch):
    finish = step_module.finish_gradient

    def scaled(step, *arguments):
        return [piece.mul_(getattr(step, "scale", None) or 1) for piece in finish(step, *arguments)]

    monkeypatch.setattr(cohort, "LocalStep", Scaled)
    monkeypatch.setattr(step_module, "finish_gradient", scaled)


TRAININGS = {
    "one step": (r.Averaging(), lambda lr: {"optimizer": o.SGD(lr), "steps": 1}),
    "several steps": (r.Averaging(), lambda lr: {"optimizer": o.SGD(lr)}),
    "several models": (r.FedBuff(buffer=2), lambda lr: {"optimizer": o.SGD(lr), "steps": 1}),
    "term": (r.FedProx(mu=1.0), lambda lr: {"optimizer": o.SGD(lr, momentum=0.5)}),
    "schedule": (r.Averaging(), lambda lr: {"optimizer": o.SGD(o.Cosine(lr=lr, steps=8))}),
    "own models": (r.Gossip(rs.topologies.Ring()), lambda lr: {"optimizer": o.SGD(lr)}),
}


def trained(form, training, lr):
    rule, fields = TRAININGS[training]
    privacy = rs.privacy.DPSGD(clip=1.0, noise_multiplier=0.5, delta=1e-4) if form == "private" else None
    local = rs.Local(**{"steps": 3, "batch_size": 8, "privacy": privacy} | fields(lr))
    execution = rs.Execution(form="auto" if privacy else form)
    simulation = digits(
        partition=rs.partitions.IID(4), cohort=None, rule=rule, local=local, execution=execution, rounds=2
    )
    return simulation.run(None).x_P


@pytest.mark.slow
@pytest.mark.parametrize("training", TRAININGS)
@pytest.mark.parametrize("form", BACKENDS)
def test_every_form_takes_the_common_path(form, training, monkeypatch):
    right = trained(form if form == "private" else "loop", training, 0.1)
    add_field(monkeypatch)
    torch.testing.assert_close(trained(form, training, 0.2), right)


def test_torchs_optimisers_refuse_it(monkeypatch):
    add_field(monkeypatch)
    local = rs.Local(lambda model: torch.optim.SGD(model.parameters(), 0.1), steps=1)
    with pytest.raises(rs.ConfigError, match="cannot train with scale"):
        digits(local=local, execution=rs.Execution("own")).run(None)


def test_a_rules_own_gradients_have_it(monkeypatch):
    class Descent(Rule):
        def round(self, clients, server):
            return server.at(
                server.x_P - clients.mean(lambda cohort, x_P: cohort.gradient(x_P, 0), server.x_P)
            )

    simulation = digits(rule=Descent(), local=rs.Local(o.SGD(1.0), steps=1, batch_size=8), rounds=1)
    right = simulation.replaced({"local.optimizer.lr": 0.5}, rule=r.Averaging()).run(None).x_P
    add_field(monkeypatch)
    torch.testing.assert_close(simulation.run(None).x_P, right)

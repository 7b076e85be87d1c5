"""The compiled loops on random graphs with frozen parameters, against PyTorch in double precision."""

import random

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import parts
from raysim._clients.backends import Backend, fused_choice
from raysim._clients.backends.fused_programs import unsupported_reason
from raysim._coordinator.incremental_run import IncrementalRun
from raysim._coordinator.prepare import prepare
from tests.clients.numba_kernels.against_torch import assert_equals_torch, seeded  # noqa: F401
from tests.rules.phase_experiments import calling, experiment
from tests.support import random_graph_blocks
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import digits
from tests.support.plain import Calling

pytestmark = pytest.mark.slow

S, O = nn.Sequential, rs.optimizers


class Tangle(nn.Module):
    """Each layer takes any two earlier results. Those that none takes are added up."""

    def __init__(self, pick, C, kernel):
        super().__init__()
        weighted = lambda inputs: random_graph_blocks.conv_or_linear(inputs, C, kernel)
        kinds = [
            lambda: weighted(C),
            lambda: S(weighted(C), nn.ReLU(), nn.MaxPool2d(3, 1, 1) if kernel else nn.Tanh()),
            lambda: (nn.BatchNorm2d if kernel else nn.BatchNorm1d)(C, eps=0.1),
            lambda: nn.GroupNorm(1, C, eps=0.1),
            lambda: nn.PReLU(C),
            lambda: random_graph_blocks.gate(C, kernel),
            nn.Tanh,
        ]
        self.layers = nn.ModuleList()
        self.wires = []
        for k in range(pick(range(2, 9))):
            join = pick([None, None, torch.add, torch.sub, torch.mul, torch.cat])
            self.layers.append(weighted(2 * C) if join is torch.cat else pick(kinds)())
            self.wires.append((join, [pick([k, *range(k + 1)]) for _ in range(2 if join else 1)]))
        for p in self.parameters():
            p.requires_grad_(pick([True, False]))
        self.trained = weighted(C)
        self.beside = pick(range(len(self.layers) + 1))

    def forward(self, x):
        results = [x]
        for layer, (join, wires) in zip(self.layers, self.wires, strict=True):
            taken = [results[k] for k in wires]
            results.append(
                layer(torch.cat(taken, 1) if join is torch.cat else join(*taken) if join else taken[0])
            )
        used = {k for _, wires in self.wires for k in wires}
        return sum(result for k, result in enumerate(results) if k not in used) + self.trained(
            results[self.beside]
        )


@pytest.mark.parametrize("seed", range(60))
def test_random_graphs(seed):
    pick = random.Random(seed).choice
    C = pick([3, 8, 17])
    kernel = pick([0, 3])
    assert_equals_torch(Tangle(pick, C, kernel), (C, 4, 5) if kernel else (C,), pick([3, 7]))


@pytest.mark.parametrize("call", [lambda f, x: f(x).detach(), lambda f, x: torch.no_grad()(f)(x)])
def test_a_frozen_body_without_gradients(call):
    body = S(nn.Linear(5, 6), nn.BatchNorm1d(6), nn.ReLU()).requires_grad_(False)
    assert_equals_torch(Calling(lambda l, x: l[1](call(l[0], x)), body, nn.Linear(6, 3)), (5,))


def assert_as_the_loop(sim):
    loop = sim.run(None).x_P
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(Backend, "train_steps")  # the common path
        fused = sim.replaced({"execution.form": "fused"}).run(None).x_P
    torch.testing.assert_close(fused, loop, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize(
    "model", [rs.models.ResNet(20, groups=2), rs.models.ResNet(20, "batch"), rs.models.DenseNet()], ids=repr
)
def test_the_networks_of_papers_have_stages(model):
    assert not unsupported_reason(prepare(digits(model=model, execution=rs.Execution("loop"))).network)


def recommender(forward):
    x = torch.stack([torch.arange(36) % 4, torch.arange(36) % 9], 1)
    layers = nn.Embedding(5, 3), nn.Embedding(9, 3).requires_grad_(False), nn.Linear(3, 3)
    data = rs.data.Arrays(x, x.sum(1) % 3, x, x.sum(1) % 3)
    return experiment(rs.rules.Averaging(), data=data, model=Calling(forward, *layers))


def test_an_embedding_for_each_column():

    assert_as_the_loop(recommender(lambda l, x: l[2](F.tanh(l[0](x[:, 0]) * l[1](x[:, 1])))))
    shifted = recommender(lambda l, x: l[2](l[0](x[:, 0] + 1) * l[1](x[:, 1])))
    assert "only some of its tokens" in unsupported_reason(prepare(shifted).network)


@pytest.mark.parametrize(
    ("only", "local"),
    in_turn(
        ["3.*", "0.*", ["1.weight", "3.bias"]],
        [
            {"optimizer": O.SGD(0.1, weight_decay=0.1)},
            {"optimizer": O.AdamW(0.02, eps=1e-2), "keep_state": True, "clip_norm": 0.1, "accumulate": 2},
            {"optimizer": O.SGD(0.1, momentum=0.9), "layers": [O.Layers("*.weight", lr_factor=2)]},
        ],
    ),
)
def test_layers_that_a_rule_holds(local, only):
    def update(cohort, x_P):
        term = parts.proximal(0.3, 0.5 * x_P)
        moved_CP = cohort.train(x_P, only=only, term=term).clone()
        return moved_CP - x_P + cohort.update(moved_CP, only=only)

    assert_as_the_loop(experiment(calling(update), local=rs.Local(steps=3, batch_size=4, **local)))


def test_series_that_are_stored_as_images():
    block = lambda: Calling(lambda l, x: x + l[0](x).tanh(), nn.Conv1d(8, 8, 3, padding=2, dilation=2))
    sim = digits(model=lambda: S(block(), nn.Flatten(), nn.Linear(64, 10)), rounds=2)
    fused, loop = (sim.replaced({"execution.form": form}) for form in ("fused", "loop"))
    ready = prepare(fused)
    assert (ready.backend, ready.network.facts.series) == ("fused", True)
    torch.testing.assert_close(fused.run(None).x_P, loop.run(None).x_P)


def test_a_trial_resumes_in_the_form_that_it_began_with(tmp_path, monkeypatch):
    sim = digits(
        model=lambda: S(random_graph_blocks.residual(1, 3), nn.Flatten(), nn.Linear(64, 10)), rounds=2
    )
    monkeypatch.setattr(fused_choice, "FROM_THE_LOOP", float("inf"))  # as in earlier releases
    begun = IncrementalRun(sim)
    begun.advance(1)
    begun.save(tmp_path)
    monkeypatch.setattr(fused_choice, "FROM_THE_LOOP", 0)
    resumed = IncrementalRun(sim)
    assert resumed.coordinator.prepared.backend == "fused"
    resumed.load(tmp_path)
    assert torch.equal(resumed.advance(1).server.x_P, begun.advance(1).server.x_P)
    resumed.close()

"""Streaming DiLoCo against workers with torch's optimisers, against torchft's trajectory, and against DiLoCo."""

import functools
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._coordinator.audit.audit_schedule import Auditor
from raysim._core.optimizer_interface import Optimizer
from raysim.rules.streaming import assign_layers_to_fragments
from tests.rules.flat import ByHand, average
from tests.support import invariants
from tests.support.experiments import arrays

Streaming, O = rs.rules.StreamingDiLoCo, rs.optimizers
ADAMW = O.AdamW(lr=rs.schedules.Cosine(0.02, steps=21), eps=1e-3, weight_decay=0.1)
COLUMNS = [np.r_[0:28, 48:63], np.r_[28:48]]  # of the layers 6-4, 4-3 and of 4-4 between them


def experiment(rule, form="auto", **changes):
    fields = {
        "data": arrays(n=90, features=6),
        "partition": rs.partitions.IID(clients=3),
        "model": rs.models.MLP(hidden=(4, 4)),
        "local": rs.Local(ADAMW, steps=7, batch_size=8, shuffle=False, keep_state=True),
        "execution": rs.Execution(form),
        "rounds": 3,
    }
    return rs.Simulation(rule=rule, **fields | changes)


def by_hand(sim, compress=lambda change: change):
    """Return x after all rounds, and the mean loss of the last; turns end after steps 3 and 7."""
    hand, rule = ByHand(sim), sim.rule
    workers = [nn.Parameter(hand.start.clone()) for _ in range(3)]
    inner = [torch.optim.AdamW([y], lr=0.02, eps=1e-3, weight_decay=0.1) for y in workers]
    schedules = [torch.optim.lr_scheduler.CosineAnnealingLR(o, 21) for o in inner]
    shared = [nn.Parameter(hand.start[columns]) for columns in COLUMNS]
    outer = [torch.optim.SGD([x], lr=rule.lr, momentum=rule.momentum, nesterov=True) for x in shared]
    for round in range(sim.rounds):
        losses = []
        for step in range(1, 8):
            for i, y in enumerate(workers):
                loss, y.grad = hand.loss_and_gradient(i, y.detach().clone(), hand.batches(i, round)[step - 1])
                inner[i].step()
                schedules[i].step()
                losses.append(loss)
            for x, optimizer, columns, end in zip(shared, outer, COLUMNS, (3, 7), strict=True):
                if step == end - rule.delay:
                    x.grad = average(compress(x.detach() - y.detach()[columns]) for y in workers)
                if step == end:
                    optimizer.step()
                    for y in workers:
                        y.data[columns] = (1 - rule.mix) * x.detach() + rule.mix * y.data[columns]
    x_P = torch.empty(63)
    for x, columns in zip(shared, COLUMNS, strict=True):
        x_P[columns] = x.detach()
    return x_P, np.mean(losses)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("delay", "mix", "form"),
    [(0, 0.0, "stacked"), *((2, 0.5, form) for form in ("loop", "stacked", "inplace", "fused"))],
)
def test_as_workers_with_torch_optimisers(delay, mix, form):
    sim = experiment(Streaming(2, delay, mix), form)
    result, (x_P, loss) = sim.run(None), by_hand(sim)
    torch.testing.assert_close(result.x_P, x_P, rtol=1e-5, atol=1e-5)
    last = result.metrics.iloc[-1]
    assert last.train_loss == pytest.approx(loss, rel=1e-5)
    assert (last.bits_up, last.bits_down) == (3 * 3 * 63 * 32, 3 * 4 * 63 * 32)


@pytest.mark.slow
def test_with_a_torch_optimiser_and_scheduler():
    local = rs.Local(
        functools.partial(torch.optim.AdamW, lr=0.02, eps=1e-3, weight_decay=0.1),
        scheduler=functools.partial(torch.optim.lr_scheduler.CosineAnnealingLR, T_max=21),
        steps=7,
        batch_size=8,
        shuffle=False,
        keep_state=True,
    )
    sim = experiment(Streaming(2, 1, 0.5), local=local)
    result = sim.run(None)
    torch.testing.assert_close(result.x_P, by_hand(sim)[0], rtol=1e-5, atol=1e-5)
    assert result.metrics.local_steps.iloc[-1] == pytest.approx(7)


def test_a_compressor_sees_the_fragments_layers():
    def signs(change):
        layers = change.split([24, 4, 12, 3] if len(change) == 43 else [16, 4])
        return torch.cat([layer.sign() * layer.abs().mean() for layer in layers])

    sim = experiment(Streaming(2, 1, compressor=rs.compressors.Sign(scale="layer")))
    result = sim.run(None)
    torch.testing.assert_close(result.x_P, by_hand(sim, signs)[0], rtol=1e-5, atol=1e-5)
    assert result.metrics.bits_up.iloc[-1] == 3 * 3 * (63 + 6 * 32)


@pytest.mark.slow
def test_error_feedback_gives_the_same_bits_everywhere(tmp_path):
    rule = Streaming(3, compressor=rs.compressors.Feedback(rs.compressors.PowerSGD(rank=1)))
    invariants.assert_same_everywhere(invariants.late(rule, invariants.local_for(rule)), tmp_path)


SEEN = []


@dataclass(frozen=True)
class AlwaysTwo(Optimizer):
    """SGD with a gradient of 2, which notes the first weight before each step."""

    lr: float = 1.0

    def update(self, x_CP, grad_CP, state, lr):
        if len(x_CP) == 2:
            SEEN.append(x_CP[0, 0].item())
        x_CP.sub_(2 * lr)


def test_the_trajectory_of_torchft():
    def ones():
        layer = nn.Linear(1, 1)
        nn.init.ones_(layer.weight), nn.init.ones_(layer.bias)
        return layer

    x = np.ones((4, 1), np.float32)
    experiment(
        Streaming(fragments=2, delay=1, mix=0.5, lr=2.0, momentum=0.0),
        "stacked",
        data=rs.data.Arrays(x, x, x, x),
        partition=rs.partitions.IID(2),
        model=ones,
        local=rs.Local(AlwaysTwo(), steps=6),
        rounds=2,
    ).run(None)
    assert SEEN[-12:-2] == [1, -1, -3, -6, -8, -10, -12, -14, -16, -21.5]


@pytest.mark.filterwarnings("ignore:.*starts afresh")
@pytest.mark.parametrize("keep_state", [True, False])
def test_one_fragment_without_delay_is_diloco(keep_state):
    local = rs.Local(ADAMW, steps=7, batch_size=8, keep_state=keep_state)
    a, b = (experiment(rule, local=local).run(None) for rule in (Streaming(1), rs.rules.DiLoCo()))
    torch.testing.assert_close(a.x_P, b.x_P, rtol=1e-5, atol=1e-6)


@pytest.mark.parametrize(
    "optimizer", [O.SGD(0.1), functools.partial(torch.optim.SGD, lr=0.1)], ids=["raysim", "torch"]
)
def test_the_parts_of_a_round_draw_different_numbers(optimizer, monkeypatch):
    monkeypatch.setattr(Auditor, "check", lambda *_, **__: None)  # it repeats steps
    drawn = []

    class Noisy(nn.Sequential):
        def forward(self, x):
            mask = nn.functional.dropout(torch.ones_like(x), 0.5, self.training)
            if self.training and not torch._C._functorch.is_batchedtensor(mask):
                drawn.append(mask.numpy().tobytes())
            return super().forward(x * mask)

    local = rs.Local(optimizer, steps=4, batch_size=8, keep_state=True)
    form = "auto" if local.is_own else "loop"
    model = lambda: Noisy(nn.Linear(6, 3))
    experiment(Streaming(2, 1), form, model=model, local=local, rounds=1).run(None)
    assert len(set(drawn[-12:])) == 12


def test_layers_are_dealt_in_turn():
    names = ["embedding.weight", *(f"model.h.{i}.{p}" for i in (0, 1, 10) for p in ("mlp.0.w", "mlp.2.w"))]
    columns = {name: slice(i, i + 1) for i, name in enumerate([*names, "head.weight", "head.bias"])}
    starts = lambda fragments: [
        [part.start for part in fragment] for fragment in assign_layers_to_fragments(columns, fragments)
    ]
    assert starts(2) == [[0, 3, 4, 7, 8], [1, 2, 5, 6]]
    assert starts(6) == [[0], [1], [3], [4], [6], [7]]
    with pytest.raises(rs.ConfigError, match="at most 9"):
        starts(10)


@pytest.mark.parametrize(
    ("rule", "local", "words"),
    [
        (Streaming(2, 2), {"steps": 5}, "at least 6 steps"),
        (Streaming(2), {"epochs": 1}, "instead of epochs"),
        (Streaming(2), {"steps": 4, "optimizer": ADAMW, "keep_state": False}, "keep_state=True"),
    ],
)
def test_refusals(rule, local, words):
    with pytest.raises(rs.ConfigError, match=words):
        experiment(rule, local=rs.Local(**{"optimizer": O.SGD(0.1), "batch_size": 8} | local)).run(None)


def test_a_compressor_in_the_uplink_is_sent_to_the_rules_field():
    with pytest.raises(rs.ConfigError, match=r"Move the compressor to StreamingDiLoCo\.compressor"):
        experiment(Streaming(), uplink=[rs.compressors.Bins(bits=4)])

"""The form ``fused`` against plain loops in double precision, on any number of threads."""

import dataclasses

import numba
import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients.backend_choice import choose_backend
from raysim._clients.backends.inplace_linear import InPlace
from raysim._clients.broadcast_table import LazyTable
from raysim._clients.datasets.examples_on_disk import load_training_set
from raysim._clients.numba_kernels.layers.linear import mix
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.prepare import prepare
from raysim._coordinator.run_driver import drive_run
from raysim._report.events import Waiting
from tests.coordinator.config_errors import refused
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import digits, same

SGD = rs.optimizers.SGD
RAGGED = {"partition": rs.partitions.Dirichlet(clients=9, alpha=0.5), "cohort": None}
WAYS = {
    "plain": (SGD(lr=0.1), {}),
    "weight decay": (SGD(lr=0.1, weight_decay=0.1), {}),
    "momentum": (SGD(lr=0.05, momentum=0.9), {}),
    "nesterov": (SGD(lr=0.05, momentum=0.9, nesterov=True, weight_decay=0.1), {}),
    "proximal": (SGD(lr=0.1), {"rule": rs.rules.FedProx(mu=0.5)}),
    "proximal with momentum": (SGD(lr=0.05, momentum=0.9), {"rule": rs.rules.FedProx(mu=0.5)}),
}


def fused(**changes):
    return digits(**{"execution": rs.Execution(form="fused", block=4), **changes})


def naive(sim, mu):
    """FedAvg by hand: all data at every step, so that no order matters; float64 throughout."""
    data, shares = sim.data.load(), sim.split(sim.data.load())
    net = sim.initial_model().double()
    opt, x = sim.local.optimizer, [p.detach().clone() for p in net.parameters()]
    for _ in range(sim.rounds):
        ends = []
        for share in shares:
            inputs, labels = (
                torch.from_numpy(data.x_train[share]).double(),
                torch.from_numpy(data.y_train[share]),
            )
            w, v = [p.clone() for p in x], [torch.zeros_like(p) for p in x]
            for _ in range(sim.local.steps):
                w = [p.requires_grad_() for p in w]
                out = torch.func.functional_call(
                    net, dict(zip(dict(net.named_parameters()), w, strict=True)), inputs
                )
                grads = torch.autograd.grad(nn.functional.cross_entropy(out, labels), w)
                with torch.no_grad():
                    g = [g + opt.weight_decay * p + mu * (p - s) for g, p, s in zip(grads, w, x, strict=True)]
                    v = [opt.momentum * a + b for a, b in zip(v, g, strict=True)]
                    d = [b + opt.momentum * a for a, b in zip(v, g, strict=True)] if opt.nesterov else v
                    w = [p - opt.lr * a for p, a in zip(w, d, strict=True)]
            ends.append([p * len(share) for p in w])
        total = sum(len(share) for share in shares)
        x = [sum(parts) / total for parts in zip(*ends, strict=True)]
    return torch.cat([p.reshape(-1) for p in x])


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_equals_a_plain_loop(way, monkeypatch):
    optimizer, changes = WAYS[way]
    monkeypatch.setattr(InPlace, "train_steps", None)  # this form's own loops, or nothing
    sim = fused(local=rs.Local(optimizer, steps=3), rounds=2, **RAGGED, **changes)
    expected = naive(sim, getattr(sim.rule, "mu", 0.0))
    torch.testing.assert_close(sim.run(None).x_P.double(), expected, rtol=1e-5, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("act", [nn.Tanh, nn.Sigmoid, None])
@pytest.mark.parametrize("bias", [True, False])
def test_other_chains_agree_with_the_loop(act, bias):
    """Mini-batches of ragged clients, three layers or one; squared errors."""
    x, y = np.random.default_rng(0).standard_normal((2, 90, 3)).astype(np.float32)
    build = lambda: nn.Sequential(
        *([nn.Linear(3, 7, bias=bias), act(), nn.Linear(7, 5), act()] if act else []),
        nn.Linear(5 if act else 3, 3, bias),
    )
    fields = {"data": rs.data.Arrays(x, y, x, y), "model": rs.models.Custom(build), "rounds": 3}
    fields |= {
        "partition": rs.partitions.Explicit([np.arange(90)[a:b] for a, b in ((0, 40), (40, 45), (45, 90))])
    }
    local = rs.Local(SGD(lr=0.05, momentum=0.5), epochs=2, batch_size=4, keep_state=True)
    runs = [
        digits(local=local, cohort=None, execution=rs.Execution(form=f), **fields).run(None)
        for f in ("loop", "fused")
    ]
    torch.testing.assert_close(runs[0].x_P, runs[1].x_P, rtol=1e-4, atol=1e-5)
    assert np.allclose(runs[0].metrics["train_loss"][1:], runs[1].metrics["train_loss"][1:], rtol=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("momentum", [0.0, 0.9])
def test_same_bits_on_any_number_of_threads(momentum):
    local = rs.Local(SGD(lr=0.05, momentum=momentum), epochs=1, batch_size=8)
    one, *others = (
        fused(local=local, placement=rs.Placement(threads=n), **RAGGED).run(None) for n in (1, 2, 3)
    )
    assert all(same(one, other) for other in others)


@dataclasses.dataclass(frozen=True)
class Backwards(SGD):
    """Somebody's own step, in a class that has inherited how another is computed quickly."""

    def update(self, x_CP, grad_CP, state, lr):
        x_CP.add_(grad_CP, alpha=lr)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["inplace", "fused", "stacked"])
def test_subclasses_that_override_the_step_use_it(form):
    runs = [
        digits(
            local=rs.Local(Backwards(lr=0.01), steps=n, batch_size=8),
            rounds=1,
            execution=rs.Execution(form=f),
        )
        for n in (1, 2)
        for f in ("loop", form)
    ]
    a, b, c, d = (run.run(None).x_P for run in runs)
    torch.testing.assert_close(a, b, rtol=1e-5, atol=1e-6)
    torch.testing.assert_close(c, d, rtol=1e-5, atol=1e-6)


OTHERS = {
    "adam": rs.optimizers.Adam(lr=0.01, weight_decay=0.1),
    "adam without correction": rs.optimizers.Adam(lr=0.01, bias_correction=False, initial=1e-3),
    "adamw": rs.optimizers.AdamW(lr=0.01, weight_decay=0.5),
    "adagrad": rs.optimizers.Adagrad(lr=0.02, initial=1e-3),
    "yogi": rs.optimizers.Yogi(lr=0.01),
    "mass": rs.optimizers.MaSS(lr=rs.schedules.Step(0.05, every=1, factor=0.5), momentum=0.9, secondary=0.5),
    "mass with growing steps": rs.optimizers.MaSS(
        lr=rs.schedules.WarmUp(rounds=3, then=0.05), alpha=0.1, kappa=2
    ),
    "momentum": SGD(lr=0.05, momentum=0.9),
}
RULES = {
    "averaging": rs.rules.Averaging(),
    "proximal": rs.rules.FedProx(mu=0.5),
    "control variates": rs.rules.Scaffold(option="I"),
    "pulled to a leader": rs.rules.Leader(groups=3),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "keep"), [*((name, True) for name in OTHERS), ("adam", False), ("mass", False)]
)
def test_all_optimisers_agree_with_the_loop(name, keep):
    """Over rounds, of which the clients of the last took part in some: kept state counts its own steps."""
    local = rs.Local(OTHERS[name], epochs=2, batch_size=32, keep_state=keep)
    fields = {"local": local, "partition": RAGGED["partition"], "cohort": 5, "rounds": 4}
    runs = [digits(execution=rs.Execution(form=f, block=4), **fields).run(None) for f in ("loop", "fused")]
    off = 2e-4 if name == "yogi" else 2e-5  # Yogi takes a sign, which the last bit of a gradient can turn
    torch.testing.assert_close(runs[0].x_P, runs[1].x_P, rtol=1e-3, atol=off)


@pytest.mark.slow
@pytest.mark.parametrize(("optimizer", "rule"), in_turn(["yogi", "momentum"], RULES))
def test_terms_and_pulls_of_rules(rule, optimizer):
    local = rs.Local(OTHERS[optimizer], steps=3, batch_size=8)
    fields = {"local": local, "rule": RULES[rule], "cohort": None}
    runs = [digits(execution=rs.Execution(form=f, block=4), **fields).run(None) for f in ("loop", "fused")]
    torch.testing.assert_close(runs[0].x_P, runs[1].x_P, rtol=1e-3, atol=2e-5)


@pytest.mark.slow
def test_other_optimisers_train_in_place():
    local = rs.Local(rs.optimizers.Armijo(lr=1.0), steps=3, batch_size=8)
    runs = [
        digits(execution=rs.Execution(form=f, block=4), local=local).run(None) for f in ("inplace", "fused")
    ]
    assert same(*runs)


def test_unsupported_experiments_are_refused():
    with refused(r"'fused' cannot train this network: layer '2' \(Softplus\) calls softplus.*'auto'"):
        fused(model=lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 10), nn.Softplus())).run(None)
    with refused(r"CPUs.*GPU"):
        choose_backend(
            rs.Execution(form="fused"),
            prepare(digits()).network,
            None,
            "cuda",
            rs.Local(SGD(lr=0.1), steps=1),
            1,
        )


def test_auto_chooses_it_for_long_rounds():
    ready, sgd = prepare(digits()), rs.Local(SGD(lr=0.1), steps=1)
    examples = load_training_set(ready.setup.dataset, ready.shards)
    choose = lambda local, passes: choose_backend(
        rs.Execution(), ready.network, examples, "cpu", local, passes
    )
    assert choose(sgd, 1e3) == "inplace"
    assert choose(sgd, 1e10) == "fused"
    assert choose(rs.Local(rs.optimizers.Armijo(lr=1.0), steps=1), 1e10) == "inplace"
    assert choose(rs.Local(Backwards(lr=1.0), steps=1), 1e10) == "inplace"
    assert prepare(digits(rounds=10**6)).backend == prepare(digits(rounds=1)).backend


@pytest.mark.slow
def test_the_first_compilation_is_announced(monkeypatch):
    monkeypatch.setattr("raysim._coordinator.run_driver.is_filled", lambda: False)
    log = EventLog()
    drive_run(fused(rounds=1), log=log)
    assert any(isinstance(e, Waiting) and "compiling local training" in e.text for e in log.events)


@pytest.mark.slow
@pytest.mark.parametrize("lr", [1e20, 1e38])
def test_diverging_clients_are_detected(lr):
    """What is no number stays none through activations, losses and sums."""
    result = fused(local=rs.Local(SGD(lr=lr), epochs=2, batch_size=8), rounds=5).run(None)
    assert result.status == "diverged"


# ---- single steps from several models --------------------------------------------------------------------------------

SPEEDS = rs.Devices(step_seconds=1.0, speed=rs.devices.LogNormal())
SINGLE = {
    "padded batches": {"local": rs.Local(SGD(lr=0.3), steps=1, batch_size=40)},
    "all data, more than the loops take at once": {
        "partition": rs.partitions.Sizes(clients=12, exponent=1.0)
    },
    "three layers": {"model": rs.models.MLP(hidden=(9, 17), activation="tanh")},
    "wide layers with zeros": {"model": rs.models.MLP(hidden=(300, 70))},
    "targets": {"data": rs.data.Quadratic(clients=12, dimension=5), "partition": rs.partitions.ByGroup()},
}


def buffered(form, **changes):
    fields = {"rule": rs.rules.FedBuff(buffer=6), "devices": SPEEDS, "cohort": 10, "rounds": 8}
    fields |= {"local": rs.Local(SGD(lr=0.03), steps=1), "execution": rs.Execution(form=form, block=6)}
    return digits(**(fields | changes))


@pytest.mark.slow
@pytest.mark.parametrize("changes", SINGLE.values(), ids=SINGLE)
def test_single_steps_from_several_models_are_summed_in_the_loops(changes, monkeypatch):
    monkeypatch.setattr(InPlace, "_joint_gradient", None)
    loop, summed = (buffered(form, **changes).run(None) for form in ("loop", "fused"))
    assert summed.metrics["staleness_max"].max() > 1
    torch.testing.assert_close(summed.x_P, loop.x_P)
    np.testing.assert_allclose(summed.metrics["train_loss"], loop.metrics["train_loss"], rtol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize("steps", [1, 2])
def test_the_loops_read_the_versions_where_they_are(steps, monkeypatch):
    stack, copied = LazyTable.rows_GP.func, []
    monkeypatch.setattr(LazyTable, "rows_GP", property(lambda t: copied.append(len(t.rows)) or stack(t)))
    result = buffered("fused", local=rs.Local(SGD(lr=0.03), steps=steps)).run(None)
    assert result.metrics["staleness_max"].max() > 1
    assert max(copied, default=1) == 1


@dataclasses.dataclass(frozen=True)
class Answers(rs.rules.FedBuff):
    """Lets clients continue from the server's model, laid out in another way."""

    kind: str = "strided"

    def arrive(self, arrivals, server):
        after = super().arrive(arrivals, server)
        x_P = after.x_P
        kinds = {"strided": x_P.repeat_interleave(2)[::2], "float64": x_P.double(), "short": x_P[1:]}
        arrivals.answer(kinds[self.kind])
        return after


@pytest.mark.slow
def test_the_loops_read_only_rows_of_the_model():
    assert same(buffered("fused", rule=Answers(buffer=6)).run(None), buffered("fused").run(None))
    for kind in ("float64", "short"):
        with pytest.raises(RuntimeError, match=r"float32 rows|equal size"):
            buffered("fused", rule=Answers(buffer=6, kind=kind)).run(None)


@numba.njit
def call_mix(given):
    mix(*given)


@pytest.mark.slow
@pytest.mark.parametrize("shape", [(1, 1, 128), (17, 33, 300), (40, 70, 1200), (5, 6, 127)])
@pytest.mark.parametrize("beta", [0.0, 0.9])
@pytest.mark.parametrize("zeros", [0.0, 0.5, 1.0])
def test_skipping_zeros_and_loading_ahead_change_no_bit(shape, beta, zeros):
    (O, B, I), rng = shape, np.random.default_rng(0)
    z, h, old = (rng.standard_normal(size, np.float32) for size in ((B, O + 3), (B, I + 5), (O * I,)))
    z[rng.random(z.shape) < zeros] = 0
    coming, factors = h.ctypes.data + h.strides[0] * np.arange(B), (np.float32(beta), np.float32(-0.1))
    dense, sparse = np.full((2, O * I), np.nan, np.float32)
    for target, options in ((dense, (0, 0, 0)), (sparse, (1, coming.ctypes.data, B))):
        matrices = z.ctypes.data, 1, O + 3, h.ctypes.data, I + 5, old.ctypes.data, target.ctypes.data, I
        call_mix((O, B, I, *matrices, *factors, *options))
    assert sparse.tobytes() == dense.tobytes()
    expected = beta * old - 0.1 * (z[:, :O].T.astype(float) @ h[:, :I]).ravel()
    np.testing.assert_allclose(sparse, expected, atol=1e-5)


@pytest.mark.slow
def test_summed_steps_have_the_same_bits_on_disk_and_after_an_interruption(tmp_path):
    data = rs.data.Digits().load()
    x, y = tmp_path / "x.npy", tmp_path / "y.npy"
    np.save(x, data.x_train)
    np.save(y, data.y_train)
    on_disk = buffered("fused", data=rs.data.OnDisk(x_train=x, y_train=y, x_test=x, y_test=y))
    on_disk.replaced(rounds=3).run(tmp_path / "run")
    assert torch.equal(rs.resume(tmp_path / "run", on_disk).x_P, buffered("fused").run(None).x_P)


def test_auto_chooses_it_sooner_for_rules_that_do_not_wait():
    fields = {"model": rs.models.MLP(hidden=(500,)), "local": rs.Local(SGD(lr=0.1), steps=1), "cohort": None}
    forms = [
        prepare(digits(rule=rule, **fields)).backend for rule in (rs.rules.Averaging(), rs.rules.FedBuff())
    ]
    assert forms == ["inplace", "fused"]

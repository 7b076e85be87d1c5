"""Recording parts show that each hook gets its documented arguments, in each setting of a run.

Each part asserts what it can know by itself. What only the whole run shows, it adds to ``SEEN``.
"""

from collections import defaultdict
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from raysim.tuning.vectorised import Population

import raysim as rs
from raysim import parts
from tests.coordinator.invariants.mistakes import normalised
from tests.system.user_code.natural_optimizers import PLAIN, SHARES, SIZES, TRAINED, experiment

pytestmark = pytest.mark.slow

SEEN = defaultdict(list)
SEED = 5
ROUNDS = [0, 1, 2]
SHAPES = {name: parameter.shape for name, parameter in normalised().named_parameters()}
P = TRAINED + 16


@dataclass(frozen=True)
class Rate(parts.Schedule):
    first: float = 0.1

    def value(self, round):
        assert isinstance(round, int)
        return self.first / (1 + round)


@dataclass(frozen=True)
class Stepper(parts.Optimizer):
    lr: parts.Rate
    place: str

    def fit_layers(self, shapes):
        assert shapes == SHAPES

    def init(self, x_CP):
        return {"start": x_CP, "steps": x_CP.new_zeros(len(x_CP), 1)}

    def update(self, x_CP, grad_CP, state, lr):
        if "" not in self.layers_of(x_CP):  # in a run
            assert x_CP.shape == grad_CP.shape == state["start"].shape == (len(x_CP), TRAINED)
            assert {name: view.shape[1:] for name, view in self.layers_of(x_CP).items()} == SHAPES
            is_new_C = state["steps"][:, 0] == 0
            assert torch.equal(state["start"][is_new_C], x_CP[is_new_C])
            state["steps"] += 1
            SEEN[f"{self.place} steps"].append(int(state["steps"].max()))
            SEEN[f"{self.place} lr"] += torch.as_tensor(lr).flatten().tolist()
        x_CP -= lr * grad_CP


class Inputs(parts.Objective):
    def inputs(self, gradient, x_CB, key_C):
        assert gradient(x_CB).shape == x_CB.shape == (len(key_C), x_CB.shape[1], 5)
        assert x_CB.abs().max() < 5  # what it adds does not stay in the data
        SEEN["batch keys"] += key_C.tolist()
        return x_CB.add_(10) - 10


@dataclass(frozen=True)
class Coder(parts.Compressor):
    place: str

    def error(self, shapes):
        assert list(shapes) == list(SHAPES.values())
        return 0.0

    def encode(self, rows_CP, sender):
        assert rows_CP.shape == (len(sender), TRAINED)
        assert dict(zip(sender.shapes.names, sender.shapes, strict=True)) == SHAPES
        assert sender.population == (3, SEED)
        count_CP = sender.memory("count", torch.zeros_like(rows_CP))
        assert count_CP.shape == rows_CP.shape
        count_CP += 1
        each = zip(sender.ids_C.tolist(), count_CP[:, 0].tolist(), sender.key("draw").tolist(), strict=True)
        SEEN[self.place] += [(sender.round, *facts) for facts in each]
        return {
            "bits": parts.Field(rows_CP, bits=32),
            "key": parts.Field(sender.key_C[:, None] % 4096, 12),
        }

    def decode(self, code, sender):
        assert torch.equal(code["key"].values[:, 0], sender.key_C % 4096)
        return code["bits"].values


@dataclass(frozen=True)
class Liar(parts.Attack):
    hostile: parts.Hostile = (1,)

    def poison(self, dataset, shards, seed):
        assert (len(dataset.y_train), seed) == (shards.sizes_N.sum(), SEED)
        return dataset

    def lie(self, rows_HP, key_H, known):
        assert rows_HP.shape == (len(key_H), TRAINED)
        SEEN["lies"] += key_H.tolist()
        return rows_HP


class Guard(parts.Privacy):
    def fit(self, rule, clients):
        assert (type(rule), clients) == (Turns, 3)

    def apply(self, rows_CP, sender):
        sender.report("id", torch.tensor(sender.ids_C))
        return rows_CP, None

    def received(self, row_P, share, context):
        assert (row_P.shape, share) == ((P,), pytest.approx(1 / 3))
        return row_P

    def settle(self, context):
        assert (context.number, context.total) == (3, 3)
        assert context.reports["id"].tolist() == context.ids_C.tolist()
        assert context.state.get("round", 0) == context.round
        context.state["round"] = torch.tensor(context.round + 1)
        SEEN["settled"].append((context.round, context.rows))


@dataclass(frozen=True)
class Turns(parts.Rule):
    turns: int
    stacks = True

    def fit(self, clients, cohort, local):
        assert (clients, cohort, local.batch_size) == (3, 3, 8)

    def round(self, clients, server):
        assert server.state.get("round", 0) == server.round == clients.round
        assert (server.statistics, clients.number, clients.total) == (16, 3, 3)
        for turn in range(self.turns):
            delta_P = clients.mean(checked_update, server.x_P, server.round, turn, clients.lr, uniform=True)
            server = server.step(Stepper(Rate(1.0), "server"), -delta_P)
        return server.at(server.x_P, round=server.round + 1)


def checked_update(cohort, x_P, round, turn, lr):
    assert (cohort.round, cohort.P, cohort.statistics, cohort.total, cohort.seed) == (round, P, 16, 3, SEED)
    assert cohort.exchange == turn or cohort.measure
    assert torch.equal(torch.as_tensor(cohort.lr), torch.as_tensor(lr))
    SEEN["clients"] += zip(cohort.ids_C.tolist(), cohort.steps_C.tolist(), strict=True)
    return cohort.update(x_P)


def run(sim, way, folder):
    SEEN.clear()
    if way == "vectorised":
        Population([sim, sim.replaced({"local.optimizer.lr": Rate(0.2)})]).run()
    elif way == "resumed":
        sim.replaced(rounds=2).run(folder / "run")
        before = dict(SEEN)
        SEEN.clear()  # or the parts' code would count as changed
        rs.resume(folder / "run", sim)
        for name, values in before.items():
            SEEN[name] += values
    else:
        sim.run(None)
    return {name: sorted(set(values)) for name, values in SEEN.items()}


@pytest.mark.parametrize(
    ("keeps", "turns", "way"),
    [
        (False, 1, "alone"),
        (True, 2, "alone"),
        (False, 2, "vectorised"),
        (True, 1, "vectorised"),
        (False, 1, "resumed"),
        (True, 2, "resumed"),
    ],
)
def test_hooks_of_training_and_messages(keeps, turns, way, tmp_path):
    sim = experiment(
        Stepper(Rate(), "local"),
        {"keep_state": keeps, "objective": Inputs()},
        rule=Turns(turns),
        uplink=[Liar(), Guard(), Coder("up")],
        downlink=Coder("down"),
        seed=SEED,
    )
    seen = run(sim, way, tmp_path)
    messages = range(3 * turns)
    assert seen["clients"] == [(0, 2), (1, 4), (2, 3)]
    assert max(seen["local steps"]) == (4 * len(messages) if keeps else 4)
    assert max(seen["server steps"]) == len(messages)
    rates = {first / (1 + r) for r in ROUNDS for first in ([0.1, 0.2] if way == "vectorised" else [0.1])}
    assert seen["local lr"] == pytest.approx(sorted(rates))
    assert seen["server lr"] == pytest.approx([1 / 3, 1 / 2, 1])
    assert len(seen["batch keys"]) == 3 * (2 + 4 + 3)
    assert len(seen["lies"]) == len(messages)
    assert seen["settled"] == [(r, turns) for r in ROUNDS]
    assert [facts[:3] for facts in seen["up"]] == sorted(
        (m // turns, i, m + 1) for m in messages for i in range(3)
    )
    assert [facts[:3] for facts in seen["down"]] == [
        (m // turns, -1, m) for m in messages[1:]
    ]  # the first is whole
    keys = [facts[3] for facts in seen["up"] + seen["down"]]
    assert len(set(keys)) == len(keys)


class Summed(Coder):
    quantises = True

    def for_sums(self):
        return Coder("up")


@pytest.mark.parametrize(
    "changes",
    [
        {"rule": rs.rules.Hierarchical(3, uplink=Coder("up"))},
        {"rule": rs.rules.ChocoSGD(rs.topologies.Ring(), Coder("up"))},
        {"uplink": [Summed("clients")], "devices": rs.Devices(collectives=True)},
    ],
    ids=["groups", "gossip", "ring"],
)
def test_compressors_on_other_links_know_the_round(changes):
    seen = run(experiment(PLAIN, seed=SEED, **changes), "alone", None)
    assert {facts[0] for facts in seen["up"]} == set(ROUNDS)


class Shares(parts.Partition):
    def split(self, data, seed):
        assert (len(data.y_train), seed) == (sum(SIZES), SEED)
        return list(map(np.array, SHARES))


class Network(parts.Model):
    def build(self, data):
        assert (data.x_train.shape[1:], data.outputs) == ((5,), 3)
        return normalised()


class Entropy(parts.Loss):
    def per_example(self, out, y):
        assert out.shape == (len(y), 3)
        return torch.nn.functional.cross_entropy(out, y, reduction="none")


def examples(out, y):
    assert out.shape == (len(y), 3)
    SEEN["tested"].append(len(y))
    return 0.0


class Chooser(parts.Selection):
    def choose(self, pool):
        assert (pool.total, pool.state.get("round", 0)) == (3, pool.round)
        pool.state["round"] = pool.round + 1
        SEEN["chosen"].append(pool.round)
        return np.arange(3)


class Combiner(parts.Aggregator):
    keeps = True

    def combine(self, rows_CP, key, before_P):
        assert rows_CP.shape == (3, P)
        assert not rows_CP[:, TRAINED:].any()
        SEEN["combined"].append((float(before_P[0]), int(key)))
        return before_P + 1


class Graph(parts.Topology):
    varies = True

    def mixing(self, clients, round):
        SEEN["mixed"].append((clients, round))
        return rs.topologies.Ring().mixing(clients, round)


class Before(parts.Probe):
    def measure(self, clients, rule, server):
        assert isinstance(rule, rs.rules.Robust)
        assert server.statistics == 16
        SEEN[type(self).__name__].append((clients.round, server.round))
        return {}


class After(Before):
    after = True


class Speed(parts.Distribution):
    def draw(self, key_C, ids_C):
        assert len(set(key_C.tolist())) == len(ids_C)
        return 1 / (1.0 + ids_C)


class Always(parts.Availability):
    def next(self, at_C, key_C, ids_C):
        assert len(at_C) == len(key_C) == len(ids_C)
        return at_C

    def until(self, at_C, key_C, ids_C):
        assert len(at_C) == len(key_C) == len(ids_C)
        return np.full_like(at_C, parts.NEVER)


class Patient(parts.Waiting):
    def counted(self, end_C, lost_C, ids_C, begin):
        np.testing.assert_allclose((end_C - begin) / parts.SECOND, np.array([2, 8, 9])[ids_C], rtol=1e-6)
        SEEN["begun"].append(round(begin / parts.SECOND))
        return ~lost_C, int(end_C.max())


@pytest.mark.parametrize("way", ["alone", "vectorised", "resumed"])
def test_hooks_of_the_other_parts(way, tmp_path):
    sim = experiment(PLAIN, partition=Shares(), model=Network(), loss=Entropy(), seed=SEED)
    assert run(sim.replaced(rule=rs.rules.Gossip(Graph())), way, tmp_path / "a")["mixed"] == [
        (3, r) for r in ROUNDS
    ]
    sim = sim.replaced(
        rule=rs.rules.Robust(Combiner()),
        devices=rs.Devices(step_seconds=1.0, speed=Speed(), availability=Always()),
        waiting=Patient(),
        evaluation=rs.Evaluation(metrics=[rs.metrics.OwnMetric(examples, better="max", name="mine")]),
    )
    if way != "vectorised":  # which has neither
        sim = sim.replaced(selection=Chooser(), probes=[Before(), After()])
    seen = run(sim, way, tmp_path / "b")
    assert 10 in seen["tested"]
    assert seen["begun"] == [0, 9, 18]
    assert [before for before, _ in seen["combined"]] == ROUNDS
    assert len({key for _, key in seen["combined"]}) == 3
    if way != "vectorised":
        assert seen["chosen"] == ROUNDS
        assert (seen["Before"], seen["After"]) == ([(r, r) for r in ROUNDS], [(r, r + 1) for r in ROUNDS])


def test_a_rule_has_the_same_server_while_a_deadline_is_planned():
    class Reading(parts.Rule):
        def round(self, clients, server):
            assert server.statistics == 16
            return server.at(server.x_P + clients.mean(parts.local_update, server.x_P))

    timed = experiment(PLAIN, rule=Reading(), devices=rs.Devices(), waiting=rs.devices.Deadline(50.0))
    assert timed.run(None).status == "finished"

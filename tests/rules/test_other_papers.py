"""Methods that need more than means of updates, as a user writes them, beside plain loops of their formulas."""

import copy
import heapq
import itertools
import math
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from scipy.sparse import csr_array
from torch import nn
from torch.func import functional_call, jacrev
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import raysim as rs
from raysim import parts
from tests.support.experiments import same
from tests.support.invariants import assert_same_everywhere

N, EACH, LR = 4, 10, 0.1
X = torch.randn(N * EACH + 12, 6, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(1)
OWN = list(zip(X[: N * EACH].split(EACH), Y[: N * EACH].split(EACH), strict=True))

pytestmark = pytest.mark.filterwarnings("ignore:.*on plain copies of the model")


def experiment(model, rule, rounds=3, **changes):
    fields = {
        "data": (X[: N * EACH], Y[: N * EACH], X[N * EACH :], Y[N * EACH :]),
        "partition": rs.partitions.Explicit(np.arange(N * EACH).reshape(N, EACH)),
        "local": rs.Local(rs.optimizers.SGD(LR), steps=2),
    }
    return rs.Simulation(model=model, rule=rule, rounds=rounds, **fields | changes)


def trained(net, x, y, steps=2):
    net = copy.deepcopy(net).train()
    optimizer = torch.optim.SGD([p for p in net.parameters() if p.requires_grad], LR)
    for _ in range(steps):
        optimizer.zero_grad()
        F.cross_entropy(net(x), y).backward()
        optimizer.step()
    return net


def average(nets):
    mean = copy.deepcopy(nets[0])
    mean.load_state_dict(
        {k: torch.stack([n.state_dict()[k] for n in nets]).mean(0) for k in mean.state_dict()}
    )
    return mean


def vector(net):
    return parameters_to_vector(net.parameters()).detach()


def assert_equal_weights(net, wanted):
    torch.testing.assert_close(net.state_dict(), wanted.state_dict(), rtol=1e-4, atol=2e-6)


def perceptron():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(6, 5), nn.Tanh(), nn.Linear(5, 3))


# ---- buffers: hybrid batch normalisation (Chen et al. 2025) ----------------------------------------------------------


class Hybrid(nn.Module):
    """Mixes a batch's statistics with global ones, which only the server changes."""

    def __init__(self, width):
        super().__init__()
        self.mix = nn.Parameter(torch.zeros(width))
        self.register_buffer("mean", torch.zeros(width))
        self.register_buffer("var", torch.ones(width))

    def forward(self, x):
        mean, var = self.mean, self.var
        if self.training:
            mean = torch.lerp(mean, x.mean(0), self.mix.sigmoid())
            var = torch.lerp(var, x.var(0, correction=0), self.mix.sigmoid())
        return (x - mean) * (var + 1e-5).rsqrt()


def hybrid():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(6, 5), Hybrid(5), nn.Tanh(), nn.Linear(5, 3))


@torch.no_grad()
def moments(cohort, x_P):
    cohort.count(passes=1 / 3)
    h = cohort.module(x_P)[0](cohort.data().x_CB)
    return torch.cat([h.mean(1), h.square().mean(1)], 1)


class HybridBN(parts.Rule):
    def round(self, clients, server):
        mean, square = clients.mean(moments, server.x_P).chunk(2)
        layer = clients.module(server.x_P)[1]
        clients.write("1.mean", layer.mean.lerp(mean, 0.5))
        clients.write("1.var", layer.var.lerp(square - mean**2, 0.5))
        return server.at(server.x_P + clients.mean(parts.local_update, server.x_P))


@pytest.mark.slow
def test_a_rule_writes_buffers():
    net = hybrid()
    for _ in range(3):
        h = net[0](X[: N * EACH]).detach()
        net = average([trained(net, x, y) for x, y in OWN])
        net[1].mean.lerp_(h.mean(0), 0.5)
        net[1].var.lerp_(h.var(0, correction=0), 0.5)
    result = experiment(hybrid, HybridBN()).run(None)
    assert_equal_weights(result.model(), net)
    assert result.totals["bits_up"] == 3 * N * 32 * (len(vector(net)) + 10)


# ---- frozen weights: FedMUD (Li et al. 2025) -------------------------------------------------------------------------


class Factored(nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.base = nn.Parameter(torch.randn(3, 6) / 4, requires_grad=False)
        self.left = nn.Parameter(fresh_factor(0))
        self.right = nn.Parameter(torch.zeros(1, 6))

    def forward(self, x):
        return F.linear(x, self.base + self.left @ self.right)


def fresh_factor(round):
    return parts.streams.normal(parts.streams.key(round), 3, 1)


class FedMUD(parts.Rule):
    def round(self, clients, server):
        net = clients.module(server.x_P + clients.mean(parts.local_update, server.x_P))
        clients.write("base", net.base + net.left @ net.right)
        clients.write("left", fresh_factor(server.round + 1))
        clients.write("right", torch.zeros(1, 6))
        return server.at(server.x_P)


@torch.no_grad()
def merge(net, round):
    net.base += net.left @ net.right
    net.left.copy_(fresh_factor(round + 1))
    net.right.zero_()


def test_a_rule_writes_frozen_weights_which_clients_do_not_send():
    net = Factored()
    for round in range(3):
        net = average([trained(net, x, y) for x, y in OWN])
        merge(net, round)
    result = experiment(Factored, FedMUD()).run(None)
    assert_equal_weights(result.model(), net)
    assert result.totals["bits_up"] == 3 * N * 32 * 9


@dataclass(frozen=True)
class Writing(parts.Rule):
    name: str
    shape: tuple[int, ...] = (5,)
    first: int = 0

    def round(self, clients, server):
        if server.round >= self.first:
            clients.write(self.name, torch.full(self.shape, 2.0))
        return server.at(server.x_P + clients.mean(parts.local_update, server.x_P))


@pytest.mark.parametrize(
    ("rule", "keep", "text"),
    [
        (Writing("1.man"), (), "Did you mean '1.mean'"),
        (Writing("1.mean", (4,)), (), r"needs the shape \[5\]"),
        (Writing("1.mean"), ("1.mean",), "stays with each client"),
    ],
)
def test_what_cannot_be_written(rule, keep, text):
    with pytest.raises(rs.ConfigError, match=text):
        experiment(hybrid, rule, keep=keep).run(None)


def test_a_late_first_write_begins_the_run_again():
    with pytest.warns(rs.PerformanceWarning, match="first writes the model's '1.var' in round 3"):
        result = experiment(hybrid, Writing("1.var", first=2)).run(None)
    assert result.model()[1].var.tolist() == [2.0] * 5


# ---- validation examples: DPFL (Kharrat, Canini, Horváth 2025) -------------------------------------------------------


def start(cohort, x_P):
    cohort.train(cohort.state.rows("model", x_P), inplace=True)


def choose_partners(cohort, sent):
    """The paper's double greedy choice, by the validation loss of the mean of the chosen models."""
    rows_CDP = cohort.read_neighbours(sent).rows_CDP
    chosen_CD = F.one_hot(torch.zeros(len(cohort), dtype=torch.int64), N).float()
    left_CD = torch.ones_like(chosen_CD)
    mean = lambda set_CD: (set_CD[..., None] * rows_CDP).sum(1) / set_CD.sum(1, keepdim=True)
    loss = lambda set_CD: cohort.loss(mean(set_CD), validation=True)
    for one_D in torch.eye(N)[1:]:
        takes_C1 = (loss(chosen_CD) - loss(chosen_CD + one_D) >= loss(left_CD) - loss(left_CD - one_D))[
            :, None
        ]
        chosen_CD = chosen_CD + takes_C1 * one_D
        left_CD = left_CD - ~takes_C1 * one_D
    return cohort.state.rows("model").copy_(mean(chosen_CD))


class DPFL(parts.Rule):
    personal = own_models = everyone = True

    def round(self, clients, server):
        clients.run(start, server.x_P)
        sent = clients.neighbours("model", rs.topologies.Complete().mixing(N, 0))
        return server.at(clients.observed_model(choose_partners, sent))


def dpfl(**changes):
    return experiment(perceptron, DPFL(), **{"evaluation": rs.Evaluation(validation=0.4, test=0)} | changes)


def examples_of(sim, held):
    dataset, shards = sim.load()
    start_N = (shards.held["validation"] if held else shards).start_N
    return [
        (torch.tensor(dataset.x_train[a:b]), torch.tensor(dataset.y_train[a:b]))
        for a, b in itertools.pairwise(start_N)
    ]


def greedy(i, nets, x, y):
    loss = lambda some: F.cross_entropy(average([nets[j] for j in some])(x), y)
    chosen, left = {i}, set(range(N))
    for j in sorted(left - chosen):
        if loss(chosen) - loss(chosen | {j}) >= loss(left) - loss(left - {j}):
            chosen.add(j)
        else:
            left.remove(j)
    return chosen


@pytest.mark.slow
def test_clients_choose_by_their_validation_examples():
    sim, nets, sizes = dpfl(), [perceptron()] * N, set()
    for _ in range(3):
        nets = [trained(net, *own) for net, own in zip(nets, examples_of(sim, False), strict=True)]
        chosen = [greedy(i, nets, *held) for i, held in enumerate(examples_of(sim, True))]
        nets = [average([nets[j] for j in some]) for some in chosen]
        sizes |= set(map(len, chosen))
    assert len(sizes) > 1
    assert_equal_weights(sim.run(None).model(client="server"), average(nets))


def test_passes_over_validation_examples_take_their_time():
    seconds = (
        dpfl(rounds=1, devices=rs.Devices(example_seconds=1.0)).run(None).metrics["sim_seconds"].iloc[-1]
    )
    assert seconds == pytest.approx(2 * 6 + 4 * (N - 1) * 4 / 3)


def summed_loss(cohort, x_P):
    each = lambda net, x, y: F.cross_entropy(net(x), y, reduction="none")
    return (cohort.sum(each, x_P, validation=True) / 4 - cohort.loss(x_P, validation=True))[:, None]


class Comparing(parts.Rule):
    def round(self, clients, server):
        clients.note("gap", clients.rows(summed_loss, server.x_P, width=1).abs().max())
        return server.at(server.x_P + clients.mean(parts.local_update, server.x_P))


def test_sums_over_validation_examples():
    assert dpfl().replaced(rule=Comparing()).run(None).metrics["gap"].max() < 1e-6


@pytest.mark.parametrize("changes", [{"evaluation": rs.Evaluation()}, {"partition": rs.partitions.Shared(N)}])
def test_clients_need_validation_examples_of_their_own(changes):
    with pytest.raises(rs.ConfigError, match=r"Set Evaluation\.validation"):
        dpfl(**changes).run(None)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("rule", [Comparing(), rs.rules.Averaging()], ids=["reads", "does not"])
def test_tuning_says_if_the_rule_has_used_the_examples_that_judge_it(rule):
    sim = dpfl(rounds=1).replaced(rule=rule)
    sweep = rs.tuning.sweep(sim, {"local.optimizer.lr": [0.1, 0.2]}, folder=None, progress=False)
    study = rs.Study(
        "a",
        {"a": sim, "b": sim.replaced({"local.steps": 1})},
        tune={"search": "random", "over": {"local.optimizer.lr": [0.1, 0.2]}},
        seeds=1,
    )
    texts = sweep.choice(), study.run(None, progress=False).table("text")
    for text in texts:
        assert ("The rule uses the validation examples" in " ".join(text.split())) == isinstance(
            rule, Comparing
        )


# ---- a message for each edge: NTK-DFL (Thompson et al. 2025) ---------------------------------------------------------

PATH = csr_array(np.array([[2, 1, 0, 0], [1, 1, 1, 0], [0, 1, 1, 1], [0, 0, 1, 2]]) / 3)


def kernel_inputs(x_P, x, y):
    """Jacobian, outputs and labels of each example at some weights, [B, 3 P + 6]."""
    net = perceptron()
    named = lambda x_P: {
        n: w.view_as(p) for (n, p), w in zip(net.named_parameters(), x_P.split([30, 5, 15, 3]), strict=True)
    }
    outputs = lambda x_P: functional_call(net, named(x_P), x)
    return torch.cat([jacrev(outputs)(x_P).flatten(1), outputs(x_P), F.one_hot(y, 3)], 1)


def evolved(x_P, inputs):
    J, f, y = inputs.split([3 * len(x_P), 3, 3], 1)
    kernel, total = J @ J.T / 3, 0
    for _ in range(5):
        residual = (f.softmax(1) - y) / len(y)
        f, total = f - LR * kernel @ residual, total + residual
    return x_P - LR * total.flatten() @ J.reshape(-1, len(x_P))


def jacobians(cohort, models):
    cohort.count(passes=3)
    batch = cohort.data()
    each = zip(cohort.read_neighbours(models).rows_CDP, batch.x_CB, batch.y_CB, strict=True)
    return torch.stack(
        [torch.stack([kernel_inputs(x_P, x, y).flatten() for x_P in rows]) for rows, x, y in each]
    )


def evolve(cohort, sent):
    got = cohort.read_neighbours(sent)
    for x_P, rows_DW, weight_D in zip(cohort.state.rows("model"), got.rows_CDP, got.weight_CD, strict=True):
        x_P.copy_(evolved(x_P, rows_DW[weight_D > 0].view(-1, 3 * cohort.P + 6)))
    return cohort.state.rows("model")


def begin(cohort, x_P):
    cohort.state.rows("model", x_P)


class NTK(parts.Rule):
    own_models = everyone = True

    def round(self, clients, server):
        if not server.round:
            clients.run(begin, server.x_P)
        clients.mix("model", PATH)
        sent = clients.neighbours(jacobians, PATH, clients.neighbours("model", PATH))
        return server.at(clients.observed_model(evolve, sent))


def ntk(**changes):
    return experiment(perceptron, NTK(), local=rs.Local(rs.optimizers.SGD(LR), steps=1), **changes)


@pytest.mark.slow
def test_each_edge_carries_its_own_message():
    W, x_NP = torch.tensor(PATH.toarray()).float(), vector(perceptron()).expand(N, -1)
    for _ in range(3):
        x_NP = W @ x_NP
        inputs = [torch.cat([kernel_inputs(x_NP[i], *OWN[j]) for j in range(N) if W[i, j]]) for i in range(N)]
        x_NP = torch.stack(list(map(evolved, x_NP, inputs)))
    result = ntk(devices=rs.Devices(step_seconds=1e-9, up=32.0)).run(None)
    torch.testing.assert_close(vector(result.model(client="server")), x_NP.mean(0), rtol=1e-4, atol=2e-6)
    numbers = 2 * 53 + EACH * (3 * 53 + 6)
    assert result.totals["bits_up"] == 3 * 6 * 32 * numbers
    assert result.metrics["sim_seconds"].iloc[-1] == pytest.approx(
        3 * 2 * numbers
    )  # the inner two have two edges


ONE_WAY = csr_array(np.array([[1, 0, 1, 1], [0, 0, 1, 0], [1, 0, 1, 0], [0, 0, 1, 1]]))


def addressed(cohort):
    receivers = lambda j: [j, *(i for i in range(N) if ONE_WAY[i, j] and i != j), -1, -1, -1][:4]
    return torch.tensor([[[j, i] for i in receivers(j)] for j in cohort.ids_C.tolist()]).float()


def misdelivered(cohort, sent):
    got = cohort.read_neighbours(sent)
    wanted = torch.stack([got.ids_CD, torch.tensor(cohort.ids_C)[:, None].expand_as(got.ids_CD)], 2)
    return (got.rows_CDP != wanted).flatten(1).sum(1, keepdim=True).float()


@dataclass(frozen=True)
class Posting(parts.Rule):
    is_short: bool = False

    def round(self, clients, server):
        sent = clients.neighbours(
            (lambda cohort: addressed(cohort)[:, 1:]) if self.is_short else addressed, ONE_WAY
        )
        clients.note("wrong", clients.sum(misdelivered, sent, measure=True))
        return server.at(server.x_P)


@pytest.mark.filterwarnings("ignore")
def test_messages_find_their_receivers_on_one_way_edges():
    unequal = rs.partitions.Explicit([range(2), range(2, 20), range(20, 25), range(25, 40)])
    result = experiment(perceptron, Posting(), rounds=1, partition=unequal).run(None)
    assert result.metrics["wrong"].iloc[-1] == 0
    assert result.totals["bits_up"] == 5 * 64
    with pytest.raises(rs.ConfigError, match=r"\[C, 4, width\]"):
        experiment(perceptron, Posting(True)).run(None)


# ---- steps for each task: FedCompass (Li et al. 2024) ----------------------------------------------------------------

FEWEST, MOST, SLACK = 2, 9, 1.15
SPEED = (1.0, 0.77, 0.43, 0.29)


def compass(s, x, now, arrived):
    """The paper's scheduler and server, for an arrival (client, update) or else a group's latest time.

    Returns the model, and the steps of the clients that begin. ``s`` is its state, which it changes.
    """
    s.setdefault("groups", [])
    due = [g for g in s["groups"] if not arrived and g["latest"] <= now + 1e-9]
    begun = {}
    if arrived:
        i, update = arrived
        at, steps, version = s.get(f"task {i}", (0.0, FEWEST, 0))
        s[f"speed {i}"] = (now - at) / steps
        update = update * 0.9 * (1 + s.get("version", 0) - version) ** -0.5 / N
        group = next((g for g in s["groups"] if i in g["clients"]), None)
        if group:
            group["clients"].remove(i)
            group["arrived"].append(i)
            group["sum"] = group["sum"] + update
            due = [] if group["clients"] else [group]
        else:
            is_late = f"task {i}" in s
            s["late"] = s.get("late", 0.0) + is_late * update
            x = x if is_late else x + update
            s["version"] = s.get("version", 0) + (not is_late)
            begun[i] = join_group(s, i, now)
    for group in due:
        s["groups"] = [g for g in s["groups"] if g is not group]
        x = x + group["sum"] + s.get("late", 0.0)
        s["late"], s["version"] = 0.0, s["version"] + 1
        begun |= {i: join_group(s, i, now) for i in sorted(group["arrived"], key=lambda i: s[f"speed {i}"])}
    return x, begun


def join_group(s, i, now):
    speed = s[f"speed {i}"]
    fitting = [(math.floor((g["expected"] - now) / speed + 1e-6), k) for k, g in enumerate(s["groups"])]
    steps, k = max((each for each in fitting if FEWEST <= each[0] <= MOST), default=(None, None))
    if steps is None:
        fastest = lambda g: min(s[f"speed {j}"] for j in g["clients"] + g["arrived"])
        next_ends = (g["expected"] + fastest(g) * MOST for g in s["groups"] if g["expected"] > now)
        steps = max((math.floor((end - now) / speed + 1e-6) for end in next_ends), default=MOST)
        steps, k = min(max(steps, FEWEST), MOST), len(s["groups"])
        times = {"expected": now + steps * speed, "latest": now + steps * speed * SLACK}
        s["groups"].append({"clients": [], "arrived": [], "sum": 0.0} | times)
    s["groups"][k]["clients"].append(i)
    s[f"task {i}"] = [now, steps, s["version"]]
    return steps


class FedCompass(parts.Asynchronous):
    def arrive(self, arrivals, server):
        s = copy.deepcopy(server.state.get("scheduler", {}))
        arrived = (int(arrivals.ids[0]), arrivals.sum()) if arrivals.number else None
        x_P, begun = compass(s, server.x_P, arrivals.now, arrived)
        arrivals.assign(arrivals.ids, 0)
        arrivals.assign(list(begun), list(begun.values()))
        if s["groups"]:
            arrivals.wake_at(min(group["latest"] for group in s["groups"]))
        return server.at(x_P, scheduler=s)


@dataclass(frozen=True)
class Speeds(parts.Distribution):
    def draw(self, key_C, ids_C):
        return np.array(SPEED)[ids_C]


def fedcompass(rounds, **devices):
    """A task also takes a latency in each direction, so that the estimates of speed are wrong and groups are late."""
    devices = rs.Devices(
        step_seconds=1.0, speed=Speeds(), latency=rs.devices.Chosen((2,), 3.1, 1e-9), **devices
    )
    return experiment(
        perceptron, FedCompass(), rounds, devices=devices, local=rs.Local(rs.optimizers.SGD(LR), steps=FEWEST)
    )


@pytest.mark.slow
def test_an_asynchronous_rule_sets_the_steps_of_each_task():
    latency = [0.0, 0.0, 3.1, 0.0]
    x, s, now, tasks, wakes, seen = vector(perceptron()), {}, 0.0, [], 0, 0
    begun = dict.fromkeys(range(N), FEWEST)
    for _ in range(40):
        for i, steps in begun.items():
            net = perceptron()
            vector_to_parameters(x.clone(), net.parameters())
            update = vector(trained(net, *OWN[i], steps)) - x
            heapq.heappush(tasks, (now + steps / SPEED[i] + 2 * latency[i], i, update, steps))
        now, arrived = min((group["latest"] for group in s.get("groups", ())), default=math.inf), None
        if tasks and tasks[0][0] <= now:
            now, *arrived, steps = heapq.heappop(tasks)
            seen += steps * EACH
        wakes += not arrived
        x, begun = compass(s, x, now, arrived)
    assert wakes
    result = fedcompass(40).run(None)
    torch.testing.assert_close(vector(result.model()), x, rtol=1e-4, atol=2e-6)
    assert result.metrics["sim_seconds"].iloc[-1] == pytest.approx(now)
    assert result.totals["examples_seen"] == seen


@dataclass(frozen=True)
class Assigning(parts.Asynchronous):
    ids: tuple[int, ...] = (0, 1, 2, 3)
    steps: float = 0
    buffer: int = 1

    @property
    def arrivals(self):
        return self.buffer

    def arrive(self, arrivals, server):
        arrivals.assign(self.ids, int(self.steps) if self.steps % 1 == 0 else self.steps)
        return server.at(server.x_P + arrivals.sum(0.2))


@pytest.mark.parametrize(
    ("rule", "text"),
    [
        (Assigning(), "all clients wait"),
        (Assigning((4,)), "from 0 to 3"),
        (Assigning(steps=1.5), "whole numbers"),
    ],
)
def test_steps_that_cannot_be_assigned(rule, text):
    with pytest.raises(rs.ConfigError, match=text):
        experiment(perceptron, rule, rounds=9).run(None)


@pytest.mark.parametrize("buffer", [1, 2])
def test_a_task_under_way_keeps_its_steps(buffer):
    result = experiment(perceptron, Assigning(steps=5, buffer=buffer), rounds=8 // buffer).run(None)
    assert result.totals["examples_seen"] == N * EACH * (2 + 5)
    assert result.metrics["sim_seconds"].iloc[-1] == 2 + 5


# ---- all of them -----------------------------------------------------------------------------------------------------

ALL = {
    "HybridBN": lambda: experiment(hybrid, HybridBN(), 4),
    "FedMUD": lambda: experiment(Factored, FedMUD(), 4),
    "DPFL": lambda: dpfl(rounds=4),
    "NTK-DFL": lambda: ntk(rounds=4),
    "FedCompass": lambda: fedcompass(30),
    "FedCompass, troubled": lambda: fedcompass(
        30, dropout=0.2, server_up=4e3, availability=rs.devices.Sessions(40, 5)
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ALL)
def test_a_resumed_run_has_the_same_bits(name, tmp_path):
    sim = ALL[name]()
    sim.replaced(rounds=sim.rounds // 2).run(tmp_path / "run")
    assert same(rs.resume(tmp_path / "run", sim), sim.run(None))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["DPFL", "NTK-DFL", "FedCompass, troubled"])
def test_several_hosts_give_the_same_bits(name, tmp_path):
    assert_same_everywhere(ALL[name]().replaced({"execution.block": 1}), tmp_path)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_written_buffers_reach_actors():
    sim = ALL["HybridBN"]().replaced({"execution.block": 2})
    assert same(sim.replaced(placement=rs.Placement(actors=2, cpus_per_actor=0.5)).run(None), sim.run(None))

"""Own training code shares the whole ``state_dict``, of any layers. The judge is a plain FedAvg loop."""

import copy
import functools

import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parametrizations, prune
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs
from raysim._coordinator.incremental_run import IncrementalRun
from raysim._tools.planning.measure_rounds import calibrate

X = torch.randn(4, 16, 8, generator=torch.Generator().manual_seed(0))
*SETS, TEST = [TensorDataset(x, x[:, :3].argmax(1)) for x in X]


class Changing(nn.Module):
    def __init__(self):
        super().__init__()
        self.student = nn.Linear(8, 8)
        self.teacher = nn.Linear(8, 8).requires_grad_(False)  # only its weight changes
        self.register_buffer("centre", torch.zeros(8))
        self.register_buffer("count", torch.tensor(0))
        self.register_buffer("positive", torch.zeros(8, dtype=torch.bool))
        self.register_buffer("constant", torch.ones(8))

    def forward(self, x):
        if self.training:
            self.centre = self.centre.lerp(x.detach().mean(0), 0.3)
            self.count += (x > 0).sum()
            self.positive.copy_(x[0] > 0)
            self.teacher.weight.data.lerp_(self.student.weight.data, 0.5)
        return self.student(x - self.centre) + self.teacher(x) + self.positive + self.count / 1000


class Late(nn.Linear):
    """It is frozen in the first two rounds."""


class Range(nn.Module):
    """Its buffers begin infinite, and the least input becomes exactly 0."""

    def __init__(self):
        super().__init__()
        self.register_buffer("least", torch.tensor(torch.inf))
        self.register_buffer("most", torch.full((8,), -torch.inf))

    def forward(self, x):
        if self.training:
            self.least = self.least.minimum(x.detach().relu().min())
            self.most = self.most.maximum(x.detach().amax(0))
        return x / self.most.clamp(min=1) + self.least.clamp(max=1)


def around(*layers):
    return nn.Sequential(*layers, nn.Tanh(), nn.Linear(8, 3))


def tied():
    model = around(nn.Linear(8, 8), nn.Linear(8, 8))
    model[1].weight = model[0].weight
    return model


NETWORKS = {
    "changing": lambda: around(Changing()),
    "late": lambda: around(Late(8, 8).requires_grad_(False)),
    "spectral": lambda: around(parametrizations.spectral_norm(nn.Linear(8, 8))),
    "old spectral": lambda: around(nn.utils.spectral_norm(nn.Linear(8, 8))),
    "weight norm": lambda: around(nn.utils.weight_norm(nn.Linear(8, 8))),
    "pruned": lambda: around(prune.l1_unstructured(nn.Linear(8, 8), "weight", 0.5)),
    "no momentum": lambda: around(nn.BatchNorm1d(8, momentum=None)),
    "no statistics": lambda: around(nn.BatchNorm1d(8, track_running_stats=False)),
    "evaluation mode": lambda: around(nn.BatchNorm1d(8)).eval(),
    "instance": lambda: around(
        nn.Unflatten(1, (2, 4)), nn.InstanceNorm1d(2, track_running_stats=True), nn.Flatten()
    ),
    "lazy": lambda: around(nn.LazyLinear(8), nn.LazyBatchNorm1d()),
    "tied": tied,
    "infinite": lambda: around(nn.Linear(8, 8), Range()),
    "parallel": lambda: nn.DataParallel(around(nn.BatchNorm1d(8))),
    "float64": lambda: around(nn.BatchNorm1d(8)).double(),
    "bfloat16": lambda: around(nn.BatchNorm1d(8)).bfloat16(),
}


def steps(model, loader, round, lr=0.1):
    for layer in model.modules():
        if isinstance(layer, Late):
            layer.requires_grad_(round >= 2)
    optimizer = torch.optim.SGD(model.train().parameters(), lr)
    for x, y in loader:
        optimizer.zero_grad()
        F.cross_entropy(model(x.to(next(model.parameters()))), y).backward()
        optimizer.step()


def train(model, loader, client, lr=0.1):
    steps(model, loader, client.round, lr)


def experiment(kind, **changes):
    local = rs.Local(train=train, batch_size=8, shuffle=False)
    sim = rs.Simulation(data=rs.data.TorchDataset(SETS, TEST), model=NETWORKS[kind], local=local, rounds=3)
    return sim.replaced(**changes)


def fedavg(sim):
    """Return the first client's model after the last round's averaging."""
    model = sim.initial_model()
    states = [copy.deepcopy(model.state_dict()) for _ in SETS]
    for round in range(sim.rounds):
        for state, data in zip(states, SETS, strict=True):
            model.load_state_dict(state)
            steps(model, DataLoader(data, 8), round)
            state.update(copy.deepcopy(model.state_dict()))
        for name in states[0].keys() - set(sim.keep):
            precise = torch.promote_types(states[0][name].dtype, torch.float64)
            mean = torch.stack([state[name].to(precise) for state in states]).mean(0)
            for state in states:
                state[name].copy_(
                    mean if state[name].is_floating_point() or mean.is_complex() else mean.round()
                )
    model.load_state_dict(states[0])
    return model.eval()


@pytest.mark.slow
@pytest.mark.parametrize("kind", NETWORKS)
@pytest.mark.filterwarnings("ignore:.*weight_norm", "ignore:.*begins again")
def test_the_state_is_that_of_a_plain_loop(kind, tmp_path):
    sim = experiment(kind)
    result = sim.run(None)
    result.save(tmp_path / "net.safetensors")
    saved = load_file(tmp_path / "net.safetensors")
    right = fedavg(sim)
    atol = 1e-2 if kind == "bfloat16" else 1e-5  # one bit of a mean that lies between two of its numbers
    for name, tensor in right.state_dict().items():
        if kind == "no momentum" or "num_batches" not in name:  # other layers never read that count
            torch.testing.assert_close(saved[name], tensor, rtol=0, atol=atol)
    x, y = TEST.tensors
    loss = F.cross_entropy(right(x.to(next(right.parameters()))).float(), y)
    assert result.metrics["loss"].iloc[-1] == pytest.approx(loss.item(), abs=atol)


def test_only_what_changes_and_is_not_kept_is_sent(tmp_path):
    sim = experiment("changing", keep=["0.centre", "0.count"]).replaced({"evaluation.test": 0.0})
    result = sim.run(tmp_path / "run")
    torch.testing.assert_close(result.model(client=0).state_dict(), fedavg(sim).state_dict())
    assert result.totals["bits_up"] == 3 * 3 * 32 * (72 + 27 + 64 + 8)


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {"rule": rs.rules.Averaging(rs.optimizers.Adam(0.1))},
        {"uplink": [rs.compressors.TopK(0.1)]},
        {"rule": rs.rules.Gossip(rs.topologies.Ring())},
        {"rule": rs.rules.Scaffold(option="I")},
    ],
)
def test_buffers_are_means_whatever_happens_to_parameters(changes):
    sim = experiment("changing", **changes)
    torch.testing.assert_close(sim.run(None).model()[0].centre, fedavg(sim)[0].centre)


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["", "file://"])
def test_a_resumed_run_begins_again_at_a_late_change(scheme, tmp_path):
    sim = experiment("late", rounds=4, checkpoint_every=1)
    folder = f"{scheme}{tmp_path}/run"
    assert len(sim.replaced(rounds=2).run(folder).x_P) == 27
    with pytest.warns(UserWarning, match="'0.weight' in round 3"):
        rs.resume(folder, sim.replaced(rounds=3))
    rs.resume(folder, sim)
    stored = rs.Result.read(folder, sim)
    assert list(stored.metrics["round"]) == [0, 1, 2, 3, 4]
    torch.testing.assert_close(stored.model().state_dict(), fedavg(sim).state_dict())


@pytest.mark.slow
def test_a_trial_repeats_only_its_own_rounds(tmp_path):
    sim = experiment("late", rounds=4)
    for round in range(4):
        run = IncrementalRun(sim)
        if round:
            run.load(tmp_path / str(round))
        run.advance(1)
        run.save(tmp_path / str(round + 1))
        run.close()
    torch.testing.assert_close(run.server.x_P, nn.utils.parameters_to_vector(fedavg(sim).parameters()))
    local = rs.Local(train=functools.partial(train, lr=0.2), batch_size=8, shuffle=False)
    other = IncrementalRun(sim.replaced(local=local))
    other.load(tmp_path / "2")
    with pytest.raises(rs.ConfigError, match="cannot begin again"):
        other.advance(1)
    other.close()


def test_weights_have_rounded_integers_without_the_network(tmp_path):
    result = experiment("changing").run(tmp_path / "run")
    state = result.model().state_dict()
    for weights in (result.weights(), rs.Result.read(tmp_path / "run").weights()):
        assert weights["0.positive"].dtype == torch.bool
        torch.testing.assert_close(weights, {name: state[name] for name in weights})


def test_sparse_embeddings_train_like_dense_ones():
    def network(sparse):
        return around(nn.EmbeddingBag(2, 8, sparse=sparse))

    tokens = (X[0] > 0).long()
    data = rs.data.TorchDataset(
        [TensorDataset(tokens, tokens[:, 0])] * 2, TensorDataset(tokens, tokens[:, 0])
    )
    local = rs.Local(functools.partial(torch.optim.SGD, lr=0.1), epochs=1, batch_size=8)
    sim = experiment("tied", data=data, local=local)
    sparse = sim.replaced(model=lambda: network(True)).run(None)
    dense = sim.replaced(model=lambda: network(False)).run(None)
    torch.testing.assert_close(sparse.x_P, dense.x_P)


@pytest.mark.slow
def test_a_folder_of_adapters_has_what_changed_in_the_base(tmp_path):
    peft = pytest.importorskip("peft")
    base = around(Changing())
    adapted = peft.get_peft_model(copy.deepcopy(base), peft.LoraConfig(target_modules=["2"]))
    result = experiment("changing", model=adapted).run(None)
    result.save(tmp_path / "adapters")
    loaded = peft.PeftModel.from_pretrained(base, str(tmp_path / "adapters")).eval()
    torch.testing.assert_close(loaded(X[0]), result.model()(X[0]))


def test_a_plan_can_measure_such_a_run():
    assert calibrate(experiment("changing"), ray=False, seconds=0).round.work_s > 0


class Counting(nn.Linear):
    def __init__(self):
        super().__init__(8, 3)
        self.register_buffer("calls", torch.tensor(0))

    def forward(self, x):
        self.calls += self.training
        return super().forward(x)


def test_a_rule_that_does_not_average_drops_a_buffer_as_releases_did():
    sim = experiment("changing", model=Counting, rule=rs.rules.FedBuff(buffer=2), **{"local.epochs": 1})
    with pytest.warns(UserWarning, match="'calls', which this rule cannot average"):
        result = sim.run(None)
    assert torch.equal(result.x_P, sim.replaced(model=lambda: nn.Linear(8, 3)).run(None).x_P)


@pytest.mark.filterwarnings("ignore:.*this rule cannot average")
def test_a_rule_that_does_not_average_refuses_a_moving_teacher():
    sim = experiment("changing", rule=rs.rules.FedBuff(buffer=2), **{"local.epochs": 1})
    with pytest.raises(rs.ConfigError, match="without a gradient"):
        sim.run(None)


def test_an_infinite_buffer_keeps_its_value_until_training():
    sim = experiment("infinite", rounds=1, rule=rs.rules.Scaffold(option="I"))
    x, y = TEST.tensors
    loss = F.cross_entropy(sim.initial_model().eval()(x), y)
    assert sim.run(None).metrics["loss"].iloc[0] == pytest.approx(loss.item())


def test_a_buffer_that_a_client_leaves_infinite_has_no_mean():
    def all_but_one(model, loader, client):
        if client.id != 1:
            train(model, loader, client)

    sim = experiment("infinite", local=rs.Local(train=all_but_one, batch_size=8))
    with pytest.warns(UserWarning, match="not finite|left the model as it was"):
        result = sim.run(None)
    assert result.model()[1].most.isinf().all()


def test_an_infinite_buffer_gets_no_noise():
    sim = experiment("infinite", uplink=[rs.privacy.GaussianMechanism(1.0, rs.privacy.Clip(1.0))])
    with pytest.warns(UserWarning, match="not finite"):
        result = sim.run(None)
    assert result.model()[1].most.isinf().all()


def test_a_returned_network_that_is_not_used_is_named():
    def wrapping(model, loader, client):
        train(model, loader, client)
        return nn.ModuleDict({"average": copy.deepcopy(model)}), 0.5

    sim = experiment("tied", local=rs.Local(train=wrapping, batch_size=8))
    with pytest.warns(UserWarning, match="returns a ModuleDict") as caught:
        sim.run(None)
    assert "no weights are used" in str(caught[0].message)


class Spectral(nn.Linear):
    def __init__(self):
        super().__init__(8, 3, dtype=torch.complex64)

    def forward(self, x):
        return super().forward(x.cfloat()).abs()


def test_complex_weights_are_read_without_the_network(tmp_path):
    sim = experiment("tied", model=Spectral, evaluation=rs.Evaluation(function=lambda model: 0.0))
    result = sim.run(tmp_path / "run")
    right = fedavg(sim).state_dict()
    torch.testing.assert_close(rs.Result.read(tmp_path / "run").weights(), dict(right))
    assert result.totals["bits_up"] == 3 * 3 * 32 * 2 * 27


def test_lazy_layers_are_refused_if_no_example_is_read():
    data = rs.data.Loaders([DataLoader(each, 8) for each in SETS])
    with pytest.raises(rs.ConfigError, match="unknown until its first call"):
        experiment("lazy", data=data, local=rs.Local(train=train)).run(None)

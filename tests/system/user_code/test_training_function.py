"""``Local(train=...)``: what the function receives, what becomes of its result, and what is refused."""

# ruff: noqa: NPY002 (people draw from the global generator)
import copy
import functools
import random

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, Subset

import raysim as rs
from raysim._clients.backends.block_size import choose_block_size
from raysim._clients.client_state import ClientState
from raysim._clients.rows.client_state_store import ClientRowStore
from raysim._clients.user_training import client_context as states
from raysim._tools.planning import measure_rounds, predicting
from tests.support.experiments import same
from tests.system.user_code.usual import assert_close, by_hand, experiment, net, recipe, remembering, sgd


def own(train, **changes):
    return experiment(rs.Local(train=train, batch_size=32), **changes)


@pytest.mark.slow
def test_a_function_trains_as_in_a_loop_by_hand():
    sim = experiment(rs.Local(train=functools.partial(sgd, passes=2), epochs=2, batch_size=32))
    assert_close(sim.run(None), by_hand(sim, lambda model, batches, client: sgd(model, batches)))


def test_batches_are_augmented_as_in_other_forms():
    x, y = np.random.default_rng(0).random((90, 1, 8, 8), np.float32), np.arange(90) % 10
    data = rs.data.Arrays(x, y, x, y, augment=[rs.augmentations.RandomFlip()])
    sim = own(sgd, data=data, partition=rs.partitions.IID(2))
    usual = sim.replaced(local=rs.Local(rs.optimizers.SGD(0.1), epochs=1, batch_size=32)).run(None)
    torch.testing.assert_close(sim.run(None).x_P, usual.x_P, rtol=0, atol=1e-5)


@pytest.mark.slow
def test_the_loader_is_a_data_loader_whose_data_set_serves_others():
    def train(model, loader):
        data = loader.dataset
        assert isinstance(loader, DataLoader)
        assert (len(loader), loader.batch_size) == (-(-len(data) // 32), 32)
        first, second = (torch.cat([y for _, y in loader]) for _ in range(2))
        stored = torch.stack([y for _, y in data])
        assert not torch.equal(first, second)
        assert torch.equal(first.sort().values, stored.sort().values)
        x, y = next(iter(DataLoader(Subset(data, [3, 1]), 2)))
        assert torch.equal(x[0], data[3][0])
        assert torch.equal(y, data[:4][1][[3, 1]])
        assert torch.equal(data[-1][1], stored[-1])
        x.zero_()
        next(iter(loader))[0].zero_()
        assert all(x.any() for x, _ in data)
        return sgd(model, DataLoader(data, 50, shuffle=True))

    assert own(train).run(None).metrics["accuracy"].iloc[-1] > 0.3


@pytest.mark.slow
def test_global_generators_follow_the_client_and_are_left_as_they_were():
    drawn = []

    def train(model, loader, client):
        drawn.append((torch.rand(()).item(), np.random.rand(), random.random()))
        return sgd(model, loader)

    before = torch.get_rng_state(), np.random.get_state()[1].copy(), random.getstate()
    own(train).run(None)
    first = [*drawn]
    own(train, execution=rs.Execution(block=4)).run(None)
    assert len({value for values in first for value in values}) == 3 * 15
    assert drawn[15:] == first
    assert torch.equal(before[0], torch.get_rng_state())
    assert (before[1] == np.random.get_state()[1]).all()
    assert before[2] == random.getstate()


class Impure(nn.Module):
    """Counts its calls, mixes the examples of a batch, and draws from NumPy."""

    def __init__(self):
        super().__init__()
        self.inner, self.calls = net(), 0

    def forward(self, x):
        if self.training:
            self.calls += 1
            x = x.lerp(x.roll(1, 0), np.random.rand() / (5 + self.calls))
        return self.inner(x)


@pytest.mark.slow
def test_an_impure_network_runs():
    optimizer = functools.partial(torch.optim.SGD, lr=0.1)
    result = own(sgd, model=Impure).run(None)
    assert result.metrics["accuracy"].iloc[-1] > 0.4
    other = experiment(rs.Local(optimizer, epochs=1, batch_size=32), model=Impure).run(None)
    torch.testing.assert_close(other.x_P, result.x_P, rtol=0, atol=1e-5)


def test_nothing_of_one_clients_model_reaches_the_next():
    def train(model, loader):
        assert not model[1]._forward_hooks
        assert all(p.requires_grad and p.grad is None for p in model.parameters())
        assert model.training
        model[1].register_forward_hook(lambda layer, inputs, out: out)
        model[2].requires_grad_(False)
        loss = sgd(model, loader)
        model.eval().double()
        return loss

    assert own(train).run(None).status == "finished"


# ---- metrics and time ------------------------------------------------------------------------------------------------


def test_returned_numbers_are_means_over_the_clients_that_have_them():
    def train(model, loader, client):
        sgd(model, loader)
        numbers = {"loss": torch.tensor(2.0), "size": len(loader.dataset), "top 5": np.float32(client.id)}
        return numbers | ({"rare": 7} if client.id == 3 else {"train_odd": float("nan")})

    sim = own(train)
    result, size_N = sim.run(None), sim.load()[1].sizes_N
    last = result.metrics.iloc[-1]
    assert result.status == "finished"
    assert "train_odd" not in last
    assert (last["train_loss"], last["train_rare"]) == pytest.approx((2, 7))
    assert last["train_top_5"] == pytest.approx(np.average(range(5), weights=size_N))
    assert last["train_size"] == last["local_examples"] == pytest.approx(np.average(size_N, weights=size_N))


def test_a_loss_that_is_no_number_is_a_divergence():
    assert own(lambda model, loader: sgd(model, loader) * np.nan).run(None).status == "diverged"


@pytest.mark.slow
@pytest.mark.parametrize(("field", "each"), [("step_seconds", 10), ("example_seconds", 1)])
def test_simulated_time_follows_the_batches_that_are_drawn(field, each):
    def train(model, loader, client):
        return sgd(model, DataLoader(loader.dataset, 10), passes=1 + client.id % 2)

    sim = own(train, devices=rs.Devices(**{field: 0.5}), rounds=2)
    longest = max(-(-size // each) * (1 + client % 2) for client, size in enumerate(sim.load()[1].sizes_N))
    assert sim.run(None).metrics["sim_seconds"].iloc[-1] == pytest.approx(2 * 0.5 * longest)


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {"rule": rs.rules.FedBuff(buffer=2)},
        {"devices": rs.Devices(step_seconds=1.0, dropout=0.2)},
        {"devices": rs.Devices(step_seconds=1.0), "waiting": rs.devices.Deadline(10.0)},
    ],
    ids=["asynchronous", "failures", "deadline"],
)
def test_time_that_must_be_known_beforehand_is_declared(changes):
    with pytest.raises(rs.ConfigError, match=r"Declare them with Local\.steps or Local\.epochs"):
        own(sgd, **changes)
    declared = experiment(rs.Local(train=sgd, epochs=1, batch_size=32), **changes).run(None)
    usual = experiment(rs.Local(rs.optimizers.SGD(0.1), epochs=1, batch_size=32), **changes).run(None)
    assert declared.metrics["sim_seconds"].equals(usual.metrics["sim_seconds"])
    torch.testing.assert_close(declared.x_P, usual.x_P, rtol=0, atol=1e-5)


# ---- state -----------------------------------------------------------------------------------------------------------


def test_a_state_comes_back_as_it_was():
    value = {
        "tensors": [torch.arange(6).view(2, 3).t(), torch.tensor(True), torch.ones(2, dtype=torch.bfloat16)],
        "empty": torch.zeros(0, 3, dtype=torch.float64),
        (1, "a"): {2: (2**70, 0.1, float("inf"), None, "é\n")},
    }
    rows, cpu = ClientState(ClientRowStore(), np.arange(2)), torch.device("cpu")
    states.store_client_state(rows, 1, value | {"array": np.arange(3, dtype=np.uint8)[::-1]}, cpu)
    found = states.load(rows, 1, cpu)
    assert states.load(rows, 0, cpu) is None
    assert found.pop((1, "a")) == value.pop((1, "a"))
    np.testing.assert_array_equal(found.pop("array"), np.array([2, 1, 0], np.uint8), strict=True)
    torch.testing.assert_close(found, value, rtol=0, atol=0)


@pytest.mark.slow
def test_a_state_that_grows_is_kept_through_a_resume_and_not_changed_by_measuring(tmp_path):
    sim = own(remembering, cohort=3, rounds=4)
    whole = sim.run(None)
    sim.replaced(rounds=2).run(tmp_path / "run")
    assert same(rs.resume(tmp_path / "run", sim), whole)
    assert torch.equal(sim.replaced(probes=[rs.probes.Drift()]).run(None).x_P, whole.x_P)
    assert not torch.equal(own(recipe, cohort=3, rounds=4).run(None).x_P, whole.x_P)


@pytest.mark.slow
def test_a_changed_function_does_not_resume(tmp_path):
    own(lambda model, loader: sgd(model, loader, 0.1), rounds=1).run(tmp_path / "run")
    with pytest.raises(rs.ConfigError, match=r"local\.train"):
        rs.resume(tmp_path / "run", simulation=own(lambda model, loader: sgd(model, loader, 0.2)))


@pytest.mark.slow
def test_a_file_names_a_function_and_sets_its_arguments():
    sim = own(recipe).replaced({"local.train": {"name": "tests.system.user_code.usual:sgd", "lr": 0.3}})
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    assert same(sim.run(None), own(lambda model, loader: sgd(model, loader, 0.3)).run(None))


class Trainer:
    def __init__(self, weights):
        self.weights = weights

    def __call__(self, model, loader, weights=None):
        assert isinstance(self.weights if weights is None else weights, torch.Tensor)
        return sgd(model, loader)


@pytest.mark.slow
@pytest.mark.parametrize(
    "train",
    [
        Trainer(torch.ones(2)),
        Trainer(torch.ones(2)).__call__,
        functools.partial(Trainer(None), weights=torch.ones(2)),
    ],
    ids=["object", "method", "partial"],
)
def test_any_callable_serves(train, tmp_path):
    assert same(own(train).run(tmp_path / "run"), own(sgd).run(None))


# ---- mistakes --------------------------------------------------------------------------------------------------------


def with_frozen():
    model = net()
    model[1].requires_grad_(False)
    model.register_buffer("seen", torch.zeros(1), persistent=False)
    return model


def after_training(change):
    return lambda model, loader, client: (sgd(model, loader), change(model, client))[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda model, client: model.append(nn.Linear(2, 2)), "'5.weight', which is not part of"),
        (lambda model, client: model.__setitem__(4, nn.Linear(16, 3)), "no '4.weight' of shape"),
        (lambda model, client: nn.Linear(2, 2), "returns another network"),
        (
            lambda model, client: client.state.update(a=[model]),
            r"client.state\['a'\]\[0\] is a Sequential.*state_dict",
        ),
        (lambda model, client: client.state.update(a=client.state), "contains itself"),
        (lambda model, client: dict.fromkeys(range(101), 1), "the limit is 100"),
    ],
)
def test_what_would_be_lost_is_refused(change, words):
    with pytest.raises(rs.ConfigError, match=words):
        own(after_training(change), model=with_frozen).run(None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("local", "words"),
    [
        (rs.Local(train=lambda model, loader: sgd(copy.deepcopy(model), loader)), "left the model as it was"),
        (rs.Local(train=after_training(lambda model, client: model.seen.add_(1))), "buffer 'seen'"),
        (rs.Local(train=after_training(lambda model, client: {"a": "b"})), "the entry 'a'"),
        (rs.Local(train=sgd, steps=3), "fewer batches than Local.steps declares"),
    ],
)
def test_what_looks_like_a_mistake_is_warned_of(local, words):
    with pytest.warns(UserWarning, match=words):
        experiment(local, model=with_frozen, rounds=1).run(None)


def test_an_error_names_the_client_and_the_line():
    with pytest.raises(
        rs.ClientError, match=r"(?s)ZeroDivisionError for client 2 in round 0.*client\.id - 2"
    ):
        own(lambda model, loader, client: sgd(model, loader) + 1 / (client.id - 2)).run(None)


def by_hand_steps(model, loader):
    for x, y in loader:
        for p, g in zip(
            model.parameters(),
            torch.autograd.grad(F.cross_entropy(model(x), y), model.parameters()),
            strict=True,
        ):
            p.data -= 0.1 * g


class OnlyGradients(rs.parts.Rule):
    def round(self, clients, server):
        return server.at(server.x_P - clients.mean(lambda cohort, x_P: cohort.gradient(x_P), server.x_P))


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: own(lambda model, loader, epochs: 0), r"partial\(<lambda>, epochs=\.\.\.\)"),
        (lambda: own(lambda: 0), r"is called with \(model, loader\)"),
        (lambda: rs.Local(torch.optim.Adam, train=sgd), "Local.optimizer is Adam"),
        (lambda: rs.Local(train=sgd, keep_state=True), "client.state"),
        (lambda: rs.Local(train=sgd, steps=0), "Local.steps is 0"),
        (lambda: own(sgd, execution=rs.Execution(precision="bfloat16")).run(None), "torch.autocast"),
        (lambda: own(by_hand_steps, rule=rs.rules.FedProx(mu=1.0)).run(None), "no step of a torch optimiser"),
        (lambda: own(sgd, rule=OnlyGradients()).run(None), "takes the local steps itself"),
        (lambda: own(by_hand_steps, rule=rs.rules.Leader(score="running")).run(None), "return its loss"),
    ],
)
def test_what_cannot_work_is_refused(make, words):
    with pytest.raises(rs.ConfigError, match=words):
        make()


# ---- a rule's term inside the function ----------------------------------------------------------------------------


class Wrapped(torch.optim.Optimizer):
    """Calls another optimiser, as Lookahead does."""

    def __init__(self, parameters):
        super().__init__(parameters, {})
        self.inner = torch.optim.SGD(self.param_groups, lr=0.1)

    def step(self, closure=None):
        return self.inner.step(closure)


@pytest.mark.slow
@pytest.mark.parametrize(("parts", "closes"), [(1, True), (2, False), (2, True)])
def test_a_term_enters_each_step_once(parts, closes):
    def train(model, loader):
        optimizers = [Wrapped(list(model.parameters())[i::parts]) for i in range(parts)]
        for x, y in loader:
            model.zero_grad()
            backward = lambda x=x, y=y: F.cross_entropy(model(x), y).backward()
            if not closes:
                backward()
            optimizers[0].step(closure=backward if closes else None)
            for optimizer in optimizers[1:]:
                optimizer.step()

    sim = own(train, rule=rs.rules.FedProx(mu=0.5))
    usual = sim.replaced(local=rs.Local(rs.optimizers.SGD(0.1), epochs=1, batch_size=32)).run(None)
    torch.testing.assert_close(sim.run(None).x_P, usual.x_P, rtol=0, atol=1e-5)


@pytest.mark.slow
def test_a_run_can_be_planned():
    sim = own(recipe).replaced({"local.train": "tests.system.user_code.usual:recipe"})
    facts = measure_rounds.calibrate(sim, ray=False, seconds=0.1)
    assert facts.form == "own"
    assert predicting.predict_in_process_seconds(sim, facts) > 0
    assert choose_block_size(1000, facts.row_floats, "cpu", backend=facts.form) == 15


@pytest.mark.slow
@pytest.mark.parametrize("when_needed", [False, True])
def test_the_loader_has_the_items_of_the_clients_own_data_sets(when_needed):
    def of_client(client):
        x = torch.randn(20, 8, 8, generator=torch.Generator().manual_seed(client))
        return [{"img": image, "label": i % 10} for i, image in enumerate(x)]

    def train(model, loader, client):
        assert torch.equal(loader.dataset[3]["img"], of_client(client.id)[3]["img"])
        return sgd(model, [(batch["img"], batch["label"]) for batch in loader])

    sets = {"train": of_client, "clients": 4} if when_needed else {"train": [*map(of_client, range(4))]}
    sim = own(train, data=rs.data.TorchDataset(**sets, test=of_client(9)), partition=rs.partitions.ByGroup())
    usual = sim.replaced(local=rs.Local(rs.optimizers.SGD(0.1), epochs=1, batch_size=32))
    torch.testing.assert_close(sim.run(None).x_P, usual.run(None).x_P, rtol=0, atol=1e-5)


@pytest.mark.slow
def test_a_budget_of_privacy_allows_for_what_clients_remember():
    private = {
        "uplink": rs.privacy.GaussianMechanism(epsilon=4.0),
        "rule": rs.rules.Averaging(weighting="uniform"),
    }
    result = own(remembering, cohort=2, **private).run(None)
    assert result.metrics["round"].iloc[-1] == 3
    assert result.metrics["epsilon"].iloc[-1] <= 4

"""Arguments and results of a training function, as people write them."""

import collections
import copy
import functools
import types

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs
from raysim._clients.user_training.fast_network_copy import make_module_copier
from raysim._clients.user_training.return_values import load_weights_and_metrics
from raysim._core import streams
from tests.system.user_code.usual import experiment, net, sgd

pytestmark = pytest.mark.filterwarnings("error:The function in Local.train")


def decorated(function):
    return functools.wraps(function)(lambda a, b, **more: function(a, b, **more))


@pytest.mark.parametrize(
    ("train", "received"),
    [
        (lambda a, b: a + b, "ML"),
        (lambda dataloader, model: model + dataloader, "ML"),
        (lambda net, device, train_loader: net + train_loader + device, "MLD"),
        (lambda client, valloader, gan, trainloader: gan + trainloader + valloader + client, "MLVC"),
        (lambda *, test_dl, train_dl, model: model + train_dl + test_dl, "MLT"),
        (lambda policy, client, episodes=3: policy + client * episodes, "MCCC"),
        (lambda model, episodes=2: model * episodes, "MM"),
        (lambda model, val_loader: model + val_loader, "ML"),
        (lambda model=None, loader=None: model + loader, "ML"),
        (lambda model, loader, val_loader=None: val_loader, "V"),
        (lambda model, loader, device="cpu": device, "cpu"),
        (lambda *args: "".join(args), "ML"),
        (decorated(lambda model, loader, device: model + loader + device), "MLD"),
        (functools.partial(lambda model, loader, device: device, device="x"), "x"),
        (functools.partial(lambda a, b, model, net: a + b + model + net, model="x", net="y"), "MLxy"),
        (functools.partial(lambda args, model, loader: args + model + loader, args="x"), "xML"),
        (functools.partial(lambda model, loss, loader: model + loader, loss=nn.MSELoss()), "ML"),
    ],
)
def test_arguments_go_by_name(train, received):
    part = rs.Local(train=train).train
    assert copy.copy(part) == part
    assert part.bound()("M", "L", client="C", device="D", validation="V", test="T") == received


def loaders(*sizes):
    return [DataLoader(TensorDataset(torch.ones(size, 64), torch.arange(size) % 10), 4) for size in sizes]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*Evaluation")
def test_a_function_gets_its_clients_validation_loader():
    def needs(device, valloader, net, trainloader):
        sgd(net.to(device), trainloader)
        return {"share": len(valloader.dataset) / len(trainloader.dataset)}

    def may_take(net, loader, valloader=None):
        return needs("cpu", valloader or loader, net, loader)

    def share(simulation):
        return simulation.run(None).metrics["train_share"].iloc[-1]

    data = rs.data.Loaders(loaders(8, 16), validation=loaders(4, 8))
    for train, of_held_out in ((needs, 0.25), (may_take, 1)):
        local = rs.Local(train=train)
        assert share(rs.Simulation(data=data, model=net, local=local, rounds=1)) == pytest.approx(0.5)
        held_out = experiment(local, evaluation=rs.Evaluation(validation=0.2), rounds=1)
        assert share(held_out) == pytest.approx(of_held_out, abs=0.01)  # sizes are rounded
    with pytest.raises(rs.ConfigError, match="takes valloader, but clients have no validation data"):
        experiment(rs.Local(train=needs)).run(None)


@pytest.mark.filterwarnings("ignore:.*Evaluation")
def test_steps_through_single_layers_of_the_model_are_counted():
    local = rs.Local(train=lambda model, loader: sgd(model[1:], loader, passes=3))
    result = rs.Simulation(data=rs.data.Loaders(loaders(10, 10)), model=net, local=local, rounds=1).run(None)
    assert result.metrics[["local_steps", "local_examples"]].iloc[-1].tolist() == [9, 30]


@pytest.mark.filterwarnings("ignore:.*Evaluation")
def test_examples_are_the_loaders_if_the_first_axis_is_no_batch():
    def train(model, loader):
        sgd(model, [(x[:1].expand(7, -1), y[:1].expand(7)) for x, y in loader], passes=2)

    sim = rs.Simulation(
        data=rs.data.Loaders(loaders(10, 10)), model=net, local=rs.Local(train=train), rounds=1
    )
    assert sim.run(None).metrics["local_examples"].iloc[-1] == 20


Output = collections.namedtuple("Output", "global_step metrics")


@pytest.mark.parametrize(
    ("returned", "numbers"),
    [
        ((torch.tensor(2.0), np.float32(0.5)), {"loss": 2, "accuracy": 0.5}),
        ((30, 2.0), {"loss": 2, "examples": 30}),
        ((2.0, 30, {"f1": 0.5}), {"loss": 2, "examples": 30, "f1": 0.5}),
        ((2.0, 3.0, 4.0), {"loss": 2, "value_1": 3, "value_2": 4}),
        ((2.0, 7, 30), {"loss": 2, "value_1": 7, "value_2": 30}),
        (30, {"examples": 30}),
        (0, {"loss": 0}),
        ([], {}),
        ([3.0, torch.tensor(1.0)], {"loss": 2}),
        (torch.tensor([3.0, 1.0]), {"loss": 2}),
        (([3.0, 1.0], [0.0, 1.0]), {"loss": 2, "accuracy": 0.5}),
        ([(3.0, 0.0), (1.0, 1.0)], {"loss": 2, "accuracy": 0.5}),
        ([{"loss": 3}, {"loss": 1}], {"loss": 2}),
        ({"train": {"loss": [3, 1]}, "val": {"loss": 4}}, {"loss": 2, "val_loss": 4}),
        ({"1.bias": torch.tensor(2.0)}, {"1_bias": 2}),
        (Output(7, {"train_loss": 2.0}), {"loss": 2, "global_step": 7}),
        (types.SimpleNamespace(loss=2.0, auc=None), {"loss": 2}),
    ],
)
def test_numbers_become_columns(returned, numbers):
    assert load_weights_and_metrics(returned, net(), dict, 30) == {
        f"train_{name}": v for name, v in numbers.items()
    }


@pytest.mark.parametrize(
    "result",
    [
        lambda trained: trained,
        lambda trained: trained.state_dict(),
        lambda trained: (2.0, nn.DataParallel(trained).state_dict()),
        lambda trained: [trained.state_dict(), 30],
        lambda trained: ([t.numpy() for t in trained.state_dict().values()], 30, {}),
        lambda trained: list(trained.parameters()),
        lambda trained: {"weights": trained.state_dict(), "loss": 2.0},
    ],
)
def test_returned_weights_become_the_clients(result):
    model = net().append(nn.BatchNorm1d(10))
    trained = net().append(nn.BatchNorm1d(10))
    load_weights_and_metrics(result(trained), model, model.state_dict, 30)
    torch.testing.assert_close(model.state_dict(), trained.state_dict(), rtol=0, atol=0)


def test_another_network_in_a_tuple_is_named_once():
    with pytest.warns(UserWarning, match="returns a Bilinear.*the model's state_dict") as caught:
        assert load_weights_and_metrics((nn.Bilinear(1, 2, 3), 2.0), net(), dict, 30) == {"train_loss": 2}
    assert len(caught) == 1


def test_differences_are_not_taken_for_weights_silently():
    begin = net().state_dict()
    model = net()
    end = copy.deepcopy(model.state_dict())
    small = {name: 0.01 * end[name] for name in end}
    load_weights_and_metrics({name: end[name] - begin[name] for name in end}, model, lambda: begin, 30)
    with pytest.warns(UserWarning, match="the entry 'gradients'"):
        load_weights_and_metrics({"gradients": small}, model, lambda: begin, 30)
    torch.testing.assert_close(model.state_dict(), end, rtol=0, atol=0)
    with pytest.raises(rs.ConfigError, match="far smaller"):  # no network was trained
        load_weights_and_metrics(small, model, lambda: end, 30)
    stepped = {name: end[name] - small[name] for name in end}
    load_weights_and_metrics(stepped, model, lambda: end, 30)
    torch.testing.assert_close(model.state_dict(), stepped, rtol=0, atol=0)
    model.load_state_dict(small)
    load_weights_and_metrics(small, model, lambda: end, 30)
    torch.testing.assert_close(model.state_dict(), small, rtol=0, atol=0)


@pytest.mark.parametrize("quick", [True, False])
def test_a_copy_keeps_ties_and_shares_nothing(quick):
    model = nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 2, bias=False), nn.BatchNorm1d(2), nn.Conv1d(1, 1, 1))
    model[1].weight = model[0].weight
    model.append(model[0])
    model.notes = [1] if quick else [model[0]]
    make = make_module_copier(model)
    assert isinstance(make, functools.partial) != quick
    new = make()
    torch.testing.assert_close(new.state_dict(), model.state_dict(), rtol=0, atol=0)
    assert new[1].weight is new[0].weight
    assert new[4] is new[0]
    assert new.notes.pop() == (1 if quick else new[0])
    assert model.notes
    assert all(t.data_ptr() != model.state_dict()[name].data_ptr() for name, t in new.state_dict().items())


def test_seeds_are_the_keys_of_the_streams():
    parts = (3, "block", torch.tensor(-5))
    assert streams.integer_keys(parts, 3) == [int(streams.key(*parts, i)) % 2**64 for i in range(3)]

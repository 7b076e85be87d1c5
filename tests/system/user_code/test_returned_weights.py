"""Arrays that a function returns become the client's model if they are weights, and only then."""

import copy
import warnings

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs

pytestmark = pytest.mark.slow

X = torch.randn(2, 24, 6, generator=torch.Generator().manual_seed(0))
LOADERS = [DataLoader(TensorDataset(x, x[:, :3].argmax(1)), 8) for x in X]


def net():
    return nn.Sequential(nn.Linear(6, 16), nn.ReLU(), nn.Linear(16, 3))


def sgd(model, loader):
    """Train, and return each parameter before and after, and its gradient."""
    before = [p.detach().clone() for p in model.parameters()]
    optimizer = torch.optim.SGD(model.parameters(), 0.3)
    for x, y in loader:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()
    return [(begin, p.detach().clone(), p.grad) for begin, p in zip(before, model.parameters(), strict=True)]


def in_place(model, loader, send):
    return [send(*each) for each in sgd(model, loader)]


def by_name(model, loader, send):
    return dict(zip(model.state_dict(), in_place(model, loader, send), strict=True)), 0.5


def in_a_copy(model, loader, send):
    return in_place(copy.deepcopy(model), loader, send)


def in_a_new_network(model, loader, send):
    own = net()
    own.load_state_dict(model.state_dict())
    return in_place(own, loader, send)


class Client:
    def __init__(self, model, loader, send, way):
        self.model, self.loader, self.send, self.way = model, loader, send, way

    def fit(self, arrays, config):
        return [array.numpy() for array in self.way(self.model, self.loader, self.send)], 24, {}


def by_flower(model, loader, send):
    return rs.flower.fit(Client(model, loader, send, in_place), model)


def by_flower_in_its_network(model, loader, send):
    return rs.flower.fit(Client(model, loader, send, in_a_new_network), model)


def end_of(train):
    simulation = rs.Simulation(
        data=rs.data.Loaders(LOADERS),
        model=net,
        local=rs.Local(train=train),
        evaluation=rs.Evaluation(function=lambda model: 0.0),
        rounds=2,
    )
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        return simulation.run(None).x_P, " ".join(str(w.message) for w in caught)


def loading(send):
    """Return a function that writes its arrays into the model, and leaves nothing to decide."""

    def train(model, loader):
        model.load_state_dict(by_name(model, loader, send)[0])

    return train


def noise(like):
    return torch.randn(like.shape, generator=torch.Generator().manual_seed(like.numel()))


IN_THE_MODEL = [in_place, by_name, by_flower]
IN_ANOTHER_NETWORK = [in_a_copy, in_a_new_network, by_flower_in_its_network]
OTHERS = {
    "change": (lambda begin, end, grad: end - begin, False),
    "steps": (lambda begin, end, grad: begin - end, False),
    "change per step size": (lambda begin, end, grad: (begin - end) / 0.01, False),
    "gradients": (lambda begin, end, grad: grad, True),
    "control variates": (lambda begin, end, grad: (begin - end) / 0.9 - grad, True),
    "largest changes": (lambda begin, end, grad: (end - begin) * ((end - begin).abs() > 0.01), True),
    "zeros": (lambda begin, end, grad: 0 * end, True),
}
WEIGHTS = {
    "trained": lambda begin, end, grad: end,
    "averaged": lambda begin, end, grad: 0.7 * begin + 0.3 * end,
    "boosted": lambda begin, end, grad: begin + 10 * (end - begin),
    "noisy": lambda begin, end, grad: end + 0.5 * noise(end),
    "pruned": lambda begin, end, grad: end * (end.abs() > 0.3),
    "negated": lambda begin, end, grad: -end,
    "loud noise": lambda begin, end, grad: noise(end),
}


def in_two_ways(arrays):
    """Each kind of arrays comes from the model and from another network, and each way has several kinds."""
    return [
        (ways[i % len(ways)], what)
        for i, what in enumerate(arrays)
        for ways in (IN_THE_MODEL, IN_ANOTHER_NETWORK)
    ]


@pytest.mark.parametrize(("way", "what"), in_two_ways(OTHERS))
def test_the_trained_network_counts_in_place_of_other_arrays(way, what):
    send, warns = OTHERS[what]
    found, said = end_of(lambda model, loader: way(model, loader, send))
    assert torch.equal(found, end_of(loading(WEIGHTS["trained"]))[0])
    assert "They are not used" in said if warns else not said


@pytest.mark.parametrize(("way", "what"), in_two_ways(WEIGHTS))
def test_weights_count_whatever_was_done_to_them(way, what):
    found, said = end_of(lambda model, loader: way(model, loader, WEIGHTS[what]))
    assert torch.equal(found, end_of(loading(WEIGHTS[what]))[0])
    assert not said

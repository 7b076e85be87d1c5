"""FedProx under raysim equals a plain loop that has the proximal term in its loss, however the loop takes its steps."""

import copy

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.optim import SGD

import raysim as rs
from raysim._clients.regularisers import Shift

pytestmark = pytest.mark.filterwarnings("ignore:.*Evaluation")
MU = 0.7
BATCHES = [[(x, (x + c) % 3) for x in torch.arange(c, c + 12).view(3, 4)] for c in range(2)]


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.table = nn.Embedding(16, 3)
        self.layers = nn.Sequential(nn.LayerNorm(3), nn.Linear(3, 3), nn.LayerNorm(3))
        self.unused = nn.Linear(2, 2)

    def forward(self, x):
        return self.layers(self.table(x))


def epoch(model, loader, term, *optimizers):
    optimizers = optimizers or [SGD(model.parameters(), 0.1, momentum=0.5)]
    for x, y in loader:
        model.zero_grad()
        (F.cross_entropy(model(x), y) + term(model)).backward()
        for optimizer in optimizers:
            if isinstance(optimizer, torch.optim.SparseAdam) and not model.table.weight.grad.is_sparse:
                model.table.weight.grad = model.table.weight.grad.to_sparse(1)
            optimizer.step()


def sparse(model, loader, term):
    model.table.sparse = True
    epoch(model, loader, term)


def sparse_adam(model, loader, term):
    model.table.sparse = True
    adam = torch.optim.SparseAdam(model.table.parameters(), 0.05)
    epoch(model, loader, term, adam, SGD(model.layers.parameters(), 0.1))


def overlapping(model, loader, term):
    epoch(model, loader, term, SGD(model.parameters(), 0.1), SGD(model.layers.parameters(), 0.05))


def frozen_for_a_while(model, loader, term):
    for trains in (True, False, True):
        model.table.requires_grad_(trains)
        epoch(model, loader, term)


def closure(model, loader, term):
    def loss():
        model.zero_grad()
        value = sum(F.cross_entropy(model(x), y) for x, y in loader) + term(model)
        value.backward()
        return value.item()

    torch.optim.LBFGS(model.parameters(), 0.1, max_iter=3).step(loss)


def on_a_copy(model, loader, term):
    other = copy.deepcopy(model)
    epoch(other, loader, term)
    model.load_state_dict(other.state_dict())


def on_a_new_network(model, loader, term):
    other = Net()
    other.load_state_dict(model.state_dict())
    epoch(other, loader, term, SGD(list(other.parameters())[::-1], 0.1))
    return other.state_dict()


def beside_a_copy(model, loader, term):
    teacher = copy.deepcopy(model)
    epoch(teacher, loader, no_term)
    epoch(model, [(x, teacher(x).softmax(1).detach()) for x, _ in loader], term)


def either_way(model, loader, term):
    train = on_a_copy if loader[0][0][0] else beside_a_copy
    train(model, loader, term)


def one_client_rests(model, loader, term):
    if loader[0][0][0]:
        epoch(model, loader, term)


def no_term(model):
    return 0.0


def experiment(program, rule):
    def train(model, loader, client):
        client.state["calls"] = client.state.get("calls", 0) + 1
        assert client.state["calls"] == client.round + 1
        return program(model, loader, no_term)

    return rs.Simulation(
        data=rs.data.Loaders(BATCHES), model=Net, local=rs.Local(train=train), rule=rule, rounds=2
    )


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*left the model as it was")
@pytest.mark.parametrize(
    "program",
    [
        sparse,
        sparse_adam,
        overlapping,
        frozen_for_a_while,
        closure,
        on_a_copy,
        on_a_new_network,
        beside_a_copy,
        either_way,
        one_client_rests,
    ],
)
def test_as_with_the_term_in_the_loss(program):
    sim = experiment(program, rs.rules.FedProx(MU))
    server = sim.initial_model()

    def term(model):
        pairs = zip(model.parameters(), server.parameters(), strict=True)
        return MU / 2 * sum((p - centre.detach()).square().sum() for p, centre in pairs)

    for _ in range(sim.rounds):
        states = []
        for loader in BATCHES:
            model = copy.deepcopy(server)
            states.append(program(model, loader, term) or model.state_dict())
        server.load_state_dict({name: (states[0][name] + states[1][name]) / 2 for name in states[0]})
    torch.testing.assert_close(sim.run(None).model().state_dict(), server.state_dict(), rtol=0, atol=1e-5)


def test_a_copy_that_is_not_found_is_refused():
    def twice(model, loader, term):
        other = copy.deepcopy(model)
        epoch(other, loader, term)
        return on_a_new_network(other, loader, term)

    with pytest.raises(rs.ConfigError, match="a copy in which raysim finds them"):
        experiment(twice, rs.rules.FedProx(MU)).run(None)


def shifted(cohort, x_P):
    return cohort.train(x_P, pull=Shift.by(torch.ones(len(cohort), len(x_P))))


class Shifting(rs.parts.Rule):
    def round(self, clients, server):
        return server.at(clients.mean(shifted, server.x_P))


def test_a_shift_reaches_the_parameters_of_each_optimiser_once():
    def standing(model, loader, term):
        epoch(model, loader, term, *(SGD([p], 0.0) for p in model.parameters()))

    sim = experiment(standing, Shifting())
    expected = {name: value + sim.rounds for name, value in sim.initial_model().state_dict().items()}
    torch.testing.assert_close(sim.run(None).model().state_dict(), expected)

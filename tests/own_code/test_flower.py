"""A client with the methods of Flower's ``NumPyClient`` as the training function."""

import pytest
import torch

import raysim as rs
from tests.experiments import same
from tests.own_code.usual import experiment, net, sgd


class Client:
    """Has a network of its own, as Flower's clients do."""

    def __init__(self, loader, sends=slice(None)):
        self.net, self.loader, self.sends = net(), loader, sends

    def fit(self, parameters, config):
        self.net.load_state_dict(dict(zip(self.net.state_dict(), map(torch.tensor, parameters), strict=True)))
        loss = sgd(self.net, self.loader, config["lr"])
        arrays = [value.numpy() for value in self.net.state_dict().values()]
        return arrays[self.sends], len(self.loader.dataset), {"train_loss": loss}


def run(make):
    train = lambda model, loader: rs.flower.fit(make(loader), model, {"lr": 0.1})
    return experiment(rs.Local(train=train, batch_size=32)).run(None)


def test_fit_trains_as_the_function_in_it():
    assert same(run(Client), experiment(rs.Local(train=sgd, batch_size=32)).run(None))


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda loader: Client, "needs a NumPyClient object"),
        (lambda loader: Client(loader, slice(2)), "2 arrays"),
    ],
)
def test_other_clients_are_refused(make, words):
    with pytest.raises(rs.ConfigError, match=words):
        run(make)

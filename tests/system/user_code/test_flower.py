"""A client with the methods of Flower's ``NumPyClient`` as the training function."""

import re
import types

import pytest
import torch
import yaml

import raysim as rs
from raysim._core.common import other_libraries_names
from raysim._core.plugin import fields_of
from tests.support.experiments import digits, same
from tests.system.user_code.judged_experiments import judged, measure
from tests.system.user_code.usual import experiment, net, sgd


class Client:
    """Has a network of its own, as Flower's clients do."""

    def __init__(self, loader, sends=slice(None)):
        self.net, self.loader, self.sends = net(), loader, sends

    def fit(self, parameters, config):
        self.net.load_state_dict(dict(zip(self.net.state_dict(), map(torch.tensor, parameters), strict=True)))
        loss = sgd(self.net, self.loader, config["lr"])
        arrays = [value.numpy() for value in self.net.state_dict().values()]
        return arrays[self.sends], len(self.loader.dataset), {"train_loss": loss}

    def evaluate(self, parameters, config):
        self.net.load_state_dict(dict(zip(self.net.state_dict(), map(torch.tensor, parameters), strict=True)))
        loss, accuracy = measure(self.net, self.loader, config["device"])
        return loss, len(self.loader.dataset), {"accuracy": accuracy}


def test_evaluate_measures_as_the_function_in_it():
    test = lambda model, loader: rs.flower.evaluate(Client(loader), model, {"device": "cpu"})
    assert same(judged(test, test=0.2).run(None), judged(measure, test=0.2).run(None))


def test_a_loss_on_no_examples_is_left_out():
    client = types.SimpleNamespace(evaluate=lambda parameters, config: (0.0, 0, {}))
    assert rs.flower.evaluate(client, net()) == {}


def run(make):
    train = lambda model, loader: rs.flower.fit(make(loader), model, {"lr": 0.1})
    return experiment(rs.Local(train=train, batch_size=32)).run(None)


@pytest.mark.slow
def test_fit_trains_as_the_function_in_it():
    assert same(run(Client), experiment(rs.Local(train=sgd, batch_size=32)).run(None))


@pytest.mark.parametrize(
    ("weighting", "wrapped"), [("examples", True), ("examples", False), ("uniform", True)]
)
def test_the_number_that_fit_returns_is_the_weight(weighting, wrapped):
    def train(model, loader, client):
        fit = lambda arrays, config: ([array + 1 + client.id for array in arrays], client.id**2, {})
        if wrapped:
            return rs.flower.fit(types.SimpleNamespace(fit=fit), model)
        return fit([tensor.numpy() for tensor in model.state_dict().values()], {})

    sim = experiment(rs.Local(train=train), rule=rs.rules.Averaging(weighting=weighting), rounds=1)
    result = sim.run(None)
    expected = sum(k**3 for k in range(5)) / sum(k**2 for k in range(5)) if weighting == "examples" else 2.0
    torch.testing.assert_close(result.model()[1].bias, sim.initial_model()[1].bias + 1 + expected)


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


@pytest.mark.parametrize(
    ("rule", "words"),
    [
        ("FedMedian", r"write Robust\(aggregator=Median"),
        ("FedTrimmedAvg", r"TrimmedMean\(trim="),
        ("Krum", r"Robust\(aggregator=Krum"),
        ("{name: FedAdam, eta: 0.1}", "Did you mean 'lr'"),
        ("{name: FedYogi, lr: 0.1, tau: 0.1}", "Did you mean 'eps'"),
        ("{name: FedProx, proximal_mu: 0.1}", "Did you mean 'mu'"),
        ("{name: FedAvg, fraction_fit: 0.1}", "cohort=0.1"),
    ],
)
def test_flowers_names_get_the_right_suggestion_in_a_file_and_in_python(rule, words):
    with pytest.raises(rs.ConfigError, match=words):
        rs.Simulation.from_yaml(digits().to_yaml(), [f"rule={rule}"])
    fields = yaml.safe_load(rule if ":" in rule else f"name: {rule}")
    with pytest.raises((AttributeError, TypeError, rs.ConfigError), match=words):
        getattr(rs.rules, fields.pop("name"))(**fields)


@pytest.mark.parametrize("text", other_libraries_names.STRATEGIES.values())
def test_what_is_suggested_exists(text):
    for name, fields in re.findall(r"(\w+)\(([\w=., ]*)", text):
        (part,) = (
            getattr(kind, name) for kind in (rs.rules, rs.aggregators, rs.privacy) if name in kind.__all__
        )
        assert set(re.findall(r"(\w+)=", fields)) <= {field.name for field in fields_of(part)}

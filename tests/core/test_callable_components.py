"""Functions and classes as parts: which parameters become fields, and their types."""

import copy
import pickle

import pytest
from torch import nn

import raysim as rs
from raysim._core.callable_components import component_class_for
from raysim._core.plugin import field_types
from raysim.data.user_data import OwnData
from raysim.models.custom import OwnNetwork
from tests.coordinator.run_folder.runs import refused
from tests.support.experiments import digits


def net(width: int = 3, scale: float = 1, depth=2, act=nn.ReLU, sizes=[1, 2], pair=(1, 2), **more):  # noqa: B006
    """Return a module whose layers are named after the arguments."""
    given = {
        "width": width,
        "scale": scale,
        "depth": depth,
        "act": act.__name__,
        "sizes": sizes,
        "pair": pair,
    }
    return nn.ModuleDict(
        {f"{name}={str(value).replace('.', '_')}": nn.Identity() for name, value in (given | more).items()}
    )


def layers(**fields):
    return list(component_class_for(net, OwnNetwork, fields)(**fields).build(None))


def test_parameters_are_fields():
    assert list(field_types(component_class_for(net, OwnNetwork))) == [
        "width",
        "scale",
        "depth",
        "sizes",
        "pair",
    ]
    assert layers() == ["width=3", "scale=1_0", "depth=2", "act=ReLU", "sizes=[1, 2]", "pair=(1, 2)"]
    assert layers(width=4, bias=False)[-1] == "bias=False"  # any other keyword, as it takes them
    assert layers(act=nn.Tanh)[3] == "act=Tanh"
    assert layers(sizes=[3, [4]])[4] == "sizes=[3, [4]]"
    with refused(r"net\.width .*'wide'"):
        layers(width="wide")


def test_they_compare_copy_and_pickle_like_other_parts():
    model = component_class_for(net, OwnNetwork, ["bias"])(width=4, bias=False)
    for other in (copy.deepcopy(model), pickle.loads(pickle.dumps(model))):
        assert other == model
        assert type(other) is type(model)
    assert repr(model) == "net(width=4, scale=1.0, depth=2, sizes=(1, 2), pair=(1, 2), bias=False)"


def test_some_parameters_cannot_be_fields():
    with refused("'load'"):
        component_class_for(lambda load: None, OwnData)
    with refused("'x'"):
        component_class_for(lambda x, /: None, OwnData)
    for name in ("check", "thing", "a-b", "lambda", 3):
        with refused(f"net .*{name!r}"):
            component_class_for(net, OwnNetwork, [name])
    assert not field_types(component_class_for(lambda name="adult", *, build=1: None, OwnNetwork))


@pytest.mark.parametrize("form", [tuple, dict, "pairs", "function"])
def test_arrays_are_accepted_as_data(form):
    whole = digits().load()[0]
    names = ("x_train", "y_train", "x_test", "y_test")
    arrays = tuple(getattr(whole, name) for name in names)
    given = {
        tuple: arrays,
        dict: dict(zip(names, arrays, strict=True)),
        "pairs": (arrays[:2], arrays[2:]),
        "function": lambda: arrays,
    }[form]
    sim = digits(data=given, partition=rs.partitions.IID(clients=10), cohort=4)
    assert (sim.load()[0].x_test == whole.x_test).all()


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (lambda: 3, "x_train, y_train, x_test, y_test.*got 3"),
        (([[1.0]], [0]), "x_train, y_train, x_test, y_test.*got 2 parts"),
        ({"x_train": [[1.0]], "y_train": [0]}, "x_test and y_test"),
    ],
)
def test_other_values_are_refused_as_data(data, words):
    with refused(words):
        digits(data=data).load()


def test_values_that_are_not_parts_are_refused():
    assert digits(rule=rs.rules.Averaging).rule == rs.rules.Averaging()
    with refused("in_features.*out_features.*lambda: Linear"):
        digits(model=nn.Linear)
    with refused("rule .*'FedAvg'"):
        digits(rule="FedAvg")
    with refused(r"rule .*FedAvg\(\)"):
        digits(rule=rs.rules.FedAvg)
    with refused("rule .*class .*Gossip"):
        digits(rule=rs.rules.Gossip)

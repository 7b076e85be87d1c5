"""A refusal advises noise at the clients exactly where that works."""

import warnings

import pytest

import raysim as rs
from raysim._exchange.rule import Rule
from raysim._experiment.config.reading import build
from raysim._experiment.config.registry import classes
from raysim.privacy import AdaptiveClip, Clip, GaussianMechanism
from tests.privacy.unrelated_data import REFUSED_RULES
from tests.support.experiments import arrays, needs_of

RULES = {name: build(cls, cls.example_fields[0], "rule") for name, cls in classes(Rule).items()}
DATA = arrays()


def refusal(rule, mechanism, runs=True):
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # of fields that some rules do not read
            simulation = rs.Simulation(
                data=DATA,
                partition=rs.partitions.IID(8),
                model=rs.models.MLP(hidden=(4,)),
                rule=rule,
                local=rs.Local(rs.optimizers.SGD(0.1), steps=1),
                uplink=[mechanism],
                execution=rs.Execution(form="loop"),
                rounds=1,
                **needs_of(rule),
            )
            if runs:
                simulation.run(None)
    except rs.ConfigError as error:
        return str(error)
    return ""


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [name for at, names in REFUSED_RULES.items() if "server" in at for name in names.split()]
)
def test_advice_to_let_clients_add_the_noise_works(name):
    rule = RULES[name]
    said = refusal(rule, GaussianMechanism(1.0))
    assert said
    assert ("at='client'" in said) == (not refusal(rule, GaussianMechanism(1.0, Clip(1.0), at="client")))
    if "at='client'" in said:  # AdaptiveClip cannot stay
        adaptive = GaussianMechanism(1.0, AdaptiveClip(1.0, noise=1.0))
        assert " Clip" in refusal(rule, adaptive, False).replace("=", " ")
    if "DPSign as vote" in said:
        assert hasattr(rule, "vote")

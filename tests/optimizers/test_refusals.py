"""Invalid fields of optimisers and schedules, and invalid uses."""

import math

import pytest

import raysim as rs
from tests.support.experiments import digits

o = rs.optimizers


@pytest.mark.parametrize(
    ("cls", "fields", "words"),
    [
        (o.SGD, {"lr": -0.1}, r"lr must be greater than 0.*got -0\.1"),
        (o.SGD, {"lr": 0}, "lr must be greater than 0"),
        (o.SGD, {"lr": "0.1"}, "lr must be number or Schedule"),
        (o.SGD, {"lr": 0.1, "momentum": 1.0}, "momentum must be less than 1"),
        (o.SGD, {"lr": 0.1, "nesterov": True}, r"nesterov needs momentum.*Write momentum=0\.9"),
        (o.SGD, {"lr": 0.1, "weight_decay": -1}, "weight_decay must be greater than or equal to 0"),
        (o.Adam, {"lr": 0.1, "beta2": 1.0}, "beta2 must be less than 1"),
        (o.Adam, {"lr": 0.1, "eps": 0}, "eps must be greater than 0"),
        (o.AdamW, {"lr": math.nan}, "lr must be"),
        (o.Adagrad, {"lr": 0.1, "initial": -1}, "initial must be greater than or equal to 0"),
        (o.Yogi, {"lr": 0.1, "beta1": -0.1}, "beta1 must be greater than or equal to 0"),
        (o.MaSS, {"lr": 0.1, "momentum": 1.0, "secondary": 0.4}, "momentum must be less than 1"),
        (o.MaSS, {"lr": 1, "momentum": 0, "secondary": -0.1}, "secondary must be greater than or equal to 0"),
        (o.MaSS, {"lr": 0.1, "alpha": 0.0, "kappa": 2.0}, "alpha must be greater than 0"),
        (o.MaSS, {"lr": 0.1, "alpha": 1.1, "kappa": 2.0}, "alpha must be less than or equal to 1"),
        (o.MaSS, {"lr": 0.1, "alpha": 0.1, "kappa": 0.5}, "kappa must be greater than or equal to 1"),
        (o.MaSS, {"lr": 0.1, "alpha": 0.1, "kappa": 2.0, "weight_decay": -1}, "weight_decay must be"),
        (o.Armijo, {"lr": 0}, "lr must be greater than 0"),
        (o.Armijo, {"lr": 1.0, "sigma": 0.0}, "sigma must be greater than 0"),
        (o.Armijo, {"lr": 1.0, "backtrack": 1.0}, "backtrack must be less than 1"),
        (o.Armijo, {"lr": 1.0, "growth": 0.9}, "growth must be greater than or equal to 1"),
        (o.Armijo, {"lr": 1.0, "scale": 1.5}, "scale must be less than or equal to 1"),
        (o.Armijo, {"lr": 1.0, "tries": 0}, "tries must be greater than or equal to 1"),
        (o.Armijo, {"lr": 1.0, "max_step": 0.0}, "max_step must be"),
        (o.PolyakStep, {"lr": 0.0}, "lr must be greater than 0"),
        (o.PolyakStep, {"lr": 1.0, "c": 0.0}, "c must be greater than 0"),
        (o.PolyakStep, {"lr": 1.0, "growth": 0.5}, "growth must be greater than or equal to 1"),
        (o.PolyakStep, {"lr": 1.0, "minimum": math.inf}, "minimum must be"),
        (o.Constant, {"lr": -1.0}, "lr must be greater than 0"),
        (o.Step, {"lr": 1.0, "every": 0}, "every must be greater than or equal to 1"),
        (o.Step, {"lr": 1.0, "every": 2, "factor": 0.0}, "factor must be greater than 0"),
        (o.Cosine, {"lr": 0.1, "rounds": 10, "final": 0.2}, "final must be at most lr.*Exchange"),
        (o.InverseSqrt, {"lr": math.inf}, "lr must be"),
        (o.WarmUp, {"rounds": 2, "then": -0.1}, "then must be greater than 0"),
        (o.WarmUp, {"rounds": 2, "then": "linear"}, "then must be number or Schedule"),
    ],
)
def test_wrong_fields_are_refused(cls, fields, words):
    with pytest.raises(rs.ConfigError, match=rf"{cls.__name__}\.{words}"):
        cls(**fields)


@pytest.mark.parametrize("optimizer", [o.Armijo(lr=1.0), o.PolyakStep(lr=1.0)])
def test_server_optimisers_that_need_the_loss_are_refused(optimizer):
    words = rf"{type(optimizer).__name__}, which needs the loss.*Use it as Local\.optimizer"
    with pytest.raises(rs.ConfigError, match=words):
        digits(rule=rs.rules.Averaging(server=optimizer))

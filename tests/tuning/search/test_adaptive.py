"""The adaptive search on made-up objectives whose optimum is known, and the ranges with which it begins."""

import itertools
import json
import math
from dataclasses import dataclass, field
from typing import ClassVar

import numpy as np
import pytest
import torch
from scipy.stats import qmc

import raysim as rs
from raysim._experiment import config
from raysim.parts import Optimizer, Rule
from tests.tuning.parts import LR, defined, refused, tiny, training
from tuning.search import spaces
from tuning.search.bayesian_optimisation import AdaptiveSearch
from tuning.search.default_ranges import SCALES
from tuning.search.space_to_axis import DECADE, Axis
from tuning.search.spaces import Listed, Range

OPTIMA = 10 ** np.random.default_rng(0).uniform(-1, 0, 20)
RESOLUTION = max(b / a for a, b in itertools.pairwise(DECADE))


def loss(lr, optimum):
    """As training's: a slow fall, a steep rise, a plateau without order where the network is dead, and divergence."""
    x = math.log10(lr / optimum)
    return math.inf if x > 1.5 else min(2.3 + 0.02 * math.sin(99 * x), 0.3 + (0.5 if x < 0 else 4) * x**2)


def searched(objective, start, trials, over=None, admits=None, neutral=None):
    """All that were tried, and the best."""
    over = over or {path: Range(value / 10, value * 10, log=True) for path, value in start.items()}
    search = AdaptiveSearch(over, start, 0, admits or (lambda point: point.get("lr", 1) > 0), neutral)
    points = search.first_stage()[:trials]
    while True:
        scores = list(map(objective, points))
        new = search.next_stage(points, scores, is_stuck=min(scores) > 2.07)[: trials - len(points)]
        if not new:
            return points, min(points, key=objective)
        points += new


@pytest.mark.slow
@pytest.mark.parametrize("start", [0.003, 0.03, 0.3, 3.0, 30.0])
def test_one_field_is_found_from_far_away(start):
    for optimum in OPTIMA[:8]:
        points, best = searched(lambda point, o=optimum: loss(point["lr"], o), {"lr": start}, 16)
        assert len(points) == len({point["lr"] for point in points}) == 16
        assert (
            1 / RESOLUTION**2 <= best["lr"] / optimum <= RESOLUTION
        )  # the fall is so slow that less costs little
        assert loss(best["lr"], optimum) < 0.32


def test_more_trials_add_to_the_earlier_ones_and_refine():
    objective = lambda point: loss(point["lr"], 0.35) + 0.1 * math.log10(point["server_lr"] / 7) ** 2
    start = {"lr": 0.1, "server_lr": 1.0}
    (few, _), (many, best) = searched(objective, start, 11), searched(objective, start, 64)
    assert many[:11] == few
    assert best["lr"] == pytest.approx(0.35, rel=0.1)
    assert best["server_lr"] == pytest.approx(7, rel=0.2)


@pytest.mark.slow
def test_a_field_that_only_does_harm_is_switched_off():
    """Or almost: the model cannot tell 0 from a value that costs a hundredth of the loss."""
    objectives = [lambda point, o=o: loss(point["lr"], o) + 0.1 * point["mu"] for o in OPTIMA]
    found = [searched(objective, {"lr": 0.1, "mu": 0.1}, 28, neutral={"mu": 0.0}) for objective in objectives]
    assert all(sum(point["mu"] == 0 for point in points) >= 3 for points, _ in found)
    assert sum(best["mu"] == 0 for _, best in found) >= 10
    assert max(best["mu"] for _, best in found) <= 0.03


@pytest.mark.slow
def test_limits_of_fields_and_lists_are_kept():
    over = {
        "share": Range(0.2, 0.6),
        "kind": Listed(("a", "b", None)),
        "steps": Range(2, 8, log=True, whole=True),
    }
    objective = lambda point: -point["share"] + (point["kind"] != "b") + 1 / point["steps"]
    admits = lambda point: 0 <= point["share"] <= 1 and point["steps"] <= 20
    points, best = searched(objective, {}, 60, over, admits)
    assert all(map(admits, points))
    assert {point["kind"] for point in points} == {"a", "b", None}
    assert all(type(point["steps"]) is int for point in points)
    assert (best["kind"], best["share"] > 0.9, best["steps"] > 8) == ("b", True, True)


def test_a_small_space_ends_when_all_is_tried():
    over = {"a": Listed((1, 1.0, True)), "b": Listed((0.1, 0.2, 0.3, 0.4))}
    points, _ = searched(lambda point: point["b"], {}, 99, over)
    assert len(set(map(json.dumps, points))) == len(points) == 12


@pytest.mark.parametrize(
    "space", [Range(1e-3, 1.0, log=True), Range(0.5, 0.99, complement=True), Range(0.0, 3.0)]
)
def test_positions_and_values_agree(space):
    axis = Axis(space)
    values = [axis.value(position) for position in range(-3, 25)]
    assert values == sorted(set(values))
    assert [axis.position(value) for value in values] == pytest.approx(range(-3, 25), abs=1e-4)


def test_quasi_random_draws_are_more_even_and_more_of_them_add():
    over = {"a": Range(0.0, 1.0), "b": Range(0.0, 1.0)}
    unevenness = lambda evenly, seed: qmc.discrepancy(
        np.array([[*point.values()] for point in spaces.points(over, 16, seed, evenly)]), method="WD"
    )
    assert np.mean([unevenness(True, s) for s in range(9)]) < 0.4 * np.mean(
        [unevenness(False, s) for s in range(9)]
    )
    assert spaces.points(over, 20, 1, True)[:7] == spaces.points(over, 7, 1, True)
    assert (
        defined({LR: {"log_uniform": [0.01, 1]}}, search="quasi").initial_points
        != defined({LR: {"log_uniform": [0.01, 1]}}).initial_points
    )


# ---- what parts declare ----------------------------------------------------------------------------------------------


def ranges(experiment, over=None):
    return {
        path: space.as_mapping()
        for path, space in defined(over, experiment, search="adaptive").spaces.items()
    }


@pytest.mark.parametrize("kind", [Rule, Optimizer])
def test_declarations_name_fields_and_scales(kind):
    for name, cls in config.classes(kind).items():
        assert (
            cls.tuned_fields.keys()
            <= config.defaults(config.examples(cls)[0]).keys() | vars(config.examples(cls)[0]).keys()
        ), name
        assert cls.neutral_values.keys() <= {"lr", *cls.tuned_fields}, name
        assert set(cls.tuned_fields.values()) <= set(SCALES), name


def test_ranges_lie_around_the_experiments_values():
    assert ranges(tiny(rule=rs.rules.FedAvgM())) == {
        LR: {"log_uniform": [0.01, 1.0]},
        "rule.server.lr": {"log_uniform": [0.1, 10.0]},
        "rule.server.momentum": {"log_complement": [0.7, 0.97]},
    }
    assert ranges(tiny(rule=rs.rules.FedProx(mu=0.0))).keys() == {LR}  # what is off stays off
    assert ranges(tiny(rule=rs.rules.Leader(pull=0.3)))["rule.pull"] == {
        "log_uniform": [0.03, 0.8]
    }  # below 1
    assert ranges(tiny(), ["local.batch_size"]) == {"local.batch_size": {"log_uniform": [2, 30]}}


def test_schedules_and_own_code_have_a_learning_rate():
    schedule = rs.optimizers.WarmUp(2, rs.optimizers.Cosine(0.2, rounds=5))
    assert ranges(training(rs.optimizers.SGD(schedule))) == {f"{LR}.then.lr": {"log_uniform": [0.02, 2.0]}}
    assert ranges(training(rs.optimizers.SGD(schedule)), [LR]).keys() == {f"{LR}.then.lr"}
    assert ranges(training(torch.optim.Adam)) == {LR: {"log_uniform": [1e-4, 0.01]}}
    assert (
        "log_complement"
        in ranges(training(torch.optim.Adam), ["local.optimizer.betas.1"])["local.optimizer.betas.1"]
    )

    def train(model, loader, learning_rate=1): ...

    assert ranges(tiny(local=rs.Local(train=train))) == {
        "local.train.learning_rate": {"log_uniform": [0.1, 10.0]}
    }
    with refused("only your own code knows the learning rate"):
        ranges(tiny(local=rs.Local(train=lambda model, loader: None)))


def test_users_parts_declare_too():
    @dataclass(frozen=True)
    class Mine(rs.rules.Averaging):
        tuned_fields: ClassVar = {"share": "linear", "power": {"choice": [1, 2]}}
        share: float = 0.4
        power: int = 1

    assert ranges(tiny(rule=Mine())) == {
        LR: {"log_uniform": [0.01, 1.0]},
        "rule.share": {"uniform": [0.0, 0.8]},
        "rule.power": {"choice": [1, 2]},
    }
    for wrong, said in (({"shore": "log"}, "'shore', which is no field"), ({"share": "wide"}, "Known: log")):
        Mine.tuned_fields = wrong
        with refused(said):
            ranges(tiny(rule=Mine()))


def test_a_declaration_that_became_a_field_is_refused():
    @dataclass(frozen=True)
    class Annotated(rs.rules.Averaging):
        tuned_fields: dict = field(default_factory=lambda: {"share": "linear"})
        share: float = 0.4

    @dataclass(frozen=True)
    class Cured(rs.rules.Averaging):
        tuned_fields = {"share": "linear"}  # noqa: RUF012
        share: float = 0.4

    with refused("Remove its type annotation"):
        ranges(tiny(rule=Annotated()))
    assert "rule.share" in ranges(tiny(rule=Cured()))


def neutral(experiment, over=None):
    return defined(over, experiment, search="adaptive").sampler.neutral


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule",
    [rs.rules.FedAvgM(), rs.rules.FedProx(mu=0.1), rs.rules.DiLoCo(), rs.rules.SlowMo(), rs.rules.FedGA(0.1)],
)
def test_with_its_neutral_values_a_rule_is_fedavg(rule):
    # DiLoCo's workers would go on in their data, and so see other batches than FedAvg's.
    special = tiny(rule=rule).replaced(neutral(tiny(rule=rule)) | {"local.shuffle": True})
    loss = lambda experiment: experiment.run(None).metrics["loss"].iloc[-1]
    assert loss(special) == pytest.approx(
        loss(tiny()), rel=1e-3
    )  # uniform weights, of clients of almost one size
    assert loss(tiny(rule=rule)) != pytest.approx(loss(special), rel=1e-4)


def test_a_momentum_that_is_a_plain_float_never_gets_negative():
    @dataclass(frozen=True)
    class Mine(rs.rules.Averaging):
        tuned_fields: ClassVar = {"beta": "complement"}
        beta: float = 0.5

    low, high = ranges(tiny(rule=Mine()))["rule.beta"]["log_complement"]
    assert 0 <= low < 0.5 < high < 1
    points, _ = searched(lambda point: 2 + point["beta"], {}, 30, {"beta": Range(low, high, complement=True)})
    assert min(point["beta"] for point in points) == 0


def test_neutral_values_on_every_scale():
    @dataclass(frozen=True)
    class Mine(rs.rules.Averaging):
        tuned_fields: ClassVar = {"scale": "log", "share": "linear", "decay": "complement", "steps": "log"}
        neutral_values: ClassVar = {"scale": 1.0, "steps": 1, "width": None}
        scale: float = 3.0
        share: float = 0.4
        decay: float = 0.9
        steps: int = 5
        width: float = 2.0

    special = {"rule.scale": 1.0, "rule.share": 0.0, "rule.decay": 0.0, "rule.steps": 1}
    assert neutral(tiny(rule=Mine())) == special
    assert (
        defined(None, tiny(rule=Mine()), search="adaptive", trials=2).initial_points[1] == {LR: 0.1} | special
    )
    assert neutral(
        tiny(rule=Mine()), {"rule.width": "auto", "rule.share": [0.5, 0], "rule.scale": [2, 3]}
    ) == {"rule.share": 0}
    assert neutral(training(rs.optimizers.SGD(0.1, 0.9, nesterov=True))) == {"local.optimizer.momentum": 1e-6}
    assert neutral(tiny(rule=rs.rules.FedAdam(lr=0.01))) == {}
    Mine.neutral_values = {"shore": 0}
    with refused("neutral_values names 'shore', which is no field"):
        neutral(tiny(rule=Mine()))


def test_a_field_without_a_number_needs_a_space():
    with refused("weight_decay is 0.0, so there is no range around it"):
        ranges(tiny(), ["local.optimizer.weight_decay"])

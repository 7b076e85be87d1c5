"""Every column of raysim's tables has a description, and every description a column."""

import dataclasses
import re
import warnings

import pytest
import torch

import raysim as rs
from raysim._experiment import config
from raysim._report import column_definitions, column_formatting, progress
from raysim._tools import describe
from raysim.parts import Attack, Compressor, Metric, Objective, Optimizer, Privacy, Probe, Rule
from raysim.tuning import Regimes, sweep
from tests.support.experiments import needs_of
from tests.support.invariants import local_for

DIGITS = rs.data.Digits().load()
X, Y = torch.as_tensor(DIGITS.x_train[:120]), torch.as_tensor(DIGITS.y_train[:120])
LOCAL = rs.Local(rs.optimizers.SGD(0.1), steps=2, batch_size=8)


def writers():
    """A few digits, of six clients with names."""
    few = rs.data.Arrays(X, Y, X[:40], Y[:40], groups=torch.arange(120) % 6).load()
    return dataclasses.replace(few, owners=tuple("abcdef"))


def text():
    """A few sequences of tokens."""
    tokens = torch.arange(120 * 5).reshape(120, 5) % 7
    return rs.data.Arrays(tokens[:, :-1], tokens[:, 1:], tokens[:9, :-1], tokens[:9, 1:]).load()


BASE = rs.Simulation(
    data=writers,
    partition=rs.partitions.ByGroup(),
    model=rs.models.Linear(),
    local=LOCAL,
    rounds=2,
)
TEXT = {"data": text, "partition": rs.partitions.IID(2), "model": rs.models.CharGRU(hidden=4)}
FAILING = rs.Devices(speed=rs.devices.Chosen((0,), 0.01, 1.0), dropout=0.3)


@dataclasses.dataclass(frozen=True)
class Overflow(Objective):
    """Makes the training of the first client diverge."""

    def inputs(self, gradient, x_CB, key_C):
        return torch.cat([x_CB[:1] * torch.nan, x_CB[1:]])


def validation_loss(cohort, x_P):
    return cohort.loss(x_P, validation=True)[:, None]


class Validating(Rule):
    def round(self, clients, server):
        clients.rows(validation_loss, server.x_P, width=1)
        return server


def every(kind):
    return [part for cls in config.classes(kind).values() for part in config.examples(cls)]


def experiments():
    """Every built-in part of the kinds that can report something, and the settings that add columns."""
    for rule in every(Rule):
        model = rs.models.MLP(hidden=(4,)) if rule.keeps_head else BASE.model
        yield {"rule": rule, "local": local_for(rule), "model": model, **needs_of(rule)}
    for optimizer in every(Optimizer):
        yield {"local": rs.Local(optimizer, steps=2, batch_size=8), "model": rs.models.MLP(hidden=(4,))}
    for transform in (*every(Attack), *every(Privacy), *every(Compressor)):
        yield {"uplink": (transform,)}
    yield {"uplink": (rs.privacy.GaussianMechanism(epsilon=5.0),)}
    yield {"local": dataclasses.replace(LOCAL, privacy=rs.privacy.DPSGD(clip=1.0, epsilon=5.0))}
    yield TEXT | {"probes": tuple(every(Probe))}
    overflowing = dataclasses.replace(LOCAL, objective=Overflow())
    yield {"rule": rs.rules.Robust(rs.aggregators.Median()), "local": overflowing}

    timed = {"record": "clients", "rounds": 6}
    yield timed | {"devices": FAILING, "waiting": rs.devices.Deadline(10.0, at_least=6)}
    yield timed | {"devices": dataclasses.replace(FAILING, collectives=True)}
    yield timed | {"devices": FAILING, "rule": rs.rules.FedBuff(buffer=2)}
    yield timed | {"devices": rs.Devices(bandwidths=[1e6]), "rule": rs.rules.Gossip(rs.topologies.Ring())}

    yield {"rule": Validating(), "evaluation": rs.Evaluation(validation=0.2)}
    yield {"evaluation": rs.Evaluation(test_sets=[rs.TestSet("low", labels=(0, 1))])}
    yield {"local": rs.Local(train=lambda model, loader: None)}
    metrics = [cls() for cls in config.classes(Metric).values() if cls is not rs.metrics.OwnMetric]
    of_numbers = tuple(m for m in metrics if isinstance(m, (rs.metrics.R2, rs.metrics.MeanAbsoluteError)))
    held = {"test": 0.2, "validation": 0.2, "unseen": 0.2}
    yield {"evaluation": rs.Evaluation(**held, metrics=tuple(m for m in metrics if m not in of_numbers))}
    yield {
        "evaluation": rs.Evaluation(**held, models=("server", "own", "tuned")),
        "rule": rs.rules.Ditto(0.1),
    }
    yield {"model": rs.models.Widths(rs.models.MLP()), "evaluation": rs.Evaluation(test=0.2)}
    numbers = {"data": rs.data.Quadratic(clients=4), "model": rs.models.Linear(bias=False)}
    yield numbers | {"evaluation": rs.Evaluation(metrics=of_numbers)}


def tables():
    """(name in the descriptions, table) of runs, a study, a sweep and a probe of regimes."""
    for changes in experiments():
        result = BASE.replaced(**changes).run(folder=None)
        yield from (("result.metrics", result.metrics), ("result.clients", result.clients))
        if "record" in changes:
            yield "result.cohort()", result.cohort()
    timed = BASE.replaced(devices=rs.Devices(), stop=(rs.Stop(patience=5),))
    yield "study.table()", result.table()
    yield "study.table()", rs.Study("study", {"one": timed}, 2, target={"accuracy": 0.2}).run(None).table()
    over = {"local.optimizer.lr": [0.1, 0.2]}
    tuned = rs.Study("study", {"one": BASE}, tune={"over": over, "search": "random"}).run(None)
    yield "study.table()", tuned.table()
    yield from (("sweep.table()", table) for table in (tuned.tuning.table(), tuned.tuning.winners()))
    for at in ({"accuracy": 0.2}, "best"):
        swept = sweep(timed, over, folder=None, metric="bits_up", at=at, how="population")
        yield from ((f"sweep.{name}()", getattr(swept, name)()) for name in ("table", "trials", "curves"))
    one = timed.replaced(data=text, partition=rs.partitions.IID(1), model=TEXT["model"], stop=(), name="one")
    block = "{values: [4, 8], target: 1.9, max_rounds: 20, seeds: 1, noise: false, steps: {log_grid: [0.5, 2, 2]}}"
    yield "regimes.table()", Regimes.from_yaml(f"{one.to_yaml()}\nregimes: {block}").run().table()
    at_budget = {"values": [4, 8], "budget": {"rounds": 2}, "trials": 4, "seeds": 1}
    private = BASE.replaced(
        {"local.privacy": rs.privacy.DPSGD(1.0, 1.0), "uplink": [rs.privacy.GaussianMechanism(0.1)]}
    )
    yield "regimes.table()", rs.tuning.regimes(private, along="batch_size", **at_budget).table()
    tuned = rs.Study("study", {"one": private}, 1, tune={"over": over, "search": "random"}).run(None)
    yield "study.table()", tuned.table()
    swept = tuned.tuning.variants["one"]
    yield from ((f"sweep.{name}()", getattr(swept, name)()) for name in ("table", "trials", "curves"))


@pytest.fixture(scope="module")
def seen():
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of skipped rounds, lost clients and metrics of few examples
        return {(table, str(name)) for table, numbers in tables() for name in numbers.columns}


def descriptions(table, name):
    return [
        column
        for group, column in column_definitions.column_descriptions(name, ("low",))
        if group.table == table
    ]


@pytest.mark.slow
def test_every_column_has_one_description_and_every_description_a_column(seen):
    unexplained = sorted(pair for pair in seen if len(descriptions(*pair)) != 1)
    assert unexplained == [], "Describe each of these once in raysim/_report/column_definitions.py."
    used = {(table, column.name) for table, name in seen for column in descriptions(table, name)}
    assert {
        (group.table, column.name) for group in column_definitions.GROUPS for column in group.columns
    } - used == set()


def test_columns_without_a_condition_are_in_every_run():
    always = {name for name, column in column_definitions.METRICS.items() if not column.when}
    assert set(BASE.run(folder=None).metrics.columns) == always | {"accuracy", "train_loss"}


def test_conditions_name_parts_and_fields_that_exist():
    for column in (column for group in column_definitions.GROUPS for column in group.columns):
        for part, field in re.findall(r"``([A-Z][a-z]\w+)(?:[.(](\w+))?", column.when + column.meaning):
            assert not field or field in {card.name for card in describe.fields(describe.find(part))}
            assert describe.find(part).__name__ == part


def test_directions_are_those_of_the_metrics():
    for metric in (cls() for cls in config.classes(Metric).values() if cls is not rs.metrics.OwnMetric):
        assert (
            column_formatting.direction(metric.column)
            == column_formatting.direction(f"own_{metric.column}_worst")
            == metric.better
        )


def test_a_run_begins_with_a_line_that_reads_well_for_single_things():
    line = progress._format_ready_event(rs.events.Ready(1, 1, 650, "own", 1, 1200, device="on the CPU"))
    assert line == (
        "1 client, 1,200 training examples, 650 parameters; trained by your own code on the CPU, one client at a time"
    )

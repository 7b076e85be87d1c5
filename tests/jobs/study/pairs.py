"""Crosses the options of studies and regimes with the features of runs, and judges each pair by single runs.

A feature returns the fields of an experiment as a careful person would write them for so many rounds. The judges use
only what a user calls.
"""

import functools
import math
import warnings
from dataclasses import dataclass, field

import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from raysim.optimizers import SGD, Cosine, Layers, StableDecay, Step, WarmUp

STEPS, LR = 2, 0.2
LIMIT = 16  # the rounds that an experiment is written for
SPENT = 7  # the rounds of the cheaper variant within a budget
FEW = {"trials": 3, "recheck": 0}


@functools.cache
def arrays(is_text, is_shuffled):
    rng = np.random.default_rng(0)
    if is_text:
        tokens = (rng.integers(0, 9, (260, 1)) + np.arange(5)) % 9
        x, y = tokens[:, :-1], tokens[:, 1:]
    else:
        x = rng.standard_normal((260, 6)).astype(np.float32)
        y = (x[:, :3] + 0.5 * rng.standard_normal((260, 3))).argmax(1)
    return rs.data.Arrays(x[:200], y[:200], x[200:], rng.permutation(y[200:]) if is_shuffled else y[200:])


def local(optimizer, **fields):
    return {"local": rs.Local(optimizer, **{"steps": STEPS, "batch_size": 8} | fields)}


def train(model, loader, client, lr=LR, total_rounds=1):
    """The user's own loop, with a learning rate that falls over the run."""
    optimizer = torch.optim.SGD(model.parameters(), lr * max(0.0, 1 - client.round / (total_rounds + 1)))
    for _, (x, y) in zip(range(STEPS), loader, strict=False):
        optimizer.zero_grad()
        loss = torch.nn.functional.cross_entropy(model(x), y)
        loss.backward()
        optimizer.step()
    return loss.item()


@torch.no_grad()
def score(model, loader):
    outputs, labels = map(torch.cat, zip(*((model(x), y) for x, y in loader), strict=True))
    hits = (outputs.argmax(1) == labels).double().mean().item()
    return {"loss": torch.nn.functional.cross_entropy(outputs, labels).item(), "accuracy": hits}


@dataclass(frozen=True)
class Linear(rs.parts.Schedule):
    """The user's own schedule."""

    lr: float
    rounds: int

    def value(self, round):
        return self.lr * max(0.0, 1 - round / self.rounds)


def torch_sgd(scheduler, **fields):
    scheduler = functools.partial(getattr(torch.optim.lr_scheduler, scheduler), **fields)
    return local(functools.partial(torch.optim.SGD, lr=LR), scheduler=scheduler, keep_state=True)


def warm_up(rounds):
    warm = min(2, max(1, rounds // 2))
    return WarmUp(rounds=warm, then=Cosine(LR, max(1, rounds - warm)))


def mechanism(**fields):
    return [rs.privacy.GaussianMechanism(clip=rs.privacy.Clip(1.0), at="client", **fields)]


FEATURES = {
    "plain": lambda n: {},
    "cosine": lambda n: local(SGD(Cosine(LR, n))),
    "decay by step": lambda n: local(SGD(StableDecay(LR, steps=n * STEPS, decay=0.5))),
    "warm-up": lambda n: local(SGD(warm_up(n))),
    "steps of the rate": lambda n: local(SGD(Step(LR, every=3, factor=0.5))),
    "server schedule": lambda n: {"rule": rs.rules.Averaging(server=SGD(Cosine(1.0, n)))},
    "own schedule": lambda n: local(SGD(Linear(LR, n))),
    "private clients": lambda n: {"uplink": mechanism(epsilon=60.0)},
    "private examples": lambda n: local(SGD(LR), privacy=rs.privacy.DPSGD(clip=1.0, epsilon=8.0)),
    "patience": lambda n: local(SGD(Cosine(LR, n))) | {"stop": [rs.Stop(patience=1, min_change=0.06)]},
    "stop at a target": lambda n: {"stop": [rs.Stop(target={"accuracy": 0.6})]},
    "layers": lambda n: local(SGD(LR), layers=[Layers(min_axes=2, lr=Cosine(LR, n))]),
    "torch cosine": lambda n: torch_sgd("CosineAnnealingLR", T_max=n * STEPS),
    "one cycle": lambda n: torch_sgd("OneCycleLR", max_lr=LR, total_steps=n * STEPS),
    "own training": lambda n: {
        "local": rs.Local(train=functools.partial(train, total_rounds=n), batch_size=8),
        "loss": rs.losses.CrossEntropy(),
    },
    "own evaluation": lambda n: local(SGD(Cosine(LR, n))) | {"evaluation": rs.Evaluation(function=score)},
    "personal": lambda n: (
        local(SGD(Cosine(LR, n))) | {"keep": ["*bias"], "evaluation": rs.Evaluation(test=0.2)}
    ),
    "other loss": lambda n: {"loss": rs.losses.LabelSmoothing(0.1)},
    "text": lambda n: local(SGD(Cosine(5 * LR, n))) | {"model": rs.models.CharGRU(hidden=4)},
    "clock": lambda n: (
        local(SGD(Cosine(LR, n)))
        | {"devices": rs.Devices(step_seconds=1.0, speed=rs.devices.LogNormal(), dropout=0.1)}
    ),
    "poisson": lambda n: local(SGD(Cosine(LR, n))) | {"selection": rs.selection.Poisson(), "cohort": 3},
    "rare evaluations": lambda n: local(SGD(Cosine(LR, n))) | {"evaluate_every": 3},
}
OF_ONE_VARIANT = ("other loss", "rare evaluations", "poisson")
"""The others are features of both."""


@dataclass(frozen=True)
class Option:
    cost: str | None = None
    target: dict | None = None
    tune: dict | None = None
    has_conditions: bool = False
    needs: dict = field(default_factory=dict)


TARGET = {"accuracy": 0.55}
OPTIONS = {
    "none": Option(),
    "tuned": Option(tune=FEW),
    **{cost: Option(cost) for cost in ("rounds", "bits_up", "bits_down", "client_updates", "examples_seen")},
    "tokens_seen": Option("tokens_seen"),
    "sim_seconds": Option("sim_seconds", needs={"devices": rs.Devices(step_seconds=0.1)}),
    "epsilon": Option("epsilon", needs={"uplink": mechanism(noise_multiplier=0.5)}),
    "example_epsilon": Option("example_epsilon"),
    "tuned in a budget": Option("bits_up", tune=FEW),
    "probed": Option("bits_up", tune={"trials": "auto"}),
    "target": Option(target=TARGET),
    "tuned to a target": Option(target=TARGET, tune=FEW),
    "at best": Option("client_updates", tune=FEW | {"at": "best"}),
    "at the last two": Option(tune=FEW | {"at": {"last": 2}}),
    "by accuracy": Option(tune=FEW | {"metric": "accuracy"}),
    "conditions": Option("bits_up", tune=FEW, has_conditions=True),
}
VARIANTS = {"cheap": {"cohort": 2}, "dear": {"cohort": 4}}
CONDITIONS = {"mu=0.1": 0.1, "mu=2": 2.0}


class Pair:
    """An option with a feature."""

    def __init__(self, option, feature, folder=None):
        self.option, self.feature, self.folder = OPTIONS[option], feature, folder
        self.cells = {label: (label, None) for label in VARIANTS}
        if self.option.has_conditions:
            self.cells = {f"{v}, {c}": (v, c) for c in CONDITIONS for v in VARIANTS}
        self.metric = "client_accuracy" if feature == "personal" else "accuracy"

    def written(self, label, rounds=LIMIT, is_shuffled=False, metrics=()):
        """A variant as it is written for so many rounds."""
        variant, condition = self.cells[label]
        fields = {"data": arrays(self.feature == "text", is_shuffled), "partition": rs.partitions.IID(4)}
        fields |= {"model": rs.models.Linear(), "rounds": rounds} | local(SGD(LR)) | self.option.needs
        fields |= VARIANTS[variant]
        if variant == "dear" or self.feature not in OF_ONE_VARIANT:
            fields |= FEATURES[self.feature](rounds)
        if condition:
            fields["rule"] = rs.rules.FedProx(
                mu=CONDITIONS[condition], server=fields.get("rule", rs.rules.Averaging()).server
            )
        experiment = rs.Simulation(**fields)
        return experiment.replaced({"evaluation.metrics": metrics}) if metrics else experiment

    @functools.cached_property
    def budget(self):
        cost = self.option.cost
        if cost in (None, "rounds"):
            return cost and {"rounds": SPENT}
        metrics = single(self.written(next(iter(self.cells))).replaced(stop=()))
        # A run ends as soon as it has spent exactly its limit, and ε may stay there for some rounds.
        return {cost: 1.001 * float(metrics[cost].iloc[SPENT : SPENT + 2].mean())}

    @property
    def follows_noise(self):
        """Noise is planned for the written rounds, and a smaller ε ends the run: its length follows from those."""
        return (self.option.cost, self.feature) in [
            ("epsilon", "private clients"),
            ("example_epsilon", "private examples"),
        ]

    def careful(self, label, seed=0):
        """The single run for the length that the budget allows, which a whole run has shown."""
        experiment = self.written(label).replaced(seed=seed)
        if self.budget is None:
            return experiment
        if "rounds" in self.budget:
            return self.written(label, SPENT).replaced(seed=seed)
        [(cost, limit)] = self.budget.items()
        whole = single(experiment.replaced(stop=(), evaluate_every=1))
        rounds = int(whole["round"][~(whole[cost] > limit)].max())
        if self.follows_noise:
            return experiment.replaced(stop=[rs.Stop(**self.budget)])
        return self.written(label, rounds).replaced(seed=seed)

    def study(self, names=None, budget=None, folder=None, **writing):
        """The study; ``names`` gives the variants other names and another order."""
        option = self.option
        fields = {"target": option.target, "tune": option.tune, "budget": budget or self.budget}
        labels = {variant: label for label, (variant, _) in self.cells.items()}
        variants = {
            name: self.written(labels[variant], **writing)
            for name, variant in (names or {each: each for each in VARIANTS}).items()
        }
        if option.has_conditions:
            fields["conditions"] = {name: {"rule.mu": mu} for name, mu in CONDITIONS.items()}
        return rs.Study("pair", variants, seeds=2, **fields).run(folder)

    @functools.cached_property
    def usual(self):
        return self.study(folder=self.folder)

    def chosen(self, label):
        row = self.usual.table().loc[label]
        return {path: float(value) for path, value in row.items() if "." in path and not pd.isna(value)}


def single(experiment):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return experiment.run(None).metrics


def numbers(table, columns=None):
    table = table.drop(columns="seconds", errors="ignore")
    return table if columns is None else table.filter(columns)


def assert_same(a, b):
    pd.testing.assert_frame_equal(a, b, check_exact=True, check_like=True, check_dtype=False)


def assert_same_runs(a, b, columns=None, labels=None):
    for name, label in (labels or {label: label for label in a.runs}).items():
        for first, second in zip(a.runs[label], b.runs[name], strict=True):
            assert_same(numbers(first, columns), numbers(second, columns))


# ---- the laws ----------------------------------------------------------------------------------------------------


def a_limit_that_is_never_reached_changes_nothing(pair):
    if pair.follows_noise:
        assert f"the noise is planned for {LIMIT} rounds" in pair.usual.table("text")
    elif pair.budget:
        assert_same_runs(pair.usual, pair.study(rounds=3 * LIMIT))
    else:
        assert_same_runs(pair.usual, pair.study(budget={"client_updates": 1e9}))


def with_values(experiment, values):
    return experiment.replaced(values) if values else experiment


def as_compared(pair, label, seed):
    """The careful run with the chosen values, and what a fair comparison needs."""
    experiment = with_values(pair.careful(label, seed), pair.chosen(label))
    option = pair.option
    if option.target:
        experiment = experiment.replaced(evaluate_every=1)
    if option.tune and pair.feature == "patience":
        experiment = experiment.replaced({"evaluation.validation": 0.1})
    if option.tune and pair.feature == "stop at a target":
        experiment = experiment.replaced(
            {"evaluation.validation": 0.1}, stop=[rs.Stop(target={"val_accuracy": 0.6})]
        )
    return experiment


def each_run_is_that_of_a_careful_person(pair):
    option, table = pair.option, pair.usual.table()
    for label, runs in pair.usual.runs.items():
        values = []
        for seed, run in enumerate(runs):
            expected = single(as_compared(pair, label, seed))
            if (option.tune or {}).get("at") == "best":
                expected = expected[expected["round"] <= run["round"].iloc[-1]]
            assert_same(numbers(run), numbers(expected))
            values.append(expected[pair.metric].iloc[-2 if option is OPTIONS["at the last two"] else -1 :])
            values[-1] = values[-1][expected["round"] > 0].mean()
        assert table[pair.metric][label] == pytest.approx(np.mean(values), nan_ok=True)
        for column in {"epsilon", "example_epsilon"} & set(runs[0]):
            assert (column in table) != (f"run_{column}" in table)
            assert not (option.tune and column in table)
            assert column.replace("_", " ") in pair.usual.table("markdown")  # text wraps headings


def shuffled_test_labels_change_no_weight_and_no_length(pair):
    if pair.feature == "stop at a target" and not pair.option.tune:  # patience reads validation examples
        assert "read test examples" in pair.usual.table("text")  # such runs are as the user wrote them
        return
    shuffled = pair.study(is_shuffled=True)
    assert_same_runs(pair.usual, shuffled, ["round", "train_loss", "client_updates", "val_loss"])
    assert not pair.usual.table()["accuracy"].equals(shuffled.table()["accuracy"])


def chosen_and_fixed_fields_take_effect(pair):
    for label, (_, condition) in pair.cells.items():
        chosen = pair.chosen(label)
        assert bool(chosen) == bool(pair.option.tune)
        if condition:
            assert "rule.mu" not in chosen
            assert pair.usual.variants[label].rule.mu == CONDITIONS[condition]
            assert f"mu={CONDITIONS[condition]:g} " in pair.usual.table("markdown").partition("| fixed")[2]
        experiment = as_compared(pair, label, 0).replaced(stop=())
        loss = single(experiment)["loss"]
        for path, value in chosen.items():
            assert not single(experiment.replaced({path: value / 2 or 0.5}))["loss"].equals(loss), path
        if pair.feature in ("layers", "one cycle") and chosen:
            assert {"local.layers.0.lr.lr", "local.scheduler.max_lr"} & set(chosen)


def order_and_labels_change_no_number(pair):
    names = {"a": "dear", "b": "cheap"}
    labels = {
        label.replace(variant, name): label
        for name, variant in names.items()
        for label in pair.cells
        if label.startswith(variant)
    }
    assert_same_runs(pair.usual, pair.study(names), labels=labels)


def the_folder_gives_the_same_report(pair):
    for name in ("report.json", "report.txt"):
        (pair.folder / name).unlink()
    assert rs.read_report(pair.folder) == pair.usual.report()


def new_labels_and_a_new_metric_train_nothing(pair):
    def stored(pattern):
        return {file: file.read_bytes() for file in pair.folder.glob(pattern)}

    trials, runs = stored("tuning/*/trials.jsonl"), stored("*/metrics.jsonl")
    metrics = (
        () if pair.feature == "own evaluation" else (rs.metrics.TopKAccuracy(k=2),)
    )  # a function has none
    late = pair.study({"b": "dear", "a": "cheap"}, folder=pair.folder, metrics=metrics)
    assert (stored("tuning/*/trials.jsonl"), stored("*/metrics.jsonl")) == (trials, runs)
    label = list(pair.cells)[-1]
    run = late.runs[label.replace("dear", "b")][1]
    expected = single(as_compared(pair, label, 1).replaced({"evaluation.metrics": metrics}))
    expected = numbers(expected[expected["round"] == run["round"].iloc[-1]]).iloc[0]
    assert numbers(run).iloc[-1].to_dict() == pytest.approx(expected.to_dict(), rel=1e-5, nan_ok=True)


def another_tool_gives_the_same_value(pair, tool):
    """With one value to try, a sweep and regimes make the runs of the study."""
    runs = pair.usual.runs["dear"]
    if pair.option.target:
        expected = [next(iter(run["round"][run["accuracy"] >= TARGET["accuracy"]]), math.nan) for run in runs]
    else:
        expected = [run[pair.metric].iloc[-1] for run in runs]
    assert tool(pair) == pytest.approx(expected, nan_ok=True), tool.__name__


def by_sweep(pair):
    measure = (
        {"metric": "round", "at": TARGET} if pair.option.target else {"metric": "accuracy", "at": pair.budget}
    )
    experiment = pair.written("dear").replaced({"evaluation.validation": 0})  # the study holds none out
    found = rs.tuning.sweep(experiment, {"local.batch_size": [8]}, seeds=2, folder=None, **measure)
    if pair.budget:
        assert single(found.best())[pair.metric].iloc[-1] == found.trials()["value"][0]
        assert "Raise rounds" not in " ".join(found.notes())
    return found.trials()["value"].tolist()


def by_regimes(pair):
    experiment = pair.written("dear")
    measure = (
        {"target": TARGET["accuracy"], "cost": "rounds"} if pair.option.target else {"budget": pair.budget}
    )
    block = {
        "along": "cohort",
        "values": [experiment.cohort - 1, experiment.cohort],
        "seeds": 2,
        "noise": False,
    }
    block |= {
        "over": {"local.batch_size": [8]},
        "max_rounds": LIMIT if pair.option.target or pair.follows_noise else 40,
    }
    metric = "accuracy" if pair.option.target else pair.metric
    [found] = rs.tuning.regimes(experiment, metric=metric, **block, **measure).findings.values()
    tested = found.tried[experiment.cohort][0]
    if pair.option.target:  # they interpolate within the last round
        return [math.ceil(rounds - 1e-9) if math.isfinite(rounds) else math.nan for rounds in tested.rounds]
    return [table[metric].iloc[-1] for table in tested.tables]


INVARIANTS = [
    a_limit_that_is_never_reached_changes_nothing,
    each_run_is_that_of_a_careful_person,
    shuffled_test_labels_change_no_weight_and_no_length,
    chosen_and_fixed_fields_take_effect,
    the_folder_gives_the_same_report,
    new_labels_and_a_new_metric_train_nothing,
]


def regimes_choose_without_test_labels(feature, measure):
    """Law 3 for regimes: shuffled test labels change no setting, and no trial that led to it."""
    pair = Pair("none", feature)

    def search(is_shuffled):
        experiment = pair.written("dear", is_shuffled=is_shuffled)
        block = {
            "along": "cohort",
            "values": [2, 3],
            "trials": 2,
            "seeds": 1,
            "max_rounds": LIMIT,
            "noise": False,
        }
        probe = rs.tuning.regimes(experiment, metric=pair.metric, **block, **measure)
        [found] = probe.findings.values()
        others = {value: [(t.point, t.score) for t in ranked[1:]] for value, ranked in found.tried.items()}
        return probe.table().filter(found.spaces), others

    (settings, trials), (same_settings, same_trials) = search(False), search(True)
    assert_same(settings, same_settings)
    assert trials == same_trials

"""The fields that a study tunes are those that matter, and its verdict is about what was asked for."""

import re
from dataclasses import dataclass
from operator import attrgetter

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim.optimizers import SGD, Layers
from tests.jobs.study.pairs import FEW, arrays, local
from tests.jobs.study.rules import with_rule
from tests.rules.every_rule import EXAMPLES
from tests.tuning.parts import LR

pytestmark = pytest.mark.usefixtures("blank_figures")
TEXT = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 2
study:
  variants: {FedProx: {rule: {name: FedProx, mu: 0.1}}}
  tune: {trials: 2, recheck: 0}
"""


def small(lr=0.2, **changes):
    fields = {"data": arrays(False, False), "partition": rs.partitions.IID(4), "model": rs.models.Linear()}
    return rs.Simulation(**fields | local(SGD(lr)) | {"rounds": 4} | changes)


def tuned(study):
    return {label: list(found.definition.spaces) for label, found in study.tuning.variants.items()}


def verdicts(study):
    """The winner and the metric that the verdict names."""
    found = re.match(
        r'Best by (.*?): (".*?")|(".*?") has (?:the best mean by|.*? (?:lower|higher)) (.*?)(?:;| than)',
        study.report().verdict,
    )
    return [f"Best by {found[1] or found[4]}: {found[2] or found[3]}"] if found else []


# ---- fields ----------------------------------------------------------------------------------------------------------


def declared(experiment):
    return tuned(rs.Study("s", {"a": experiment}, tune=True))["a"]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("name", EXAMPLES)
def test_every_declared_field_of_every_rule_has_an_effect(name):
    rounds = 5 if EXAMPLES[name][0].waits else 20
    experiment = with_rule(name, rounds=rounds, evaluate_every=rounds).replaced({"evaluation.test": 0.2})
    losses = lambda each: each.run(None).metrics.filter(like="loss")
    usual, paths = losses(experiment), declared(experiment)
    assert paths
    for path in paths:
        assert not losses(experiment.replaced({path: 0.7 * attrgetter(path)(experiment)})).equals(usual), path


def two_rates(model, lr=0.1, head_lr=0.3, min_lr=0.001):
    return torch.optim.SGD([{"params": [model.weight]}, {"params": [model.bias], "lr": head_lr}], lr)


@pytest.mark.parametrize(
    ("changes", "paths"),
    [
        (local(SGD(0.1), layers=[Layers(min_axes=2, lr=0.01)]), [LR, "local.layers.0.lr"]),
        (local(SGD(0.1), layers=[Layers(lr=0.01)]), ["local.layers.0.lr"]),
        (local(SGD(0.1), layers=[Layers(min_axes=2, lr_factor=3)]), [LR]),
        (local(two_rates), [LR, "local.optimizer.head_lr"]),
    ],
)
def test_the_rates_that_take_effect_are_tuned(changes, paths):
    assert declared(small(**changes)) == paths


@pytest.mark.slow
def test_a_rate_that_the_users_scheduler_overwrites_is_said_to_have_no_effect():
    cycle = lambda optimizer: torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=3)
    optimizer = lambda params, lr=0.1: torch.optim.SGD(params, lr)
    study = rs.Study("s", {"a": small(**local(optimizer, scheduler=cycle)), "b": small()}, tune=FEW).run(None)
    assert f'"a": {LR} has no effect' in study.table("text")
    assert '"b": ' not in study.table("text")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "paths"),
    [
        ("{}", [LR, "rule.mu"]),
        ("{rule.mu: 1}", [LR]),
        ("{rule: {mu: 1}}", [LR]),
        ("{rule.mu: 1, over: [rule.mu]}", [LR, "rule.mu"]),
        ("{local: {optimizer: {lr: 0.3}}}", ["rule.mu"]),
        ("{rule: FedAdam}", [LR, "rule.server.lr"]),
        ("{rule: {name: FedAdam, lr: 0.1}}", [LR]),
    ],
)
def test_what_a_condition_sets_is_fixed(condition, paths):
    study = rs.Study.from_yaml(TEXT, [f"study.conditions={{c: {condition}, other: {{}}}}"], "s")
    assert tuned(study) == {"FedProx, c": paths, "FedProx, other": [LR, "rule.mu"]}


@pytest.mark.slow
def test_a_condition_also_fixes_what_the_study_lists():
    overrides = ["study.conditions={c: {local.steps: 5}, d: {}}", "study.tune.over={local.steps: [1, 2]}"]
    study = rs.Study.from_yaml(TEXT, overrides, "s").run(None)
    assert study.variants["FedProx, c"].local.steps == 5
    assert "local.steps" in tuned(study)["FedProx, d"]


@pytest.mark.slow
def test_variants_that_differ_only_in_a_tuned_field_keep_it_or_are_named():
    prox = lambda mu, lr=0.2: small(lr, rule=rs.rules.FedProx(mu=mu))
    study = rs.Study("s", {"weak": prox(0.1), "strong": prox(3.0), "off": prox(0.0)}, tune=FEW).run(None)
    assert [each.rule.mu for each in study.variants.values()] == [0.1, 3.0, 0.0]
    assert "mu=3" in study.report().text()
    assert "rule.mu" in tuned(rs.Study("s", {"on": prox(0.1), "off": prox(0.0)}, tune=FEW))["on"]
    starts = rs.Study("s", {"low": small(0.01), "high": small(0.3)}, tune=FEW).run(None)
    assert f"write over: {{{LR}: null}}" in starts.table("text")
    kept = {label: {"over": {LR: None}} for label in ("low", "high")}
    apart = rs.Study("s", {"low": small(0.01), "high": small(0.3)}, tune=FEW | {"variants": kept}).run(None)
    assert "same method" not in apart.table("text")


@dataclass(frozen=True)
class Damped(rs.rules.Averaging):
    damping: float = 0.5

    def round(self, clients, server):
        after = super().round(clients, server)
        return after.at(server.x_P + self.damping * (after.x_P - server.x_P))


@pytest.mark.slow
def test_the_study_lists_what_it_tunes_and_the_advice_works():
    lines, variants = [], {"FedProx": small(rule=rs.rules.FedProx(mu=0.1)), "mine": small(rule=Damped())}
    study = rs.Study("s", variants, tune=FEW).run(None, tell=lines.append)
    advice = "Not tuned: rule.damping=0.5. To tune one, write over: [rule.damping] in the variant."
    assert lines[:2] == [f'"FedProx" tunes {LR}, rule.mu.', f'"mine" tunes {LR}. {advice}']
    assert advice in study.table("text")
    followed = rs.Study("s", variants, tune=FEW | {"variants": {"mine": {"over": ["rule.damping"]}}})
    assert tuned(followed)["mine"] == [LR, "rule.damping"]


# ---- verdicts --------------------------------------------------------------------------------------------------------


@torch.no_grad()
def closeness(model, loader):
    """Large for small weights, so the variant that learns less wins."""
    return {"closeness": -sum(p.square().sum().item() for p in model.parameters())}


def spread(outputs, labels):
    return float(outputs.std())


@pytest.mark.slow
def test_an_own_metric_decides_with_and_without_tuning():
    evaluation = rs.Evaluation(function=closeness, better={"closeness": "max"})
    variants = {"learns": small(1.0, evaluation=evaluation), "rests": small(0.001, evaluation=evaluation)}
    assert verdicts(rs.Study("s", variants, seeds=2).run(None)) == ['Best by closeness: "rests"']
    measured = rs.Evaluation(metrics=[rs.metrics.OwnMetric(spread, better="min", name="spread")])
    variants = {label: each.replaced(evaluation=measured) for label, each in variants.items()}
    tune = {"metric": "spread", "search": "random", "over": {"local.batch_size": [8, 16]}}
    study = rs.Study("s", variants, seeds=2, tune=tune).run(None)
    assert verdicts(study) == ['Best by spread: "rests"']
    assert "spread" in study.table()


def regression(loss):
    rng = np.random.default_rng(0)
    x = rng.standard_normal((200, 3)).astype(np.float32)
    y = 3 * x[:, :1] + 0.1 * rng.standard_normal((200, 1)).astype(np.float32)
    return small(data=rs.data.Arrays(x[:150], y[:150], x[150:], y[150:]), loss=loss)


@pytest.mark.slow
def test_different_losses_are_ranked_by_a_metric_that_they_share():
    variants = {"squared": regression(None), "huber": regression(rs.losses.Huber(delta=0.1))}
    study = rs.Study("s", variants, seeds=3).run(None)
    assert verdicts(study) == ['Best by r2: "squared"']
    assert study.differences().query("metric == 'loss'")["difference"].isna().all()


@pytest.mark.slow
@pytest.mark.parametrize(
    "losses",
    [(None, rs.losses.CrossEntropy()), tuple(nn.CrossEntropyLoss(reduction="none") for _ in range(2))],
)
def test_one_loss_that_is_written_in_two_ways_is_compared(losses):
    study = rs.Study("s", {"a": small(loss=losses[0]), "b": small(0.01, loss=losses[1])}, seeds=2).run(None)
    assert 'Best by test loss: "a"' in verdicts(study)


@pytest.mark.slow
def test_two_tokenizers_get_no_verdict_by_the_token(tmp_path):
    (tmp_path / "t.txt").write_text("the cat sat on the mat and the dog sat on the log\n" * 80)
    text = f"""
    data: {{name: Text, path: {tmp_path / "t.txt"}, length: 4, tokenizer: Characters}}
    partition: {{name: IID, clients: 2}}
    model: {{name: CharGRU, hidden: 4}}
    local: {{optimizer: {{name: SGD, lr: 0.5}}, steps: 2, batch_size: 4}}
    rounds: 2
    study: {{seeds: 2, variants: {{characters: {{}}, words: {{data.tokenizer: Words}}}}}}
    """
    study = rs.Study.from_yaml(text, name="s").run(None)
    assert verdicts(study) == []
    assert "differ in data.tokenizer" in study.table("text")
    assert not study.differences().query("metric in ('loss', 'accuracy')")["clear"].any()
    base = rs.Simulation.from_yaml(text.partition("study:")[0])
    with pytest.raises(rs.ConfigError, match="counts by the token"):
        rs.tuning.sweep(base, {"data.tokenizer": ["Characters", "Words"]}, folder=None)
    rs.tuning.sweep(base.replaced({"data.tokenizer": "Words"}), {"local.steps": [1, 2]}, folder=None)


@pytest.mark.slow
def test_rare_evaluations_make_no_variant_slower():
    variants = {"often": small(rounds=20), "seldom": small(rounds=20, evaluate_every=10)}
    study = rs.Study("s", variants, seeds=3, target={"accuracy": 0.6}).run(None)
    assert study.differences().query("metric == 'round'")["difference"].item() == 0
    longer = variants | {"seldom": small(rounds=30, evaluate_every=10)}  # which keeps its period
    [row] = (
        rs.Study("s", longer, 3, target={"accuracy": 0.6})
        .run(None)
        .differences()
        .query("metric == 'round'")
        .itertuples()
    )
    assert (row.difference > 0, row.clear) == (True, False)
    rarely = {"often": {}, "seldom": {"evaluate_every": 10}}
    options = {"variants": rarely, "metric": "round", "at": {"accuracy": 0.6}, "folder": None}
    assert rs.tuning.sweep(variants["often"], {LR: [0.2]}, **options).winners()["round"].nunique() == 1


@pytest.mark.slow
def test_at_best_each_variants_round_is_shown():
    tune = {"at": "best", "search": "random", "over": {"local.batch_size": [8]}}
    study = rs.Study("s", {"a": small(2.0, rounds=9), "lost": small(300.0)}, tune=tune).run(None)
    assert study.table()["round"]["a"] == study.tuning.variants["a"].table()["value_round"][0] < 9
    assert '"lost": no round improved' in study.table("text")


@pytest.mark.slow
def test_regimes_say_if_validation_examples_are_harder_than_the_test_set():
    noisy = small(data=rs.data.Digits(copies=3), **local(SGD(1.0), steps=5))
    block = {"along": "cohort", "values": [2, 4], "over": {LR: [0.3]}, "seeds": 1, "noise": False}
    assert "times the rounds of the test set" in rs.tuning.regimes(noisy, target=1.1, **block).text()
    assert (
        "validation examples that miss" in rs.tuning.regimes(noisy, target=0.5, max_rounds=40, **block).text()
    )


@pytest.mark.slow
def test_one_run_has_one_value_in_all_three_tools():
    experiment, target = small(rounds=30).replaced({"evaluation.validation": 0}), {"loss": 0.8}
    study = rs.Study("s", {"a": experiment}, target=target).run(None)
    cost = study.table()["bits_up"]["a"]
    found = rs.tuning.sweep(experiment, {LR: [0.2]}, metric="bits_up", at=target, folder=None)
    block = {"along": "cohort", "values": [3, 4], "over": {LR: [0.2]}, "seeds": 1, "noise": False}
    smooth = rs.tuning.regimes(experiment, target=0.8, **block).table()["bits_up"].iloc[-1]
    assert found.table()["bits_up"][0] == cost
    assert cost - cost / study.table()["round"]["a"] < smooth <= cost
    limited = experiment.replaced(stop=[rs.Stop(bits_up=cost + 1)])
    notes = rs.tuning.sweep(limited, {LR: [0.2]}, at={"bits_up": cost + 1}, folder=None).notes()
    assert "Raise rounds" not in " ".join(notes)


@pytest.mark.slow
def test_a_field_that_cannot_be_vectorised_is_named_once():
    lines = []
    tune = {"trials": 6, "over": {"local.batch_size": {"choice": [2, 3, 4, 5]}, LR: None}}
    rs.Study("s", {"FedAvg": small()}, tune=tune).run(None, tell=lines.append)
    assert [line for line in lines if "slower" in line] == [
        "Some runs train one at a time, which is slower: local.batch_size differs."
    ]


@pytest.mark.slow
def test_a_trial_without_a_pull_gives_no_advice_to_remove_its_period():
    lines, rule = [], rs.rules.Leader(pull=0.1, global_pull=0.3, groups=2, global_every=2)
    study = rs.Study("s", {"LSGD": small(rule=rule)}, tune={"trials": 6}).run(None, tell=lines.append)
    assert any("global_pull=0," in line for line in lines)
    assert study.tuning.winner_runs("LSGD")[0].values["rule.global_pull"] > 0
    assert not [line for line in lines if "no effect" in line]

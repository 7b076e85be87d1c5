"""The runs that a study plans. Nothing trains."""

from pathlib import Path

import pytest
import yaml

import raysim as rs
from tests.jobs.study.small import EXPERIMENT

BASE = rs.Simulation.from_yaml(EXPERIMENT)
VARIANTS = {"a": BASE, "b": BASE.replaced({"local.steps": 5, "seed": 7})}
ABLATIONS = {"of": "b", "variants": {"small": {"local.batch_size": 2}}}


def test_conditions_and_a_budget_reach_every_run_and_ablation():
    conditions = {"few": {"cohort": 2}, "many": {"cohort": 6}}
    study = rs.Study("s", VARIANTS, 2, conditions=conditions, ablations=ABLATIONS, budget={"rounds": 2})
    runs = study.experiments()
    assert [each.rounds for *_, each in runs] == [2] * 12
    assert [
        (folder, each.seed, each.cohort, each.local.steps, each.local.batch_size)
        for label, folder, each in runs
        if label == "b: small, many"
    ] == [(f"b-small-many-{seed}", seed, 6, 5, 2) for seed in (7, 8)]


def test_ablations_follow_a_variant_that_is_edited_or_removed():
    study = rs.Study("s", VARIANTS, ablations=ABLATIONS)
    study.variants["b"] = BASE.replaced(cohort=3)
    assert {label: each.cohort for label, _, each in study.experiments()} == {"a": 4, "b": 3, "b: small": 3}
    del study.variants["b"]
    assert [label for label, *_ in study.experiments()] == ["a"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tune", "seeds"),
    [
        ("true", 8),
        ("{trials: auto}", 8),
        ("{metric: accuracy, seeds: 2}", 8),
        ("{over: [local.optimizer.lr]}", 8),
        ("{over: {local.steps: [1, 2]}}", 8),  # the learning rate is searched too
        ("null", 1),
        ("{trials: 8}", 15),
        ("{samples: 8}", 15),
        ("{search: quasi}", 15),
        ("{over: {local.optimizer.lr: [0.1, 0.3]}}", 8),
        ("{search: random, over: {local.optimizer.lr: [0.1, 0.3]}}", 15),
    ],
)
def test_a_tuned_study_begins_with_fewer_seeds_if_it_takes_looks(tune, seeds):
    text = f"{EXPERIMENT}study: {{variants: {{a: }}, tune: {tune}}}"
    built = rs.Study("s", {"a": BASE}, **yaml.safe_load(f"tune: {tune}"))
    for study in (built, rs.Study.from_yaml(text).anchored(Path())):
        assert study.seeds == len(study.experiments()) == seeds


def test_written_seeds_stay_exact():
    text = f"{EXPERIMENT}study: {{variants: {{a: }}, tune: true}}"
    assert rs.Study("s", VARIANTS, seeds=1, tune=True).seeds == 1
    assert rs.Study.from_yaml(text, ["study.seeds=4"], seeds=1).anchored(Path()).seeds == 1

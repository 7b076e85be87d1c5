"""The plan of a study, and the report on made-up runs. Nothing trains."""

from dataclasses import FrozenInstanceError, replace
from pathlib import Path

import pandas as pd
import pytest
from raysim.tuning.studies.plan import StudySettings
from raysim.tuning.studies.planning import complete_cells, edit_plan, plan_study
from raysim.tuning.studies.results import build_tables, collect_results

import raysim as rs
from raysim._experiment.config import read_yaml
from raysim._jobs.study.ablations import Derived
from raysim._jobs.study.conditions import apply_conditions
from raysim._tools.planning.job_forecast import read_job_parts
from tests.jobs.study.small import EXPERIMENT

BASE = rs.Simulation.from_yaml(EXPERIMENT)
VARIANTS = {"a": BASE, "b": BASE.replaced({"local.steps": 5, "seed": 7})}
ABLATION = Derived("b: small", of="b", changes={"local.batch_size": 2})
SETTINGS = StudySettings("s", VARIANTS, baseline="a", seeds=2, derived=(ABLATION,))


@pytest.fixture(autouse=True)
def no_training(monkeypatch):
    monkeypatch.setattr("raysim._coordinator.launch.drive", None)


def test_each_label_has_one_cell_and_planning_writes_nothing(tmp_path):
    grid, variants, _ = apply_conditions(VARIANTS, {"few": {"cohort": 2}, "many": {"cohort": 6}}, seeds=2)
    plan = plan_study(replace(SETTINGS, variants=variants, grid=grid), tmp_path)
    assert list(plan.cells) == ["a, few", "b, few", "a, many", "b, many", "b: small, few", "b: small, many"]
    assert plan.variant_order() == ["a", "b", "b: small"]
    _, ablation = plan.family("b, many")
    expected = VARIANTS["b"].replaced({"cohort": 6, "local.batch_size": 2})
    assert ablation.list_runs(plan.seeds) == [
        ("b: small, many", f"b-small-many-{seed}", expected.replaced(seed=seed)) for seed in (7, 8)
    ]
    assert not list(tmp_path.iterdir())


def test_a_budget_reaches_every_cell_but_not_the_settings():
    plan = plan_study(replace(SETTINGS, budget={"rounds": 2}))
    assert [experiment.rounds for _, _, experiment in plan.list_runs()] == [2] * 6
    assert [experiment.rounds for experiment in plan.settings.variants.values()] == [3, 3]


def test_completing_cells_leaves_the_plan_as_it_is(tmp_path):
    plan = plan_study(SETTINGS, tmp_path)
    before = dict(plan.cells)
    assert list(complete_cells(plan, ["b"])) == ["b", "b: small"]
    assert all(plan.cells[label] is cell for label, cell in before.items())
    with pytest.raises(FrozenInstanceError):
        plan.cells["a"].compared.written = BASE


def test_an_edit_replaces_only_the_cells_of_its_variant():
    plan = plan_study(replace(SETTINGS, budget={"rounds": 2}))
    variants = plan.variants() | {"b": BASE.replaced(cohort=3)}
    edited = edit_plan(plan, replace(plan.settings, variants=variants))
    assert edited.cells["a"] is plan.cells["a"]
    assert edited.settings.variants["a"] is BASE
    assert edited.cells["b: small"].experiment.cohort == 3


def test_a_removed_variant_takes_its_ablations_and_spaces_along():
    tune = {"variants": {"b": {"over": {"local.steps": [1, 2]}}}}
    plan = plan_study(replace(SETTINGS, variants={"a": BASE}, tune=tune))
    assert list(plan.cells) == list(plan.tuning.sweep.variants) == ["a"]


def test_the_report_needs_only_a_plan_and_metrics():
    plan = plan_study(SETTINGS)
    runs = {label: [] for label in plan.cells}
    for label, _, experiment in plan.list_runs():
        costs = dict.fromkeys(("round", "bits_up", "bits_down", "client_updates", "seconds"), (0, 3))
        table = pd.DataFrame({**costs, "loss": [20.0, 1.0 + experiment.seed]})
        table.attrs["seed"] = experiment.seed
        runs[label].append(table)
    tables = build_tables(collect_results(plan, runs))
    assert tables.numbers()["loss"].to_dict() == {"a": 1.5, "b": 8.5}
    assert list(tables.ablations.runs) == ["b", "b: small"]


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
    built = rs.Study("s", {"a": BASE}, **read_yaml(f"tune: {tune}"))
    for study in (built, rs.Study.from_yaml(text).anchored(Path())):
        assert study.seeds == len(study.experiments()) == seeds


def test_written_seeds_stay_exact_and_the_forecast_counts_the_others():
    text = f"{EXPERIMENT}study: {{variants: {{a: }}, tune: true}}"
    assert rs.Study("s", VARIANTS, seeds=1, tune=True).seeds == 1
    assert rs.Study.from_yaml(text, ["study.seeds=4"], seeds=1).anchored(Path()).seeds == 1
    [usual], _ = read_job_parts(text, [], Path("s.yaml"))
    [single], _ = read_job_parts(text, ["study.seeds=1"], Path("s.yaml"))
    assert usual.runs - single.runs == 7

"""``raysim plan`` counts the runs that a job then makes."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

import raysim as rs
from raysim._tools.planning.measure_run_costs import RunCosts
from raysim._tools.planning.schedule_replay import Timeline
from tests.jobs.forecasts import parts_of, replay, stage_of, stages_of_regimes
from tests.jobs.machines import pretend_cores
from tests.support.commands import call
from tests.tuning.parts import TEXT
from tests.tuning.regimes.speed_up import read_example, time_search

AWS = str(Path(__file__).parents[3] / "cluster" / "aws.yaml")
BASE = TEXT.partition("sweep:")[0]
STUDY = BASE + "study: {variants: {a: {}}, seeds: 2, tune: {trials: 5, recheck: 0}}"
REGIMES = BASE + "regimes: {values: [2, 4, 8, 16], trials: 4, seeds: 1, budget: {rounds: 2}}"


@pytest.fixture
def plan(tmp_path, capsys):
    def planned(text, *words):
        (tmp_path / "job.yaml").write_text(text)
        assert call("plan", str(tmp_path / "job.yaml"), "--json", *words) == 0
        return json.loads(capsys.readouterr().out)

    return planned


@pytest.mark.slow
def test_the_runs_are_those_of_the_job(plan):
    assert plan(TEXT)["runs"] == 6
    assert plan(STUDY)["runs"] == len(rs.Study.from_yaml(STUDY).run(None).tuning.runs) + 2
    [found] = rs.tuning.Regimes.from_yaml(REGIMES).run().findings.values()
    assert plan(REGIMES)["runs"] == found.trials


@pytest.mark.slow
def test_a_budget_and_concurrent_count(plan):
    job = STUDY, "rounds=100000", "study.seeds=6", "--cluster", AWS, "--nodes", "4"
    long = plan(*job, "study.concurrent=2")
    short = plan(*job, "study.budget={client_updates: 30}")
    assert long["at_once"] == 2
    assert plan(*job)["at_once"] == 6  # of 16 that the cluster has room for
    assert long["work_hours"] > 100 * short["work_hours"]  # the short job is mostly the start of its runs


@pytest.mark.slow
@pytest.mark.parametrize(
    ("block", "runs"),
    [
        ("sweep: {over: [local.optimizer.lr], samples: 5, scheduler: asha}", 5),
        ("sweep: {search: adaptive, trials: 5, metric: bits_up, at: {accuracy: 0.5}}", 11),
        ("sweep: {search: adaptive, over: {rule: [FedAvg, Scaffold]}, recheck: 0}", 2),
        ("sweep: {variants: {a: {}, b: {rounds: 1}}, seeds: 2}", 4),
        ("study: {variants: {a: {placement: {actors: 2}}}, seeds: 3}", 3),
        ("regimes: {values: [2, 4], target: 0.5, seeds: 1}", 16),
    ],
)
def test_every_kind_of_job_has_a_plan(plan, block, runs):
    assert plan(BASE + block)["runs"] == runs


def test_stages_limit_what_more_machines_gain():
    first = stage_of(1, 1, 1)
    stages = [first, stage_of(1, 1, 1, after=[first])]
    assert [replay(stages, workers).seconds for workers in (1, 2, 100)] == [6, 4, 2]
    assert replay(stages, 100, start_s=10) == Timeline(runs=6, seconds=12, work_s=6, peak=3)


def test_a_stack_spreads_only_if_it_is_divisible_and_workers_are_free():
    stages = [stage_of(3, kind="adaptive")]
    whole = RunCosts(1.0, stacked=5, stack_s=3.0)
    divisible = replace(whole, is_divisible=True)
    assert replay(stages, 3, whole).seconds == replay(stages, 2, divisible).seconds == 2
    assert replay(stages, 3, divisible).seconds == 1


def test_processes_on_one_gpu_take_turns_for_their_arithmetic():
    grid = [stage_of(4, kind="grid")]
    assert replay(grid, 4, RunCosts(1.0, gpu_s=0.1), share=0.25).seconds == 1
    assert replay(grid, 4, RunCosts(1.0, gpu_s=1.0), share=0.25).seconds == 4


def test_a_wide_search_has_fewer_stages():
    [usual] = parts_of(STUDY, "study.tune.trials=16")
    [wide] = parts_of(STUDY, "study.tune.trials=16", "study.tune.at_once=8")
    assert [sum(stage.stacks) for stage in usual.stages] == [4, 3, 3, 3, 3, 2]
    assert [sum(stage.stacks) for stage in wide.stages] == [8, 8, 2]


def test_a_method_waits_for_its_special_case_only_near_its_end():
    study = "study: {variants: {general: {rule: FedAvgM}, special: {}}, tune: {trials: 8}}"
    general, special = parts_of(BASE + study)
    waits = [special.stages[-2] in stage.after for stage in general.stages]
    assert waits.count(True) == 1
    assert not waits[0]


@pytest.mark.slow
@pytest.mark.parametrize("cap", [None, 40, 200])
def test_the_least_and_the_most_runs_are_those_that_the_study_announces(plan, cap):
    text = (
        BASE
        + f"study: {{variants: {{a: {{}}, b: {{rule: Scaffold}}}}, tune: true, max_runs: {cap or 'null'}}}"
    )
    found = plan(text)

    def stop_at_the_first_line(line):
        raise InterruptedError(line)

    with pytest.raises(
        InterruptedError, match=f"between {found['least_runs']} and {found['noisy_runs']} runs"
    ):
        rs.Study.from_yaml(text).run(None, tell=stop_at_the_first_line)
    assert found["least_runs"] <= found["runs"] <= found["noisy_runs"] == (cap or found["noisy_runs"])


@pytest.mark.slow
@pytest.mark.parametrize("at_once", [3, 6])
def test_regimes_take_as_long_as_the_real_search_on_the_virtual_clock(tmp_path, at_once):
    probe = read_example(tmp_path, f"regimes.at_once={at_once}", "regimes.seeds=1")
    assert replay(stages_of_regimes(probe), 7).seconds == time_search(probe, 7, lambda _, runs: runs)


@pytest.mark.slow
def test_the_local_pool_counts_if_the_job_is_worth_it(plan, monkeypatch):
    pretend_cores(monkeypatch, 2)
    assert plan(STUDY)["at_once"] == 1
    long = plan(STUDY, "rounds=100000", "placement.device=cpu")
    assert long["at_once"] == 2
    assert 1 < long["mean_at_once"] < 2


@pytest.mark.slow
def test_a_gpu_is_shared_if_the_job_uses_it(plan):
    job = BASE + "study: {variants: {a: {}}, seeds: 8}", "--cluster", AWS, "--cpus", "8"
    assert plan(*job)["gpu_share"] == 0
    shared = plan(*job, "placement.device=cuda")
    assert (shared["at_once"], shared["gpu_share"]) == (4, 0.25)
    assert plan(*job, "placement.device=cuda", "--actors-per-gpu", "2")["at_once"] == 2

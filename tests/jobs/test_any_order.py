"""Every kind of job ends with the same numbers, in whatever order its runs end, and wherever it was stopped."""

import random

import pytest

import raysim as rs
from raysim._coordinator.worker_group import LocalWorkerGroup
from tests.jobs.late_workers import (
    BASE,
    PROBE,
    VARIANTS,
    Rounds,
    on_late_workers,
    regimes,
    require_same,
    study,
    sweep,
    tuned,
)
from tests.tuning.parts import LR, Brittle, refused, tiny, training

pytestmark = pytest.mark.usefixtures("blank_figures")


@pytest.mark.slow
@pytest.mark.parametrize("job", [sweep, tuned, regimes])
def test_the_order_in_which_runs_end_changes_no_bit(job, monkeypatch, tmp_path):
    in_order, draws = job(tmp_path / "a", concurrent=1), random.Random(0)
    on_late_workers(monkeypatch, lambda _: draws.random() ** 3)
    require_same(job(tmp_path / "b"), in_order)


@pytest.mark.slow
def test_a_method_is_compared_while_another_is_still_tuned(monkeypatch):
    runner = on_late_workers(monkeypatch, lambda function: 1000 if "Scaffold" in repr(function) else 1)
    compared_at = []
    tell = lambda line: " FedProx, seed 0:" in line and compared_at.append(runner.now())
    assert not rs.Study("s", VARIANTS, tune={"trials": 7}).run(None, tell=tell).tuning.failed
    assert compared_at[0] < runner.now() - 2000


@pytest.mark.slow
def test_every_run_has_a_name_for_messages(monkeypatch):
    names = []
    pool = on_late_workers(monkeypatch, lambda _: names.extend(c.name for c in pool._unanswered) or 1).pool
    sweep(None)
    study(None)
    assert {"the trial lr=0.03, seed 1, and 1 more in its group", "the run FedProx-1"} <= set(names)


@pytest.mark.slow
@pytest.mark.parametrize("job", [sweep, tuned, regimes])
def test_a_job_that_is_stopped_again_and_again_repeats_no_round(job, monkeypatch, tmp_path):
    monkeypatch.setattr("tuning.sweeps.running.try_metric", lambda _: None)  # its one round belongs to no run
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # nor do those that check stored runs
    rounds = Rounds(monkeypatch)
    whole = job(tmp_path / "a")
    needed, rounds.number = rounds.number, 0
    rounds.stops = range(1, needed, needed // 2 | 1)
    for _ in rounds.stops:
        with pytest.raises(KeyboardInterrupt):
            job(tmp_path / "b")
    require_same(job(tmp_path / "b"), whole)
    assert rounds.number == needed
    assert not list(tmp_path.rglob(".checkpoints"))


@pytest.mark.slow
def test_a_damaged_checkpoint_costs_only_its_rounds(monkeypatch, tmp_path):
    Rounds(monkeypatch).stops = [3]
    with pytest.raises(KeyboardInterrupt):
        sweep(tmp_path / "s")
    next(tmp_path.rglob("rows-0.safetensors")).write_bytes(b"")
    require_same(sweep(tmp_path / "s"), sweep(None))


def test_a_stack_is_stored_whole_before_anything_is_said_of_it(tmp_path):
    stored = []
    count = lambda: sum(file.read_text().count("\n") for file in tmp_path.glob("s/trials.jsonl"))
    sweep(tmp_path / "s", tell=lambda _: stored.append(count()))
    assert set(stored) == {0, 2, 3, 5, 6}


@pytest.mark.slow
@pytest.mark.parametrize("has_workers", [False, True])
def test_a_failed_run_stops_no_other_in_any_tool(has_workers, monkeypatch, tmp_path):
    if has_workers:
        on_late_workers(monkeypatch, lambda _: 1)
    broken = training(Brittle(lr=0.1, breaks=0.1))
    swept = rs.tuning.sweep(broken, {LR: [0.1, 0.2]}, folder=None)
    assert sorted(run.status for run in swept.runs) == ["failed", "finished"]
    with pytest.raises(RuntimeError, match="broken at"):
        rs.Study("s", {"broken": broken, "sound": BASE}).run(tmp_path)
    assert rs.Result.read(tmp_path / "sound-0").status == "finished"
    assert "failed, and might" in rs.Study("s", {"it": broken}, tune={"trials": 4}).run(None).table("text")
    for measure in ({}, {"budget": None, "target": 2.0, "max_rounds": 32}):
        probe = rs.tuning.regimes(broken, **PROBE | {"values": [4, 8]} | measure)
        assert "Incomplete" in probe.text()
        assert "broken at 0.1" in probe.errors[0]
        assert probe.table()["lr"].notna().all()


@pytest.mark.parametrize(
    "make",
    [
        lambda: rs.Study("s", VARIANTS, seeds=10**9),
        lambda: rs.Study("s", VARIANTS, tune={"recheck": 10**5}),
        lambda: rs.tuning.sweep(BASE, {LR: [0.1]}, seeds=10**9),
        lambda: rs.tuning.regimes(BASE, **PROBE | {"seeds": 10**9}),
    ],
)
def test_limits_hold_in_python(make):
    with refused("at most 10,000 experiments"):
        make()


def test_what_would_end_a_study_later_is_refused_before_its_tuning(monkeypatch, tmp_path):
    rounds = Rounds(monkeypatch)
    with refused("study.columns names 'acuracy'.*accuracy"):
        tuned(None, columns=("acuracy",))
    (tmp_path / "SCAFFOLD-1").mkdir()
    (tmp_path / "SCAFFOLD-1" / "metrics.jsonl").write_text("mine")
    with refused("SCAFFOLD-1 is not empty"):
        tuned(tmp_path)
    assert rounds.number == 0


@pytest.mark.parametrize("rule", [rs.rules.Scaffold(), rs.rules.Ditto(lam=0.1)])
def test_a_trial_copies_its_rows_near_a_budget_only_if_they_are_measured(rule, monkeypatch):
    is_measured = isinstance(rule, rs.rules.Ditto)
    sim = tiny(rule=rule, rounds=99, evaluate_every=99, stop=(rs.Stop(client_updates=33),))
    sim = sim.replaced({"evaluation.test": 0.2}) if is_measured else sim
    expected, copies, save = sim.run(None).metrics, [], LocalWorkerGroup.save_rows
    monkeypatch.setattr(LocalWorkerGroup, "save_rows", lambda *given: copies.append(1) or save(*given))
    found = rs.tuning.sweep(sim.replaced({"evaluation.validation": 0}), {LR: [0.1]}, folder=None)
    measured = list(expected.filter(like="loss"))
    require_same(found.curves()[measured], expected[measured])
    assert bool(copies) == is_measured

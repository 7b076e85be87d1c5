"""The length that a budget allows, and what is written for it, judged by whole runs."""

import dataclasses
import functools
import signal

import pandas as pd
import pytest
import torch

import raysim as rs
from raysim.optimizers import SGD, Cosine, StableDecay, Step, WarmUp
from tests.jobs.study.pairs import arrays
from tests.jobs.study.rules import with_rule
from tests.support.experiments import as_swept
from tests.tuning.parts import LR

pytestmark = pytest.mark.usefixtures("blank_figures")


def small(lr=None, rounds=40, **changes):
    local = rs.Local(SGD(lr or Cosine(0.2, rounds)), steps=2, batch_size=8)
    fields = {"data": arrays(False, False), "partition": rs.partitions.IID(4), "model": rs.models.Linear()}
    return rs.Simulation(**fields | {"local": local, "rounds": rounds} | changes)


@dataclasses.dataclass(frozen=True)
class Fragile(rs.rules.Averaging):
    fails: bool = False

    def round(self, clients, server):
        return 1 / 0 if self.fails else super().round(clients, server)


def rate(experiment):
    return experiment.local.optimizer.lr


@pytest.fixture
def pilots(monkeypatch):
    """The limit of rounds of each run that a job makes in memory and without progress, as it does its pilots."""
    run, limits = rs.Simulation.run, []

    def noted(simulation, *given, **options):
        if options == {"progress": False}:
            limits.append(simulation.rounds)
        return run(simulation, *given, **options)

    monkeypatch.setattr(rs.Simulation, "run", noted)
    return limits


def within(experiment, **budget):
    """The experiment as a study runs it within a budget."""
    [(*_, planned)] = rs.Study("s", {"a": experiment}, budget=budget).experiments(rs.Placement())
    return planned


@pytest.mark.parametrize(
    ("written", "rounds", "expected"),
    [
        (Cosine(0.2, 40), 10, Cosine(0.2, 10)),
        (Cosine(0.2, 40), 90, Cosine(0.2, 90)),
        (Cosine(0.2, 25, final=0.1), 10, Cosine(0.2, 10, final=0.1)),
        (Cosine(0.2, 5), 10, Cosine(0.2, 5)),
        (Cosine(0.2, 25), 90, Cosine(0.2, 25)),
        (Cosine(0.2, 400), 10, Cosine(0.2, 400)),
        (StableDecay(0.2, steps=80), 10, StableDecay(0.2, steps=20)),
        (WarmUp(4, Cosine(0.2, 36)), 10, WarmUp(4, Cosine(0.2, 6))),
        (WarmUp(8, Cosine(0.2, 40)), 10, WarmUp(5, Cosine(0.2, 5))),
        (WarmUp(4, 0.2), 10, WarmUp(4, 0.2)),
        (Step(0.2, every=20), 10, Step(0.2, every=20)),
    ],
)
def test_schedules_of_a_run_of_40_rounds(written, rounds, expected):
    planned = within(small(written), rounds=rounds)
    assert (rate(planned), planned.rounds) == (expected, rounds)


def test_steps_are_counted_in_epochs_too():
    by_epochs = lambda steps: small(local=rs.Local(SGD(Cosine(0.2, steps=steps)), epochs=1, batch_size=10))
    assert rate(within(by_epochs(40 * 5), rounds=10)).steps == 50


@pytest.mark.slow
def test_along_rounds_the_schedule_after_a_warm_up_is_stretched_too():
    block = {
        "along": "rounds",
        "values": [4, 8],
        "over": {"local.batch_size": [8]},
        "seeds": 1,
        "metric": "loss",
    }
    probe = rs.tuning.regimes(small(WarmUp(2, Cosine(0.2, 2)), 4), **block)
    stretched = small(WarmUp(4, Cosine(0.2, 4)), 8).run(None)
    assert probe.table()["loss"].iloc[-1] == pytest.approx(stretched.metrics["loss"].iloc[-1])


# One rule of each family, and those whose costs change from round to round.
FAMILIES = ["Averaging", "Scaffold", "Ditto", "FedProto", "HeteroFL", "Gossip", "ADPSGD", "FedBuff", "CFL"]
UNSTEADY = ["DESLOC", "GossipAGA", "Hierarchical", "Leader", "Scaffnew", "StreamingDiLoCo"]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("name", FAMILIES + UNSTEADY)
def test_each_kind_of_rule_gets_the_rounds_of_a_whole_run(name):
    """A rule whose costs change after its first rounds must not be taken for a steady one."""
    plain = with_rule(name, rounds=11, devices=rs.Devices(step_seconds=0.5, up=1e5))
    plain = plain.replaced({LR: Cosine(0.01, 11)})
    costs = plain.run(None).metrics[["bits_up", "bits_down", "examples_seen", "sim_seconds"]]
    steps = costs.diff()[2:]
    cost = (steps.std() / steps.mean()).idxmax()  # the least steady one
    limit = 1.0001 * costs[cost][9]
    assert within(plain, **{cost: limit}).rounds == (costs[cost] <= limit).sum() - 1


@pytest.mark.slow
def test_steady_costs_take_a_short_pilot_and_trials_share_it(pilots):
    rs.Study("s", {"a": small()}, 1, tune={"trials": 5, "recheck": 0}, budget={"client_updates": 50}).run(
        None
    )
    assert pilots == [4, 4]  # one for the tuning, and one for the compared run


def test_no_pilot_without_anything_to_plan(pilots):
    study = rs.Study("s", {"a": small(0.2)}, budget={"client_updates": 50}).run(None)
    assert (pilots, study.variants["a"].rounds) == ([], 40)


def test_a_start_that_diverges_has_its_length_too():
    drawn = small(Cosine(1e38, 40), selection=rs.selection.Poisson(), cohort=2)
    sound = drawn.replaced({f"{LR}.lr": 0.1}, stop=[rs.Stop(client_updates=30)]).run(None)
    assert within(drawn, client_updates=30).rounds == sound.metrics["round"].iloc[-1] < 40


@pytest.mark.slow
@pytest.mark.parametrize(
    "job",
    [
        lambda folder: rs.Study("s", {"a": small()}, 1, budget={"client_updates": 50}).run(folder),
        lambda folder: rs.tuning.sweep(
            small(), {f"{LR}.lr": [0.3]}, at={"client_updates": 50}, folder=folder
        ),
    ],
    ids=["study", "sweep"],
)
def test_nothing_is_compared_after_a_pilot_has_failed(job, monkeypatch, tmp_path):
    with monkeypatch.context() as broken:
        run = rs.Simulation.run
        broken.setattr(
            rs.Simulation, "run", lambda it, *a, **k: 1 / 0 if it.rounds == 4 else run(it, *a, **k)
        )
        with pytest.raises(ZeroDivisionError, match="pilot run"):
            job(tmp_path / "job")
    assert job(tmp_path / "job").table()["loss"].tolist() == job(None).table()["loss"].tolist()


@pytest.mark.slow
def test_a_sweep_goes_on_after_a_configuration_that_fails_like_its_pilot():
    found = rs.tuning.sweep(
        small(rule=Fragile()), {"rule.fails": [False, True]}, at={"client_updates": 50}, folder=None
    )
    assert sorted(run.status for run in found.runs) == ["failed", "finished"]


@pytest.mark.slow
def test_a_finished_study_is_read_without_pilots_and_whatever_its_limit(tmp_path, pilots):
    def study(rounds, seeds=2):
        drawn = small(rounds=rounds, selection=rs.selection.Poisson(), cohort=2)
        return rs.Study("s", {"a": drawn, "b": small(rounds=rounds)}, seeds, budget={"client_updates": 31})

    first = study(40).run(tmp_path).table()
    pilots.clear()
    pd.testing.assert_frame_equal(study(40).read(tmp_path).table(), first)
    assert not pilots
    pd.testing.assert_frame_equal(study(400).run(tmp_path).table(), first)
    assert len(pilots) <= 2  # a Poisson sample may have left room for a mean round
    assert study(40, seeds=3).run(tmp_path).table()["runs"].tolist() == [3, 3]


@pytest.mark.slow
@pytest.mark.parametrize("tune", [None, {"search": "random", "over": {f"{LR}.lr": [0.3]}}])
def test_runs_that_ended_early_or_are_missing_are_read_without_pilots(tmp_path, pilots, tune):
    def study(seeds):
        early = small(stop=(rs.Stop(patience=1, min_change=10),))
        return rs.Study(
            "s", {"early": early, "whole": small()}, seeds, budget={"client_updates": 50}, tune=tune
        )

    first = study(2).run(tmp_path)
    assert first.runs["early"][0]["round"].iloc[-1] < first.variants["early"].rounds == 12
    pilots.clear()
    read = study(3).read(tmp_path)
    assert read.table()["loss"].equals(first.table()["loss"])
    assert not pilots
    assert [each.rounds for *_, each in read.experiments()] == [12] * 6


@pytest.mark.slow
def test_more_rounds_for_an_unspent_budget_are_another_run(tmp_path):
    study = lambda rounds: rs.Study("s", {"a": small(rounds=rounds)}, budget={"client_updates": 50})
    assert "Raise rounds" in study(5).run(tmp_path).table("text")
    with pytest.raises(rs.ConfigError, match="--fresh"):
        study(40).run(tmp_path)


@pytest.mark.slow
def test_a_tuned_study_resumes_with_its_lengths(tmp_path):
    experiment = small(data=rs.data.Digits(test=100))  # a file can name these
    study = lambda: rs.Study("s", {"a": experiment}, 2, tune={"trials": 6}, budget={"client_updates": 50})
    lines = []

    def tell(line):
        lines.append(line)
        if len(lines) == 6:
            signal.raise_signal(signal.SIGINT)

    with pytest.raises(KeyboardInterrupt):
        study().run(tmp_path, tell=tell)
    numbers = lambda each: each.table().drop(columns="seconds")
    pd.testing.assert_frame_equal(numbers(study().run(tmp_path)), numbers(study().run(None)))
    stored = rs.tuning.Sweep.read(tmp_path / "tuning" / "a")
    assert (rate(stored.best()).rounds, {run.length for run in stored.runs}) == (12, {12})


def test_a_length_that_a_sweep_varies_stays():
    found = rs.tuning.sweep(small(), {f"{LR}.rounds": [20, 40]}, at={"client_updates": 50}, folder=None)
    assert found.table()["loss"].nunique() == 2


@pytest.mark.slow
def test_ray_tune_plans_the_same_lengths(ray_session):
    found = rs.tuning.sweep(small(), {f"{LR}.lr": [0.3]}, at={"client_updates": 50}, folder=None, how="tune")
    [run] = found.runs
    single = as_swept(small(Cosine(0.3, 12), 12)).run(None).metrics["loss"].iloc[-1]
    assert (run.length, run.rows[-1]["loss"]) == (12, pytest.approx(single, rel=1e-5))


def kept_scheduler():
    scheduler = functools.partial(torch.optim.lr_scheduler.StepLR, step_size=5)
    optimizer = functools.partial(torch.optim.SGD, lr=0.2)
    return small(local=rs.Local(optimizer, scheduler=scheduler, keep_state=True, steps=2, batch_size=8))


NOISE = [rs.privacy.GaussianMechanism(clip=rs.privacy.Clip(1.0), at="client", epsilon=500.0)]
HALF = {"budget": {"client_updates": 50}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("experiment", "options", "said"),
    [
        (
            small(),
            {"target": {"accuracy": 0.5}},
            "lr.rounds ends after round 40, whenever the runs reach the target",
        ),
        (small(0.2, uplink=NOISE), {"target": {"accuracy": 0.4}}, "the noise is planned for 40 rounds"),
        (small(0.2, uplink=NOISE), {"budget": {"epsilon": 100}}, "the noise is planned for 40 rounds"),
        (small(stop=[rs.Stop(patience=1, min_change=1.0)]), {}, "ends after round 40, whenever the runs end"),
        (small(Cosine(0.2, 5)), HALF, "ends after round 5,"),
        (small(Step(0.2, every=20)), HALF, "local.optimizer.lr stays as written"),
        (kept_scheduler(), HALF, "local.scheduler stays as written"),
    ],
)
def test_what_cannot_be_planned_is_named(experiment, options, said):
    variants = {"a": experiment, "b": experiment.replaced(cohort=2)}
    assert said in rs.Study("s", variants, **options).run(None).table("text")


@pytest.mark.slow
@pytest.mark.parametrize(("rounds", "is_planned"), [(5, False), (40, True)])
def test_only_a_schedule_that_has_changed_is_called_planned(rounds, is_planned):
    said = []
    study = rs.Study("s", {"a": small(Cosine(0.2, rounds))}, **HALF).run(None, tell=said.append)
    assert ["planned for" in text for text in (study.table("text"), " ".join(said))] == [is_planned] * 2


@pytest.mark.slow
def test_a_sweep_names_it_too():
    notes = lambda at: " ".join(rs.tuning.sweep(small(), {f"{LR}.lr": [0.3]}, at=at, folder=None).notes())
    assert "ends after round 40" in notes({"accuracy": 0.5})
    assert "ends after" not in notes({"client_updates": 50}) + notes("last")


@pytest.mark.slow
def test_regimes_show_epsilon_and_plan_the_prediction():
    block = {"along": "cohort", "values": [1, 2, 3, 4], "trials": 2, "seeds": 1, "tolerance": 10.0}
    probe = rs.tuning.regimes(small(uplink=NOISE), budget={"client_updates": 25}, **block)
    assert probe.table()["rounds"].tolist() == [25, 12, 8, 6]
    assert probe.table()["run_epsilon"].tolist() == pytest.approx([500] * 4, rel=0.01)
    assert "epsilon of one run" in probe.printed().columns
    assert (probe.predict(4).rounds, rate(probe.predict(4)).rounds) == (6, 6)
    block["values"] = [3, 4]
    to_target = rs.tuning.regimes(small(0.2, uplink=NOISE), target=0.9, max_rounds=12, **block)
    assert "planned for 12 rounds" in to_target.text()

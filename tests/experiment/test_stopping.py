"""Stop rules end a run where a plain loop over its metrics does, also after an interruption."""

import math
from dataclasses import dataclass

import pandas as pd
import pytest

import raysim as rs
from raysim._coordinator import run_driver
from raysim._coordinator.worker_group import HostLost, LocalWorkerGroup
from raysim._exchange.evaluation.metric_interface import Metric
from raysim._experiment.stop_rules import why_over
from raysim._report.progress import RunProgress
from tests.coordinator.run_folder.damage import Killed
from tests.coordinator.run_folder.runs import KEPT, refused, watched
from tests.support.commands import call
from tests.support.experiments import digits, diverging, same
from tests.support.workers import Hosts

ROUNDS = 30
SLOW = rs.Devices(speed=rs.devices.LogNormal(), step_seconds=0.1)
WHOLE = rs.Evaluation(validation=0)  # so that runs with and without patience train alike


def experiment(**changes):
    """Clients that keep optimiser state, with simulated time."""
    return digits(**{"rounds": ROUNDS, "devices": SLOW, "local": KEPT, "evaluation": WHOLE} | changes)


@pytest.fixture(scope="module")
def whole():
    """Metrics of the same run without stop rules, evaluated after every round."""
    return experiment().run(None).metrics


def last_round(table, rule, every):
    """The round after which a rule ends a run that is evaluated every so many rounds."""
    best, since = None, 0
    for row in table.to_dict("records"):
        round = row["round"]
        if any(row[name] > limit for name, limit in rule.items() if name in row):
            return round - 1
        if round % every and round != ROUNDS:
            continue
        if rule.get("target") == {"accuracy": 0.8} and row["accuracy"] >= 0.8:
            return round
        if rule.get("target") == {"loss": 0.9} and row["loss"] <= 0.9:
            return round
        if "patience" in rule and (round or rule.get("metric") != "train_loss"):
            value = row[rule.get("metric", "loss")] * (-1 if rule.get("metric") == "accuracy" else 1)
            if best is None or value < best - rule.get("min_change", 0):
                best, since = value, 0
            else:
                since += 1
            if since == rule["patience"]:
                return round
    return ROUNDS


RULES = [
    {"target": {"accuracy": 0.8}},
    {"target": {"loss": 0.9}},
    {"patience": 1, "metric": "accuracy"},
    {"patience": 2, "min_change": 0.1},
    {"patience": 2, "min_change": 0.2, "metric": "train_loss"},
    {"bits_up": 4e6},
    {"bits_down": 3e6},
    {"client_updates": 50},
    {"sim_seconds": 20.0},
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "every"), [*((rule, 1) for rule in RULES), *((rule, 4) for rule in RULES[1::2])], ids=str
)
def test_a_run_ends_where_a_loop_over_its_metrics_does(whole, rule, every):
    end = last_round(whole, rule, every)
    assert 0 < end < ROUNDS
    result = experiment(stop=[rs.Stop(**rule)], evaluate_every=every).run(None)
    evaluated = whole["round"].isin([*range(0, end, every), end])
    expected = whole[evaluated].drop(columns="seconds").reset_index(drop=True)
    pd.testing.assert_frame_equal(result.metrics.drop(columns="seconds"), expected, check_exact=True)
    assert (result.status, result.totals["round"]) == ("finished", end)
    assert result.reason == why_over(result.simulation, result.metrics.to_dict("records"))


@pytest.mark.slow
def test_the_first_rule_that_holds_ends_the_run(whole):
    rules = [rs.Stop(**rule) for rule in RULES]
    ends = [last_round(whole, rule, 1) for rule in RULES]
    result = experiment(stop=rules).run(None)
    assert result.totals["round"] == min(ends)
    assert why_over(experiment(stop=rules), result.metrics.to_dict("records")) == result.reason


def test_a_run_that_no_rule_ends_has_no_reason():
    result = digits(rounds=2, stop=[rs.Stop(bits_up=1e12), rs.Stop(target={"accuracy": 1.0})]).run(None)
    assert (result.totals["round"], result.reason) == (2, "")
    diverged = diverging(stop=[rs.Stop(patience=100)]).run(None)
    assert (diverged.status, diverged.reason) == ("diverged", "")


def test_seconds_are_those_in_rounds():
    result = digits(rounds=10_000, stop=[rs.Stop(seconds=0.2)]).run(None)
    assert result.seconds <= 0.2
    assert "200 ms" in result.reason


# ---- hosts, interruptions ----------------------------------------------------------------------------------------

BUDGET = {
    "stop": [rs.Stop(client_updates=60), rs.Stop(patience=20)],
    "evaluate_every": 3,
    "checkpoint_every": 2,
}
"""Ends after round 7 with 56 updates, between two evaluations and between two checkpoints."""


@pytest.fixture(scope="module")
def ended():
    result = experiment(**BUDGET).run(None)
    assert result.metrics["round"].tolist() == [0, 3, 6, 7]
    return result


@pytest.mark.slow
def test_two_hosts_end_it_after_the_same_round(ended, monkeypatch):
    def start(ready, *_):
        fleet = Hosts(ready.setup, 2)
        fleet.close = lambda: None
        return fleet

    monkeypatch.setattr(run_driver, "start_worker_group", start)
    result = experiment(**BUDGET).run(None)
    assert same(result, ended)
    assert result.reason == ended.reason


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Client actor 0 died")
@pytest.mark.parametrize("folder", [True, False])
def test_a_host_that_dies_in_the_last_round_changes_nothing(ended, monkeypatch, tmp_path, folder):
    real, lost = LocalWorkerGroup.evaluate, iter([False, False, False, True])

    def evaluate(self, x_P, *part):
        if next(lost, False):
            raise HostLost("Client actor 0 died (Why) and started anew.")
        return real(self, x_P, *part)

    monkeypatch.setattr(LocalWorkerGroup, "evaluate", evaluate)
    assert same(experiment(**BUDGET).run(tmp_path / "run" if folder else None), ended)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "round"),
    [("metrics", 0), ("round", 5), ("round", 6), ("metrics", 7), ("round", 7), ("checkpoint", 7)],
)
def test_a_killed_run_ends_after_the_same_round(ended, tmp_path, kind, round):
    def watch(event):
        if (event["kind"], event.get("round")) == (kind, round):
            raise Killed

    with pytest.raises(Killed):
        watched(experiment(**BUDGET), tmp_path, watch)
    result = rs.resume(tmp_path)
    assert same(result, ended)
    assert (result.status, result.reason) == ("finished", ended.reason)


@pytest.mark.slow
def test_a_run_that_was_killed_after_its_last_checkpoint_stays_over(tmp_path):
    """Another round might be quick enough for the budget."""
    last = []

    def watch(event):
        if event["kind"] == "checkpoint":
            last.append(event.round)
            raise Killed

    with pytest.raises(Killed):
        watched(digits(rounds=10_000, stop=[rs.Stop(seconds=0.2)]), tmp_path, watch)
    result = rs.resume(tmp_path)
    assert [result.totals["round"]] == last
    assert "200 ms" in result.reason


PRIVATE = rs.privacy.GaussianMechanism(noise_multiplier=20.0, clip=rs.privacy.Clip(norm=0.5), delta=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("entry", [{"epsilon": 1.0}, {"target": {"epsilon": 1.0}, "mode": "max"}])
def test_epsilon_is_a_budget(entry):
    private = {"uplink": (PRIVATE,), "cohort": None, "rule": rs.rules.Averaging(weighting="uniform")}
    whole = digits(rounds=20, **private).run(None).metrics
    end = int(whole["round"][whole["epsilon"] <= 1.0].max())
    assert 3 < end < 20
    result = digits(rounds=20, **private, stop=[rs.Stop(**entry)]).run(None)
    assert result.totals["round"] == end
    assert result.metrics["epsilon"].iloc[-1] == whole["epsilon"][end] <= 1.0
    with refused("Simulation.uplink has none"):
        digits(stop=[rs.Stop(**entry)])


@pytest.mark.slow
def test_a_round_that_costs_far_more_than_all_before_is_undone():
    """Client 0 is 1,000 times slower, and is first drawn in a later round."""
    slow = rs.Devices(speed=rs.devices.Chosen(clients=(0,), value=0.001))
    whole = experiment(devices=slow).run(None)
    first = int((whole.metrics["sim_seconds"] > 1000).idxmax()) - 1
    assert first > 1
    result = experiment(devices=slow, stop=[rs.Stop(sim_seconds=1000)]).run(None)
    assert result.totals["round"] == first
    assert same(result, experiment(devices=slow, rounds=first).run(None))


@pytest.mark.slow
def test_a_run_that_a_budget_ended_resumes_without_the_undone_round(tmp_path):
    experiment(stop=[rs.Stop(client_updates=60)]).run(tmp_path / "run")
    assert same(rs.resume(tmp_path / "run", experiment(rounds=10)), experiment(rounds=10).run(None))


def test_a_budget_below_the_first_round_leaves_the_model_as_it_was():
    result = digits(stop=[rs.Stop(client_updates=7)]).run(None)
    assert (result.status, result.metrics["round"].tolist()) == ("finished", [0])
    assert result.totals["bits_up"] == 0


# ---- resuming ----------------------------------------------------------------------------------------------------


@pytest.fixture
def over(tmp_path):
    """A run that a budget ended after round 7, and its experiment."""
    sim = digits(rounds=12, stop=[rs.Stop(client_updates=60)])
    return sim, sim.run(tmp_path / "run").folder


@pytest.mark.slow
def test_the_reason_is_shown_wherever_the_run_is(over, capsys, tmp_path):
    _, folder = over
    result = rs.Result.read(folder)
    assert "60 after round 7" in result.reason
    RunProgress(12, shown=True).on_result(result)
    assert result.reason in " ".join(capsys.readouterr().out.split())
    digits(rounds=9).run(tmp_path / "other")
    call("compare", str(folder), f"{tmp_path}/other", "--out", f"{tmp_path}/f.png")
    assert result.reason in capsys.readouterr().err


@pytest.mark.slow
def test_a_run_that_is_over_resumes_only_with_other_rules(over):
    sim, folder = over
    reason = rs.Result.read(folder).reason
    with refused(rf"{reason}.*raysim resume .*stop="):
        rs.resume(folder)
    again = rs.resume(folder, sim)
    assert same(again, rs.Result.read(folder))
    assert (again.totals["round"], again.reason) == (7, reason)
    more = rs.resume(folder, sim.replaced(rounds=50))
    assert (more.totals["round"], more.status) == (7, "finished")


@pytest.mark.slow
def test_other_rules_are_kept_for_the_next_resumption(over):
    sim, folder = over
    other = sim.replaced(stop=[rs.Stop(client_updates=70)])

    def watch(event):
        if event["kind"] == "round":
            raise Killed

    with pytest.raises(Killed):
        run_driver.drive_run(other, folder, resume=True, log=run_driver.EventLog(watch))
    assert same(rs.resume(folder), other.run(None))
    assert same(rs.resume(folder, sim.replaced(stop=())), sim.replaced(stop=()).run(None))
    assert rs.Result.read(folder).reason == ""


def test_a_target_that_was_reached_before_ends_a_resumed_run_at_once(tmp_path):
    sim = digits(rounds=10, evaluate_every=2)
    first = sim.run(tmp_path / "run")
    at = int(first.metrics["round"][first.metrics["accuracy"] >= 0.3].iloc[0])
    assert at < 10
    result = rs.resume(tmp_path / "run", sim.replaced(rounds=99, stop=[rs.Stop(target={"accuracy": 0.3})]))
    assert result.totals["round"] == 10
    assert f"30.0 % after round {at}" in result.reason


def test_rules_that_were_edited_in_the_folder_are_refused(over):
    _, folder = over
    file = folder / "experiment.yaml"
    assert "client_updates: 60.0" in file.read_text()
    file.write_text(file.read_text().replace("client_updates: 60.0", "client_updates: 600.0"))
    said = r"60\.0.*600\.0.*raysim resume .*stop="
    with refused(said):
        rs.resume(folder, overrides=["rounds=999"])
    with pytest.warns(UserWarning, match=said):
        rs.Result.read(folder)


# ---- written and refused -----------------------------------------------------------------------------------------


def test_rules_are_written_as_a_list_or_alone():
    sim = digits(stop=[rs.Stop(**rule) for rule in RULES if "sim_seconds" not in rule])
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    assert hash(sim.stop) == hash(rs.Simulation.from_yaml(sim.to_yaml()).stop)
    text = digits().to_yaml()
    for written in ("stop={bits_up: 1e9}", "stop=[{bits_up: 1e9}]"):
        assert rs.Simulation.from_yaml(text, [written]).stop == (rs.Stop(bits_up=1e9),)


LINEAR = {
    "data": rs.data.GaussianRegression(eigenvalues=(1.0, 0.5), examples=60, test=20, noise=0.1),
    "partition": rs.partitions.IID(clients=6),
    "model": rs.models.Linear(),
    "cohort": None,
}


@pytest.mark.parametrize(
    ("rule", "field"),
    [
        ({}, "patience"),
        ({"patience": 3, "seconds": 5.0}, "patience and seconds"),
        ({"target": {"accuracy": 0.5, "loss": 1.0}}, "target"),
        ({"target": {"accuracy": 95.0}}, "accuracy 95"),
        ({"target": {"loss": math.nan}}, "loss nan"),
        ({"target": {"bits_up": 1e9}}, r"stop: \[\{bits_up"),
        ({"patience": 3, "metric": "round"}, "rounds"),
        ({"patience": 0}, "patience"),
        ({"patience": 3, "min_change": -1.0}, "min_change"),
        ({"seconds": math.inf}, "seconds"),
        ({"bits_up": 0.0}, "bits_up"),
        ({"seconds": 5.0, "metric": "accuracy"}, "metric"),
        ({"seconds": 5.0, "mode": "min"}, "mode"),
    ],
)
def test_a_rule_without_a_meaning_is_refused(rule, field):
    with refused(field):
        rs.Stop(**rule)


@pytest.mark.parametrize(
    ("rule", "cure"),
    [
        ({"sim_seconds": 5.0}, r"stop\[0\].*devices: "),
        ({"target": {"val_accuracy": 0.5}}, "validation: 0.1"),
        ({"patience": 3, "metric": "fairness"}, "mode: max"),
    ],
)
def test_a_metric_that_the_experiment_cannot_have_is_refused(rule, cure):
    with refused(cure):
        digits(stop=[rs.Stop(**rule)])


@dataclass(frozen=True)
class Regret(Metric):
    """Less is better.

    Paper: none.
    """

    better = "min"


def test_a_users_metric_has_its_own_direction():
    evaluation = rs.Evaluation(validation=0.1, metrics=(Regret(),))
    for column in ("regret", "val_regret", "own_regret_worst"):
        [rule] = digits(evaluation=evaluation, stop=[rs.Stop(patience=3, metric=column)]).stop
        assert rule.better(digits(evaluation=evaluation)) == "min"


def test_accuracy_is_refused_for_regression_before_anything_is_written(tmp_path):
    with refused("SquaredError"):
        digits(**LINEAR, stop=[rs.Stop(target={"accuracy": 0.5})]).run(tmp_path / "run")
    assert not (tmp_path / "run").exists()


def test_a_metric_that_is_not_measured_is_refused_after_the_first_round():
    with refused("macro_f1.*Known: loss, accuracy"):
        digits(stop=[rs.Stop(patience=3, metric="macro_f1", mode="max")]).run(None)
    digits(rounds=2, stop=[rs.Stop(patience=3, metric="train_loss")]).run(None)


def test_patience_watches_validation_examples_unless_there_may_be_none():
    patient = [rs.Stop(patience=2, min_change=10.0)]
    held = digits(
        partition=rs.partitions.IID(clients=30), evaluation=rs.Evaluation(validation=0.2), stop=patient
    )
    assert held.run(None).reason.startswith("validation loss has not improved")
    assert digits(stop=patient, evaluation=WHOLE).run(None).reason.startswith("test loss has not improved")


def test_a_metric_of_regression_can_be_watched():
    sim = digits(
        data=rs.data.GaussianRegression(),
        partition=rs.partitions.IID(clients=4),
        model=rs.models.Linear(),
        cohort=None,
        evaluation=rs.Evaluation(metrics=(rs.metrics.R2(),)),
        stop=[rs.Stop(patience=1, metric="r2", min_change=10.0)],
    )
    assert sim.run(None).reason.startswith("validation r2 has not improved")

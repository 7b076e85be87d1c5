"""An ε without a budget is NaN if it fails, with the reason, also after resuming; parts read their own reports."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch

import raysim as rs
from raysim import parts
from raysim._coordinator.privacy.epsilon_validity import PrivacyGuarantee
from raysim._experiment.stop_rules import Ending
from tests.privacy.own_parts import Adding, update
from tests.privacy.unrelated_data import FIRST, OPTIONS, Overlapping, experiment
from tests.selection.small import clients
from tests.support.experiments import digits

P = rs.privacy
EQUAL = rs.rules.Averaging(weighting="uniform")
ADDED = P.GaussianMechanism(2.0, neighbours="add_or_remove")


@pytest.mark.slow
@pytest.mark.parametrize(("level", "column"), [("server", "epsilon"), ("examples", "example_epsilon")])
def test_one_round_without_noise_ends_the_guarantee_for_good(level, column, tmp_path):
    sim = experiment(level, rule=Adding("reports", only_in=1), rounds=3)
    with pytest.warns(UserWarning, match=f"and {column} is NaN: Adding reads the clients' train_loss"):
        sim.run(tmp_path / "run")
    result = rs.resume(tmp_path / "run", sim.replaced(rounds=4))
    assert result.status == "finished"
    assert result.metrics[column].notna().tolist() == [False, True, False, False, False]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"rule": rs.rules.Averaging(weighting="examples")}, "weights"),
        ({"selection": rs.selection.RoundRobin()}, "not secret"),
        ({"cohort": None, "devices": rs.Devices(dropout=0.5)}, "not secret"),
        ({"uplink": [P.GaussianMechanism(2.0, at="client", neighbours="add_or_remove")]}, "sees who sends"),
    ],
)
def test_no_epsilon_for_an_added_client_that_shows(fields, reason):
    with pytest.warns(UserWarning, match=f"{reason}.*neighbours='replace'"):
        result = clients(**({"uplink": [ADDED], "rule": EQUAL} | fields)).run(None)
    assert result.metrics["epsilon"].isna().all()


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_patience_is_judged_by_the_metric_that_it_watches_by_default():
    fields = {"rule": rs.rules.Ditto(lam=0.1), "evaluation": rs.Evaluation(test=0.25)}
    sim = experiment("server", stop=[rs.Stop(patience=2)], **fields)
    [(_, metric, _)] = Ending(sim)._watched
    assert sim.run(None).metrics["epsilon"].notna().any() == (metric == "loss")


def test_no_epsilon_if_two_clients_have_the_same_example():
    assert experiment("examples", partition=Overlapping(0)).run(None).metrics["example_epsilon"].notna().any()
    with pytest.warns(UserWarning, match="an example more than once"):
        experiment("examples", partition=Overlapping(1)).run(None)


def test_kept_layers_are_trained_but_stay_out_of_the_servers_model(tmp_path):
    sim = experiment("server", **OPTIONS["kept layers"][1])
    result = sim.run(tmp_path / "run")
    initial = sim.initial_model()[1].weight
    assert torch.equal(result.weights(client="server")["1.weight"], initial)
    assert not torch.equal(result.weights(client=0)["1.weight"], initial)


@dataclass(frozen=True)
class Signed(parts.Rule):
    sign: int

    def round(self, clients, server):
        return server.at(clients.weighted(update, server.x_P, weight_C=np.array([1.0, 5.0 * self.sign])))


def test_noise_covers_a_negative_weight():
    plus, minus = (experiment("server", rule=Signed(sign), cohort=2).run(None).x_P for sign in (1, -1))
    torch.testing.assert_close(minus, plus)


# ---- reports -------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_an_idle_clip_does_not_change_an_adaptive_one():
    adaptive, idle = P.AdaptiveClip(0.01), P.Clip(1e3)
    runs = [
        clients(uplink=uplink, rounds=5).run(None)
        for uplink in ([adaptive], [adaptive, idle], [idle, adaptive])
    ]
    assert all(run.metrics["clip_norm"].equals(runs[0].metrics["clip_norm"]) for run in runs)


def reporting(cohort, x_P):
    cohort.report("clipped", torch.full((len(cohort),), 7.0))
    return cohort.update(x_P)


@dataclass(frozen=True)
class Reporting(parts.Rule):
    def round(self, clients, server):
        change_P = clients.mean(reporting, server.x_P)
        assert (clients.reports["clipped"] == 7).all()
        clients.run(reporting, server.x_P)
        return server.at(server.x_P + change_P)


def test_a_rule_and_a_transform_each_read_their_own_report():
    sim = clients(uplink=[P.AdaptiveClip(0.01)], rounds=3)
    assert (
        sim.replaced(rule=Reporting())
        .run(None)
        .metrics["clip_norm"]
        .equals(sim.run(None).metrics["clip_norm"])
    )


# ---- runs of earlier releases --------------------------------------------------------------------------------------

EARLIER = {
    "plain": (experiment("server"), True),
    "DP-SGD": (experiment("examples", **FIRST), True),
    "Poisson": (clients(uplink=[ADDED], rule=EQUAL, selection=rs.selection.Poisson()), True),
    "fixed size": (clients(uplink=[ADDED], rule=EQUAL), False),
    "weights": (clients(uplink=[ADDED], cohort=None, rule=rs.rules.Averaging(weighting="examples")), False),
    "late": (experiment("client", **FIRST), False),
    "kept": (experiment("server", **OPTIONS["kept layers"][1]), True),
    "reestimated": (experiment("server", **OPTIONS["reestimated"][1]), False),
    "before": (experiment("server", before=[P.AdaptiveClip(1.0)]), False),
    "two clips": (experiment("client", after=[P.AdaptiveClip(1.0), P.Clip(1.0)]), True),
    "period": (experiment("examples", **OPTIONS["adaptive period"][1]), False),
    "own rule": (experiment("server", rule=Adding("reports", only_in=0)), False),
}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize(("sim", "holds"), EARLIER.values(), ids=EARLIER)
def test_an_earlier_run_keeps_only_a_true_epsilon(sim, holds, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:  # those releases stored no verdict
        patch.setattr(PrivacyGuarantee, "update_server_state", lambda self, clients, before, after: after)
        sim.replaced(rounds=1).run(tmp_path / "run")
    monkeypatch.setenv(
        "RAYSIM_REPLAY", "0"
    )  # this folder has today's format, so its missing ε would be refused
    last = rs.resume(tmp_path / "run", sim.replaced(rounds=3)).metrics.iloc[-1]
    assert np.isfinite(last["example_epsilon" if sim.local.privacy else "epsilon"]) == holds


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        (
            {
                "local": rs.Local(rs.optimizers.Armijo(lr=1.0), steps=1),
                "devices": rs.Devices(),
                "stop": [rs.Stop(sim_seconds=9)],
            },
            "how long a client trains",
        ),
        (
            {"evaluation": rs.Evaluation(test=0.2, models=["tuned"]), "stop": [rs.Stop(patience=3)]},
            "watches .*loss",
        ),
    ],
    ids=["a line search's time", "patience on the clients' own models"],
)
def test_a_last_round_that_the_data_decide_has_no_epsilon(changes, reason):
    mechanism = rs.privacy.GaussianMechanism(clip=rs.privacy.Clip(1.0), noise_multiplier=1.0, delta=1e-5)
    simulation = digits(
        uplink=[mechanism], rule=rs.rules.Averaging(weighting="uniform"), cohort=None, rounds=1, **changes
    )
    with pytest.warns(UserWarning, match=reason):
        assert simulation.run(None).metrics["epsilon"].isna().iloc[-1]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("neighbours", ["replace", "add_or_remove"])
def test_a_sweep_has_the_epsilon_of_its_single_runs(neighbours):
    mechanism = rs.privacy.GaussianMechanism(
        clip=rs.privacy.Clip(1.0), noise_multiplier=1.0, neighbours=neighbours
    )
    simulation = digits(uplink=[mechanism], rule=rs.rules.Averaging(weighting="examples"), rounds=2)
    alone = simulation.run(None).metrics["epsilon"]
    assert alone.isna().iloc[-1] == (neighbours == "add_or_remove")
    runs = rs.tuning.sweep(simulation, {"local.optimizer.lr": [0.1, 0.2]}, folder=None).runs
    assert len(runs) == 2
    for run in runs:
        assert run.status == "finished"
        assert run.rows[-1].get("epsilon", float("nan")) == pytest.approx(alone.iloc[-1], nan_ok=True)


class ReadsLater(rs.rules.Averaging):
    def round(self, clients, server):
        after = super().round(clients, server)
        if server.round == 1:
            clients.note("worst", clients.reports["train_loss"].max())
        return after


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::UserWarning")
def test_tables_do_not_show_the_last_epsilon_that_held():
    mechanism = rs.privacy.GaussianMechanism(clip=rs.privacy.Clip(1.0), noise_multiplier=1.0)
    simulation = digits(uplink=[mechanism], rule=ReadsLater(), rounds=2)
    assert simulation.run(None).metrics["epsilon"].notna().tolist() == [False, True, False]
    study = rs.Study("late", {"one": simulation}, columns=["epsilon"]).run(None)
    sweep = rs.tuning.sweep(simulation, {"local.optimizer.lr": [0.1]}, metric="epsilon", folder=None)
    assert study.table()["epsilon"].isna().all()
    assert sweep.table()["run_epsilon"].isna().all()

"""The record of each round's clients: against plain formulas, on several hosts, after an interruption."""

import numpy as np
import pandas as pd
import pytest
import torch
from typer.testing import CliRunner

import raysim as rs
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.prepare import prepare
from raysim._coordinator.run_folder import cohort_table
from raysim._tools.cli import app
from tests.support.experiments import digits, diverging, same, stop_after
from tests.support.workers import Hosts

SLOW = rs.Devices(step_seconds=0.1, speed=rs.devices.Pareto(cap=30), up=1e6)
SGD = rs.optimizers.SGD(lr=0.1)
RUNS = {
    "averaging": {},
    "single steps": {"local": rs.Local(optimizer=SGD, steps=1, batch_size=8)},
    "gradients": {"rule": rs.rules.GradAlign(beta=0.1), "local": rs.Local(optimizer=SGD, steps=1)},
    "transforms": {
        "uplink": (
            rs.attacks.SignFlip(hostile=0.3),
            rs.privacy.Clip(norm=0.5),
            rs.compressors.TopK(fraction=0.1),
        )
    },
    "late clients": {"devices": SLOW, "waiting": rs.devices.Deadline(seconds=2)},
    "gossip": {"rule": rs.rules.Gossip(topology=rs.topologies.Ring()), "cohort": None},
    "own layers": {"model": rs.models.CNN((4, 8), 16, "batch"), "keep": ("norm*",)},
    "buffered": {"rule": rs.rules.FedBuff(buffer=3)},
    "one by one": {"rule": rs.rules.FedAsync()},
}


@pytest.mark.slow
@pytest.mark.parametrize("name", RUNS)
def test_a_record_changes_nothing_and_adds_up(name):
    plain, recorded = digits(**RUNS[name]).run(None), digits(record="clients", **RUNS[name]).run(None)
    assert same(plain, recorded)
    rounds = recorded.cohort().groupby("round")
    bits = rounds["bits_up"].sum().cumsum().to_numpy()
    np.testing.assert_allclose(bits, recorded.metrics["bits_up"][1:], rtol=1e-12)
    if name == "late clients":
        np.testing.assert_array_equal(rounds["late"].sum(), recorded.metrics["late"][1:])
    with pytest.raises(rs.ConfigError, match="record: clients"):
        plain.cohort(1)


def test_norms_and_cosines_are_those_of_the_updates_that_the_server_received():
    """The server's step is the mean of the updates, so each can be found by leaving the other client alone."""
    two = {
        "partition": rs.partitions.IID(clients=2),
        "cohort": None,
        "rounds": 1,
        "rule": rs.rules.Averaging(weighting="uniform"),
    }
    sim = digits(record="clients", uplink=(rs.attacks.SignFlip(hostile=(1,)),), **two)
    begin_P = prepare(sim).initial().double()
    step_P = sim.run(None).x_P.double() - begin_P
    honest_P = digits(**two).run(None).x_P.double() - begin_P
    updates = [step_P + honest_P, step_P - honest_P]  # (a - b)/2 + (a + b)/2 = a, and -b
    table = sim.run(None).cohort(1)
    assert table["hostile"].tolist() == [False, True]
    for update_P, norm, cosine in zip(updates, table["update_norm"], table["cosine"], strict=True):
        assert norm == pytest.approx(update_P.norm().item(), rel=1e-4)
        assert cosine == pytest.approx(torch.cosine_similarity(update_P, step_P, 0).item(), abs=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["averaging", "gossip", "buffered"])
def test_losses_before_and_after_are_those_of_the_servers_models(name):
    sim = digits(record="clients", rounds=2, **RUNS[name])
    (data, shards), result = sim.load(), sim.run(None)
    models = {
        "loss_before": sim.replaced(rounds=1).run(None).model(client="server"),
        "loss_after": result.model(client="server"),
    }
    for row in result.cohort(2).to_dict("records"):
        own = shards.start_N[row["client"]] + np.arange(row["examples"])
        x, y = torch.from_numpy(data.x_train[own]), torch.from_numpy(data.y_train[own])
        for column, model in models.items():
            assert row[column] == pytest.approx(
                torch.nn.functional.cross_entropy(model(x), y).item(), rel=1e-5
            )


@pytest.mark.slow
@pytest.mark.parametrize("name", ["averaging", "transforms", "buffered"])
def test_the_same_record_on_several_hosts(name):
    sim = digits(record="clients", **RUNS[name])
    ready = prepare(sim)
    run = Coordinator(ready, Hosts(ready.setup, 3))
    run.begin()
    pd.testing.assert_frame_equal(pd.concat(run.run().cohorts, ignore_index=True), sim.run(None).cohort())


@pytest.mark.slow
def test_an_interrupted_run_has_each_round_once(tmp_path, monkeypatch):
    monkeypatch.setattr(cohort_table, "PART", 10)  # also writes rounds between checkpoints
    sim = digits(record="clients", rounds=7, checkpoint_every=2)
    whole = sim.run(tmp_path / "whole").cohort()
    pd.testing.assert_frame_equal(whole, sim.run(None).cohort())
    with monkeypatch.context() as patch:
        stop_after(patch, 3)
        sim.run(tmp_path / "cut")
    with monkeypatch.context() as patch:  # fails after a round that is written already
        patch.setattr(Coordinator, "_checkpoint", lambda run: run.server.round < 6 or 1 / 0)
        with pytest.raises(ZeroDivisionError):
            rs.resume(tmp_path / "cut")
    assert rs.Result.read(tmp_path / "cut").cohort()["round"].max() > 3
    pd.testing.assert_frame_equal(rs.resume(tmp_path / "cut").cohort(), whole)
    back = rs.Result.read(tmp_path / "cut")
    pd.testing.assert_frame_equal(back.cohort(3), whole[whole["round"] == 3].reset_index(drop=True))
    with pytest.raises(rs.ConfigError, match="1 to 7"):
        back.cohort(8)
    content = (tmp_path / "cut" / "cohorts.parquet").read_bytes()
    (tmp_path / "cut" / "cohorts.parquet").write_bytes(content[:200] + b"x" + content[201:])
    with pytest.raises(rs.ConfigError, match=r"cohorts\.parquet"):
        back.cohort(3)


def test_a_run_that_diverges_records_its_last_round():
    result = diverging(record="clients").run(None)
    assert result.cohort()["round"].max() == result.metrics["round"].max()


@pytest.mark.slow
def test_a_round_is_drawn(tmp_path):
    digits(record="clients", rounds=2, **RUNS["late clients"]).run(tmp_path / "run")
    figure = tmp_path / "round.svg"
    done = CliRunner().invoke(app, ["plot", "--round", "2", str(tmp_path / "run"), "--out", str(figure)])
    assert done.exit_code == 0, done.output
    assert "round 2" in figure.read_text() or figure.stat().st_size > 10_000

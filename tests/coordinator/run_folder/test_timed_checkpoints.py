"""Checkpoints by the wall clock, on signals, and the option with which the same command continues."""

import os
import signal
from types import SimpleNamespace

import pytest

import raysim as rs
from raysim._coordinator.run_folder import checkpoint_timer
from raysim._experiment.storage import checkpoint
from tests.support.commands import call
from tests.support.experiments import digits, diverging, same, stop_after


@pytest.fixture
def run(monkeypatch, tmp_path):
    """Runs by a clock on which a round takes a minute; returns the result, and what was kept after each checkpoint."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(checkpoint_timer, "time", clock)

    def run(sim, writing=0.0, folder=tmp_path / "run"):
        kept = {}

        def tick(event):
            clock.now += {"round": 60.0, "checkpoint": writing}.get(event.kind, 0.0)
            if event.kind == "checkpoint":
                kept[event.round] = sorted(
                    facts["round"] for facts in checkpoint.iter_checkpoint_manifests(folder)
                )

        return sim.run(folder, on_event=tick), kept

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        {"rule": rs.rules.Scaffold()},
        {"rule": rs.rules.Gossip(rs.topologies.Ring()), "cohort": None, "partition": rs.partitions.IID(4)},
    ],
)
def test_every_ten_minutes_by_default_and_without_changing_a_bit(run, fields):
    sim = digits(rounds=32, evaluate_every=7, **fields)
    result, kept = run(sim)
    assert kept == {10: [10], 20: [10, 20], 30: [20, 30], 32: [32]}
    assert same(result, sim.run(None))


@pytest.mark.slow
def test_slow_checkpoints_take_a_twentieth_of_the_time_at_most(run):
    _, kept = run(digits(rounds=25, checkpoint_seconds=60), writing=30.0)
    assert list(kept) == [1, 11, 21, 25]


def test_they_can_be_turned_off(run):
    assert list(run(digits(rounds=12, checkpoint_seconds=0))[1]) == [12]


@pytest.mark.slow
@pytest.mark.parametrize("url", ["", "memory:/"])
@pytest.mark.parametrize(("keep", "left"), [(3, [8, 12, 14]), ("all", [4, 8, 12, 14])])
def test_they_never_displace_those_that_were_asked_for(run, tmp_path, url, keep, left):
    sim = digits(rounds=14, checkpoint_seconds=60, checkpoint_every=4, keep_checkpoints=keep)
    _, kept = run(sim, folder=f"{url}{tmp_path}/run")
    assert (kept[11], kept[14]) == ([4, 8, 10, 11], left)


def test_the_sigterm_after_a_warning_does_not_interrupt_the_checkpoint(tmp_path):
    def slurm(event):
        if event.kind == "round" and event.round == 2:
            for number in (signal.SIGUSR1, signal.SIGUSR1, signal.SIGTERM):
                os.kill(os.getpid(), number)

    assert digits().run(tmp_path, on_event=slurm).status == "stopped"
    assert checkpoint.last_round(tmp_path) == 2
    assert same(rs.resume(tmp_path), digits().run(None))


@pytest.mark.slow
@pytest.mark.parametrize("stop", [(), (rs.Stop(client_updates=24),)])
def test_the_same_command_starts_continues_and_is_done(tmp_path, monkeypatch, capsys, stop):
    monkeypatch.chdir(tmp_path)
    sim = digits(stop=stop)
    (tmp_path / "e.yaml").write_text(sim.to_yaml())
    with monkeypatch.context() as patch:
        stop_after(patch, 2)
        assert [call("run", "e.yaml", "--continue") for _ in range(3)] == [130, 0, 0]
    assert os.listdir("runs") == ["e"]
    assert same(rs.Result.read("runs/e"), sim.run(None))
    assert call("run", "e.yaml", "--continue", "seed=1") == 2
    assert "another seed" in capsys.readouterr().err
    assert call("run", "e.yaml", "--continue", "rounds=6", "checkpoint_seconds=5") == 0
    assert same(rs.Result.read("runs/e"), sim.replaced(rounds=6).run(None))


def test_a_run_that_diverged_says_so_again(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "e.yaml").write_text(diverging().to_yaml())
    assert [call("run", "e.yaml", "--continue") for _ in range(2)] == [3, 3]

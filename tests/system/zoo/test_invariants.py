"""What raysim adds to a plain loop holds for the programs too: traffic, time, compression, privacy, sweeps, kills."""

import functools
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import torch

import raysim as rs
from tests.system.zoo.catalogue import PROGRAMS, SIZES
from tests.system.zoo.runs import (
    EXPECTED_WARNINGS,
    ROUNDS,
    TOLERANCE,
    assert_agrees,
    assert_same_bits,
    long_run,
    plain_loop,
    simulation,
)

COVERS_BUFFERS = pytest.mark.filterwarnings(
    "ignore:GaussianMechanism also clips and adds noise to the model's"
)
ALMOST_NO_NOISE = rs.privacy.GaussianMechanism(1e-6, rs.privacy.Clip(0.01))
"""``Clip`` alone promises no privacy, and leaves buffers as they are."""


def test_all_programs_are_listed_and_none_knows_of_raysim():
    files = list(Path(__file__).with_name("programs").glob("*.py"))
    assert {file.stem for file in files} == set(PROGRAMS)
    for file in files:
        assert "raysim" not in file.read_text()
        assert "tests." not in file.read_text()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "keep", "numbers"),
    [
        ("diffusion", [], 30 + 48 + 18),  # without the constant schedule
        ("pruned", [], 40 + 18),  # without the mask
        ("mean_teacher", [], 44 + 44 + 2),
        ("mean_teacher", ["teacher.*"], 44 + 2),
        ("word_model", [], 72 + 2 * 336 + 12),  # tied weights once
    ],
)
def test_only_what_changes_is_sent(name, keep, numbers):
    last = simulation(PROGRAMS[name], keep=keep).run(None).metrics.iloc[-1]
    assert last.bits_up == 32 * numbers * len(SIZES) * ROUNDS
    assert last.bits_down == last.bits_up


@pytest.mark.slow
@pytest.mark.parametrize(("name", "steps"), [("simclr", 3), ("diffusion", 5), ("vae", 4), ("molecules", 4)])
def test_a_round_takes_the_steps_and_the_message_of_the_largest_client(name, steps):
    devices = rs.Devices(step_seconds=0.5, up=1000)
    last = simulation(PROGRAMS[name], devices=devices, rounds=1).run(None).metrics.iloc[-1]
    assert last.sim_seconds == pytest.approx(0.5 * steps + last.bits_up / len(SIZES) / 1000)


def update_of(state, shared):
    return torch.cat([(state[name] - shared[name]).flatten() for name in shared])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["sentiment", "speech"])
def test_compression(name):
    def largest_quarter(state, shared):
        sizes = update_of(state, shared).abs()
        least = sizes.topk(round(len(sizes) / 4)).values[-1]
        return {key: state[key].where((state[key] - old).abs() >= least, old) for key, old in shared.items()}

    result = simulation(PROGRAMS[name], uplink=[rs.compressors.TopK(fraction=0.25)]).run(None)
    assert_agrees(result, plain_loop(PROGRAMS[name]), sent=largest_quarter)


@pytest.mark.slow
@COVERS_BUFFERS
@pytest.mark.parametrize("name", ["recommender", "mean_teacher"])
def test_clipping_covers_the_whole_state(name):
    def clipped(state, shared):
        factor = 0.01 / update_of(state, shared).norm()
        assert factor < 1
        return {key: old.lerp(state[key], factor) for key, old in shared.items()}

    rule = rs.rules.Averaging(weighting="examples")  # as in the plain loop
    result = simulation(PROGRAMS[name], uplink=[ALMOST_NO_NOISE], rule=rule).run(None)
    assert_agrees(result, plain_loop(PROGRAMS[name]), sent=clipped)


@pytest.mark.slow
@COVERS_BUFFERS
@pytest.mark.parametrize("name", ["vae", "mean_teacher"])
def test_noise_covers_the_whole_state(name):
    clip = rs.privacy.Clip(0.01)
    clipped = simulation(PROGRAMS[name], uplink=[ALMOST_NO_NOISE], rounds=1)
    noisy = clipped.replaced(uplink=[rs.privacy.GaussianMechanism(2.0, clip)]).run(None)
    noise = update_of(noisy.model().state_dict(), clipped.run(None).model().state_dict())
    assert noise.all()
    # Three standard errors, for 90 numbers.
    assert noise.std().item() == pytest.approx(2.0 * 0.01 * max(SIZES) / sum(SIZES), rel=0.23)
    assert noisy.metrics.epsilon.iloc[-1] > 0


@pytest.mark.slow
def test_a_sweep_ranks_by_the_programs_own_test(tmp_path, monkeypatch, blank_figures):
    program = PROGRAMS["sentiment"]
    rates = [0.001, 0.1, 0.5]
    whole = simulation(program).replaced({"evaluation.validation": 0})  # as the plain loop
    found = rs.tuning.sweep(whole, {"local.train.lr": rates}, metric="loss", folder=tmp_path)
    losses = {}
    for lr in rates:
        monkeypatch.setattr(program.code, "train", functools.partial(program.code.train, lr=lr))
        loop = plain_loop(program)
        for _ in range(ROUNDS):
            losses[lr] = loop.step()["loss"]
    table = found.table()
    assert list(table["local.train.lr"]) == sorted(rates, key=losses.get)
    assert list(table["loss"]) == pytest.approx(sorted(losses.values()), abs=TOLERANCE)


KILLED = """
import os, signal, sys
import raysim as rs
from tests.system.zoo.runs import long_run

def kill(event):
    if isinstance(event, rs.events.RoundDone) and event.round == 5:
        os.kill(os.getpid(), signal.SIGKILL)

long_run(sys.argv[1]).run(sys.argv[2], on_event=kill)
"""


@EXPECTED_WARNINGS
@pytest.mark.slow
def test_bits_are_the_same_after_a_kill(tmp_path, pytestconfig):
    name, folder = "fine_tuning", tmp_path / "killed"
    killed = subprocess.run(
        [sys.executable, "-c", KILLED, name, folder], cwd=pytestconfig.rootpath, check=False
    )
    assert killed.returncode == -signal.SIGKILL
    found = rs.resume(folder, simulation=long_run(name))
    assert_same_bits(found, long_run(name).run(tmp_path / "whole"))

"""A tuned study keeps many workers busy, on a virtual clock and with losses from a formula."""

import math

import pytest

from tests.tuning.speed_up import WIDE, run_virtually


def loss_of(run):
    method, settings, _ = run
    server_lr = settings.server_lr * (30 if method == "FedAdam" else 1)
    step = settings.lr * server_lr / (1 - settings.momentum)
    return 0.2 + 0.1 * math.log10(step / 0.3) ** 2 + 0.1 * settings.lr + 0.1 * settings.mu


@pytest.mark.slow
def test_a_tuned_study_is_much_faster_on_64_workers():
    lines = []
    serial, expected = run_virtually(loss_of, 1, {"seed": 0}, tell=lines.append)
    seconds, trials = run_virtually(loss_of, 64, {"seed": 0}, tell=lines.append)
    wide_seconds, _ = run_virtually(loss_of, 64, {"at_once": WIDE}, tell=lines.append)
    assert trials.equals(expected)
    assert serial / seconds >= 8
    assert serial / wide_seconds >= 16
    assert sum(f"study.tune.at_once={WIDE}" in line for line in lines) == 1

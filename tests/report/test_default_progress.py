"""By default ``run`` draws a bar where a person watches, prints nothing elsewhere, and warns if the run diverges."""

import os
import pty
import sys
import warnings

import pytest

import raysim as rs
from tests.support.experiments import digits


def on_a_terminal(monkeypatch, **options):
    reader, writer = pty.openpty()
    with open(writer, "w") as terminal, open(reader, "rb", 0) as screen, monkeypatch.context() as patch:
        patch.setenv("TERM", "xterm")
        patch.setattr(sys, "stdout", terminal)
        digits(rounds=3).run(None, **options)
        print("end", flush=True)
        shown = b""
        while b"end" not in shown:
            shown += os.read(screen.fileno(), 4096)
    return shown.decode().removesuffix("\r\n").removesuffix("end")


def test_a_terminal_gets_the_bar_alone(monkeypatch):
    shown = on_a_terminal(monkeypatch)
    assert "3/3" in shown
    assert "accuracy" in shown
    assert "training examples" not in shown
    assert on_a_terminal(monkeypatch, progress=False) == ""


def test_a_file_gets_nothing(capsys):
    digits(rounds=2).run(None)
    assert tuple(capsys.readouterr()) == ("", "")


def test_divergence_is_a_warning_at_the_users_line():
    sim = digits(rounds=3, model=rs.models.MLP((8,))).replaced({"local.optimizer.lr": 1e30})
    with pytest.warns(UserWarning, match="The run diverged") as caught:
        assert sim.run(None).status == "diverged"
    assert caught[-1].filename == __file__
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        sim.run(None, progress=False)

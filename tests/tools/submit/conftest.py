"""What tests on a real cluster share."""

import time

import pytest

from raysim._tools.submit import run_states
from raysim._tools.submit.dashboard_client import Cluster
from tests.support.commands import call

PATIENCE = 400  # seconds: a busy machine imports torch for a minute


class Laptop:
    """Commands as a user gives them, and what they print."""

    def __init__(self, capsys):
        self.capsys = capsys

    def __call__(self, *arguments, code=0):
        """A command's output."""
        ended = call(*map(str, arguments))
        out, err = self.capsys.readouterr()
        assert ended == code, (arguments, ended, out, err)
        return out if code != 2 else err

    def until(self, id, *wanted, seen=lambda run: True):
        """A run, once it is in one of these states (and more, if asked)."""
        cluster, end = Cluster(), time.monotonic() + PATIENCE
        while time.monotonic() < end:
            run = run_states.run_from_job(cluster, cluster.job(id))
            if run.state in wanted and seen(run):
                return run
            over = run.job.over and run.state not in wanted
            assert not over, (run.state, run.facts, run.job.message)
            time.sleep(0.3)
        raise AssertionError(f"{id} is {run.state}: {run.facts}")


@pytest.fixture
def laptop(capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return Laptop(capsys)

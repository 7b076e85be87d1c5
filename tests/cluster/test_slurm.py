"""cluster/slurm.sbatch under a real Slurm: work is requeued, and ends with the bits of an unbroken run."""

import time

import pytest

from raysim._experiment.storage import checkpoint
from tests.cluster import slurm as daemons
from tests.cluster.work import Work
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]


@pytest.fixture
def slurm(own_network, home):
    with daemons.running(home) as there:
        yield there


def held(slurm, job, work):
    until(lambda: (work.project / "held").exists() or slurm.ended(job))
    assert (work.project / "held").exists(), work.log.read_text()


def submitted(slurm, work, *options, **env):
    (work.project / "armed").write_text("7")
    return slurm.submit(work, *options, RAYSIM_TEST_WIRE=str(work.project), **env)


def require_done(slurm, job, work, restarts):
    facts = until(lambda: slurm.ended(job))
    assert (facts["JobState"], int(facts["Restarts"])) == ("COMPLETED", restarts), work.log.read_text()
    assert not list(work.project.glob(".raysim-slurm-*"))
    work.require_healthy_result()


def test_a_job_on_two_nodes_is_requeued_while_another_on_its_node_is_cancelled(slurm, tmp_path):
    scratch = tmp_path / ("scratch" * 12)
    scratch.mkdir()
    wide = Work("actors", tmp_path / "wide")
    small = Work("actors", tmp_path / "small", placement={"actors": 1})
    first = submitted(slurm, wide, "--nodes=2", TMPDIR=str(scratch))
    second = submitted(slurm, small, TMPDIR=str(scratch))
    held(slurm, first, wide)
    held(slurm, second, small)

    slurm("scancel", second)  # SIGTERM to all its processes, as at a time limit
    time.sleep(2)
    (small.project / "held").unlink()
    assert until(lambda: slurm.ended(second))["Restarts"] == "0"
    assert checkpoint.last_round(small.folder) == 4, small.log.read_text()

    slurm("scancel", "--batch", "--signal=USR1", first)  # Slurm's warning, without waiting for the limit
    time.sleep(2)
    (wide.project / "held").unlink()
    require_done(slurm, first, wide, 1)
    assert "Continuing after round 7" in wide.said
    assert "died" not in wide.said


@pytest.mark.exhaustive
@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("name", ["actors", "grid"])
def test_two_time_limits(slurm, tmp_path, name, nodes):
    """Training is held until Slurm itself warns of the limit."""
    work = Work(name, tmp_path / "project")
    job = submitted(slurm, work, f"--nodes={nodes}", "--time=3", "--signal=B:USR1@30")
    for limit in (1, 2):
        held(slurm, job, work)
        until(lambda limit=limit: work.said.count("the time limit is near") == limit)
        time.sleep(2)
        (work.project / "held").unlink()
        until(lambda limit=limit: slurm.ended(job) or slurm.facts(job)["Restarts"] == str(limit))
        if limit == 1:
            (work.project / "armed").write_text("7")
    require_done(slurm, job, work, 2)

"""cluster/slurm.sbatch under a real Slurm: work is requeued, and keeps the bits of an unbroken run."""

import time

import pytest

import raysim as rs
from tests.cluster import slurm as daemons
from tests.cluster.work import Work
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.external, pytest.mark.timeout(1200)]


@pytest.fixture
def slurm(own_network, home):
    with daemons.running(home) as there:
        yield there


def signal_while_held(slurm, job, work, *options):
    """Let the job train for seven rounds, and signal it in the last of them."""
    (work.project / "armed").write_text("7")
    until(lambda: (work.project / "held").exists() or slurm.ended(job))
    assert (work.project / "held").exists(), work.log.read_text()
    slurm("scancel", *options, job)
    time.sleep(2)  # for the signal to arrive
    (work.project / "held").unlink()


def test_a_job_on_two_nodes_is_requeued_at_the_warning_and_not_when_it_is_cancelled(slurm, tmp_path):
    scratch = tmp_path / ("scratch" * 12)  # too long for the path of a socket
    scratch.mkdir()
    work = Work("actors", tmp_path / "project")
    job = slurm.submit(work, "--nodes=2", RAYSIM_TEST_WIRE=str(work.project), TMPDIR=str(scratch))
    signal_while_held(slurm, job, work, "--batch", "--signal=USR1")  # Slurm's warning of the time limit
    until(lambda: slurm.ended(job) or slurm.facts(job)["Restarts"] == "1")
    signal_while_held(slurm, job, work)  # SIGTERM to all its processes
    facts = until(lambda: slurm.ended(job))
    assert (facts["JobState"], facts["Restarts"]) == ("CANCELLED", "1"), work.log.read_text()
    assert "Continuing after round 7" in work.said
    assert "died" not in work.said
    stopped = rs.Result.read(work.folder)
    assert (stopped.status, stopped.totals["round"]) == ("stopped", 14), work.log.read_text()
    assert stopped.x_P.equal(rs.run(work.file, None, overrides=["placement.actors=0", "rounds=14"]).x_P)

"""A real Slurm with two nodes on this machine. It has no authentication, so it needs the fixture ``own_network``."""

import contextlib
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.cluster.launchers import FOLDER
from tests.support.processes import until

CONFIG = """
ClusterName=test
SlurmctldHost={host}(127.0.0.1)
SlurmUser=root
AuthType=auth/none
CredType=cred/none
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
JobAcctGatherType=jobacct_gather/none
MpiDefault=none
MailProg=/bin/true
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
AuthInfo=cred_expire=5
KillWait=30
ReturnToService=2
StateSaveLocation={home}
SlurmdSpoolDir={home}/%n
SlurmctldPidFile={home}/slurmctld.pid
SlurmdPidFile={home}/%n.pid
NodeName=n1 NodeHostname={host} NodeAddr=127.0.0.1 Port=6821 CPUs=4 RealMemory=16000
NodeName=n2 NodeHostname={host} NodeAddr=127.0.0.1 Port=6822 CPUs=4 RealMemory=16000
PartitionName=p Nodes=ALL Default=YES State=UP
"""


class Slurm:
    def __init__(self, home):
        self.env = os.environ | {"SLURM_CONF": str(home / "slurm.conf")}
        self.env["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.env["PYTHONPATH"] = f"{FOLDER.parent}:{os.environ['PYTHONPATH']}"
        del self.env["RAY_TMPDIR"]

    def __call__(self, *words, cwd=None, **env):
        return subprocess.check_output(list(map(str, words)), env=self.env | env, cwd=cwd, text=True).strip()

    def submit(self, work, *options, **env):
        """Submit work with the shipped script; returns the job's id."""
        options = ["--parsable", "--cpus-per-task=1", "--mem=4G", f"--output={work.log}", *options]
        words = [work.command, work.file, "--folder", work.folder]
        return self("sbatch", *options, FOLDER / "slurm.sbatch", *words, cwd=work.project, **env)

    def facts(self, job):
        return dict(re.findall(r"(\w+)=(\S*)", self("scontrol", "show", "job", job)))

    def ended(self, job):
        """The job's facts if it has ended for good."""
        time.sleep(0.5)
        facts = self.facts(job)
        return facts["JobState"] in ("COMPLETED", "FAILED", "CANCELLED", "TIMEOUT") and facts


@contextlib.contextmanager
def running(home):
    if not shutil.which("slurmd"):
        pytest.skip("needs slurmctld, slurmd and slurm-client")
    subprocess.run(
        ["ip", "addr", "add", "127.0.0.2/8", "dev", "lo"], check=True
    )  # for Slurm's lookup of names
    (home / "slurm.conf").write_text(CONFIG.format(host=socket.gethostname().partition(".")[0], home=home))
    slurm = Slurm(home)
    daemons = "slurmctld -D & slurmd -D -N n1 & slurmd -D -N n2 & wait"
    box = [
        "unshare",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "bash",
        "-c",
        daemons,
    ]  # all end with it
    with (
        open(home / "log", "w") as log,
        subprocess.Popen(box, env=slurm.env, stdout=log, stderr=log) as process,
    ):
        try:
            until(lambda: slurm("sinfo", "--noheader", "--format=%D %t") == "2 idle", 60)
            yield slurm
        finally:
            process.kill()
            print((home / "log").read_text()[-2000:])

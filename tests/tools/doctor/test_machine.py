"""The doctor finds what is there, and what it would say of worse machines."""

from collections import namedtuple
from pathlib import Path

import pytest
import torch

from raysim._tools import doctor
from raysim._tools.doctor import machine
from raysim._tools.doctor.diagnosis import NoAnswer

pytestmark = pytest.mark.slow

Usage = namedtuple("Usage", "total used free")


def test_this_machine_can_run_raysim():
    findings = [doctor.run_check(check) for check in machine.CHECKS]
    assert [f.name for f in findings if f.level == "problem"] == []
    assert all(f.what for f in findings)
    assert all(f.advice for f in findings if f.level != "ok")


def fails():
    raise RuntimeError("operator torchvision::nms does not exist")


def silent(*_):
    raise NoAnswer("failed: RuntimeError: operator torchvision::nms does not exist")


SMALL = {"shutil.disk_usage": lambda _: Usage(64e6, 0, 64e6)}


@pytest.mark.parametrize(
    ("changes", "check", "level", "advice"),
    [
        ({"sys.version_info": (3, 13, 1, "final", 0)}, machine.python, "problem", ""),
        ({"sys.version_info": (3, 14, 0, "final", 0)}, machine.python, "ok", ""),
        ({"torch.get_num_threads": lambda: 64}, machine.threads, "warning", "at most 2"),
        (SMALL, machine.shared_memory, "warning", "--shm-size"),
        (SMALL, machine.disk, "warning", ""),
        (
            {"raysim._clients.backends.torch_compiled.has_compiler": lambda: False},
            machine.compiler,
            "warning",
            "g++",
        ),
        ({"raysim._core.torchvision_import.datasets": fails}, machine.torchvision, "warning", ""),
        ({"raysim._tools.doctor.machine.answer": silent}, machine.torchvision, "warning", "matches torch"),
    ],
)
def test_findings_on_worse_machines(monkeypatch, changes, check, level, advice):
    monkeypatch.setattr(machine, "cores", lambda: 2)
    monkeypatch.setattr(machine, "SHM", Path())
    for name, value in changes.items():
        monkeypatch.setattr(name, value)
    finding = check()
    assert finding.level == level
    assert advice in finding.advice


@pytest.mark.skipif(torch.cuda.is_available(), reason="needs a machine without a GPU")
def test_a_driver_that_torch_cannot_use(tmp_path, monkeypatch):
    (tmp_path / "nvidia-smi").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    finding = machine.gpus()
    assert finding.level == "warning"
    assert ("nvidia-smi" if torch.version.cuda else "CUDA build") in finding.advice


def test_a_check_that_fails_is_a_finding():
    def broken_thing():
        raise OSError("gone")

    finding = doctor.run_check(broken_thing)
    assert (finding.level, finding.name) == ("problem", "broken thing")
    assert "gone" in finding.what


@pytest.mark.parametrize(
    ("probe", "said"),
    [
        ("import sys; print('boom', file=sys.stderr); sys.exit(3)", "failed: boom"),
        ("import time; time.sleep(60)", "no answer within 1 s"),
        ("raise SystemExit(4)", "exit code 4"),
    ],
)
def test_a_ray_that_does_not_start(monkeypatch, probe, said):
    monkeypatch.setattr(machine, "PROBE", probe)
    monkeypatch.setattr(machine, "START", 1 if "sleep" in probe else 30)
    finding = machine.ray_runs()
    assert finding.level == "problem"
    assert said in finding.what
    assert "actors: 0" in finding.advice


def test_without_an_address_only_this_machine_is_checked(monkeypatch):
    asked = []
    monkeypatch.setattr(machine, "CHECKS", [])
    runs = doctor.Diagnosis("ok", "ray", "yes")
    monkeypatch.setattr(machine, "ray_runs", lambda: asked.append("here") or runs)
    monkeypatch.setattr(doctor.cluster, "examine", lambda *given: asked.append(given) or [])
    assert [f.what for f in doctor.examine()] == ["yes"]
    assert doctor.examine("10.0.0.1:6379", None, "/runs") == []
    assert asked == ["here", ("10.0.0.1:6379", None, "/runs")]

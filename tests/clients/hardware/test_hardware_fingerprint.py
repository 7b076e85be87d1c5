"""What a run on CPUs records about its kernels; ``tests/system/gpu/test_device.py`` has the same for GPUs."""

import json

import torch

import raysim as rs
from raysim._clients.hardware.hardware_fingerprint import kernels
from tests.support.experiments import digits


def test_a_run_on_cpus_resumes_without_a_word(tmp_path):
    """Also one of a release that recorded nothing about GPUs."""
    sim = digits(rounds=2)
    sim.run(tmp_path / "run")
    assert json.loads((tmp_path / "run/run.json").read_text())["origin"]["machine"]["gpu"] == "none"
    rs.resume(tmp_path / "run", sim.replaced(rounds=3))


def test_a_cudnn_that_torch_refuses_is_recorded_as_unknown(monkeypatch):
    def refuse():
        raise RuntimeError("cuDNN version incompatibility")

    monkeypatch.setattr("torch.cuda.is_available", lambda: True)
    monkeypatch.setattr("torch.cuda.get_device_name", lambda: "L4")
    monkeypatch.setattr(torch.backends.cudnn, "version", refuse)
    assert kernels("cuda").items() >= {"gpu": "L4", "cudnn": "unknown"}.items()

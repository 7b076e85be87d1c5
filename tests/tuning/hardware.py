"""Hardware that this machine lacks, and what jobs make of it."""

import pytest
from raysim.tuning.sweeps.ray_tune_choice import choose_route
from raysim.tuning.sweeps.sweep_config import SweepConfig

import raysim as rs
from raysim._jobs import hardware_choice, idle_worker_advice, run_searches
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.runner import Runner
from tests.tuning.parts import interrupt


def pretend_cores(monkeypatch, cores):
    """Jobs plan for a machine with so many cores."""
    for module in (hardware_choice, idle_worker_advice):
        monkeypatch.setattr(module, "usable_cores", lambda: cores)


def told_before_training(job, cores):
    """What ``job(tell)`` says before its first run, if it is long enough for workers on so many cores."""

    def local_workers(work):
        return Hardware(most=min(work.runs, work.concurrent or cores, cores), is_local=True)

    told = []
    with pytest.MonkeyPatch.context() as patch:
        pretend_cores(patch, cores)
        patch.setattr(run_searches, "choose_hardware", local_workers)
        patch.setattr(run_searches, "_create_runner", lambda *_: Runner())
        interrupt(patch, call=1)
        with pytest.raises(KeyboardInterrupt):
            job(told.append)
    return "\n".join(told)


def route_of(fields, placement, is_variant=False, gpus=0):
    """Where a sweep with these fields would train: "process", "ray", "either" of the two, or "tune".

    Four processes share each of the ``gpus``.
    """
    hardware = Hardware("cuda", share=0.25, most=4 * gpus) if gpus else Hardware()
    return choose_route(SweepConfig(**fields), rs.Placement(**placement), is_variant, hardware)

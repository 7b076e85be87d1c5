"""Pretended hardware for jobs, and calls on their workers. Only this knows how a job chooses and drives them."""

import contextlib
import itertools
from types import SimpleNamespace
from unittest import mock

import raysim as rs
from raysim._clients.hardware import memory_estimate, threads
from raysim._jobs import hardware_choice, local_runner, local_time_and_memory, local_worker_pool, worker_pool
from raysim._jobs.event_reporting import job_reporting_context
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.runner import PoolRunner
from raysim._tools.planning.virtual_clock import VirtualPool, VirtualRunner


def pretend_cores(monkeypatch, number):
    for module in (hardware_choice, threads):  # a function would count as a patch, and keep jobs here
        monkeypatch.setattr(module, "usable_cores", mock.Mock(return_value=number))


def pretend_memory(monkeypatch, size):
    monkeypatch.setattr(memory_estimate, "physical", lambda: size)


def force_local_workers(monkeypatch, cores=2):
    """Even the shortest job is worth processes. The test also needs the fixture ``earlier_patches_ignored``."""
    pretend_cores(monkeypatch, cores)
    monkeypatch.setattr(local_time_and_memory, "WORTH", 0)


def break_local_workers(monkeypatch):
    """They exit as soon as they start."""
    monkeypatch.setattr(local_worker_pool, "_PROGRAM", "")


def count_local_workers(sim, runs=6, concurrent=None, must_stay=False, writes_to_url=False):
    """The processes with which a job of so many runs would begin; 0 for none but its own. Nothing trains."""
    options = {"route": "process" if must_stay else "either", "writes_to_url": writes_to_url}
    job = hardware_choice.JobWorkload(
        sim.placement, iter([[sim]] * runs), runs, concurrent=concurrent, **options
    )
    return hardware_choice.choose_hardware(job).most


def note_workers_at_the_end(monkeypatch):
    """A list that gets the number of processes of each job that has any."""
    sizes, close = [], worker_pool.Pool.close
    monkeypatch.setattr(worker_pool.Pool, "close", lambda it: (sizes.append(len(it._processes)), close(it)))
    return sizes


def note_calls_on_two_virtual_cores(monkeypatch):
    """A list that grows with each call that a local job gives to a worker."""
    calls = []
    pool = VirtualPool(2, lambda *_: calls.append(1) or 1.0, 0.0)
    monkeypatch.setattr(hardware_choice, "usable_cores", lambda: 2)
    monkeypatch.setattr(local_runner.LocalRunner, "_create_pool", lambda _: pool)
    return calls


def pretend_that_the_next_job_proves_slow(monkeypatch):
    clock = itertools.chain([0.0] * 3, itertools.repeat(100.0))
    monkeypatch.setattr(local_runner, "monotonic", lambda: next(clock))


def retry_lost_calls_once(monkeypatch):
    monkeypatch.setattr(worker_pool, "RETRIES", 1)


@contextlib.contextmanager
def job_on_workers(most):
    """A job on processes of this machine. It has ``call(function)``, ``each(search, items)``, and its ``lines``."""
    lines, runner = [], PoolRunner(rs.Placement(), Hardware(most=most, is_local=True))
    with job_reporting_context("sweep", "", tell=lines.append), runner.active():
        yield SimpleNamespace(call=runner.call, each=runner.each, lines=lines)


def virtual_runner(workers):
    """Each call takes as many seconds as it returns."""
    return VirtualRunner(workers, lambda _, result: result or 0)


class _SmallMachine(VirtualPool):
    kills = 0

    def _listen(self, seconds):
        busy = sorted((each for each in self._processes if each.call), key=lambda each: each.active_at)
        if sum(each.message.result for each in busy) <= 10:
            return super()._listen(seconds)
        self.kills += 1
        return self._on_process_lost(busy[-1], "out of memory", is_memory=True)


def on_small_machine(workers):
    """It has 10 GB. A call needs as many as it returns, and is killed at its start if they are not free."""
    runner = virtual_runner(workers)
    runner.pool = _SmallMachine(workers, lambda *_: 1, 0)
    return runner

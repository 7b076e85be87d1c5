"""The scheduler on virtual processes: its order, its cost, and what it does about losses."""

import cProfile
import functools
import pstats
import random
import signal
import threading
import warnings

import pytest

from raysim._coordinator.job_task_context import CallResult
from raysim._coordinator.worker_group import HostLost
from raysim._core.warning_categories import WarningRecord
from tests.jobs.machines import on_small_machine, virtual_runner


def sleep(runner, seconds, affinity=None):
    return runner.call(lambda: seconds, affinity)


@pytest.mark.parametrize("workers", [1, 3, 64, 500])
def test_no_worker_is_idle_while_a_call_waits(workers):
    draws = random.Random(0)
    seconds = [draws.randint(1, 50) for _ in range(400)]
    ends = [0] * workers
    for each in seconds:
        ends[ends.index(min(ends))] += each
    runner = virtual_runner(workers)
    with runner.active():
        assert runner.each(functools.partial(sleep, runner), seconds) == seconds
    assert runner.now() == max(ends)


def test_a_chain_of_trials_passes_runs_that_can_wait():
    runner = virtual_runner(2)

    def compare():
        runner.each(lambda seed: sleep(runner, 10, seed), range(20))

    def tune():
        for _ in range(5):
            sleep(runner, 1)
        return runner.now()

    with runner.active():
        assert runner.each(lambda search: search(), [compare, tune])[1] == 5


def test_a_seed_stays_with_the_process_that_has_its_data():
    runner, order = virtual_runner(2), []
    with runner.active():
        runner.each(lambda seed: runner.call(lambda: order.append(seed) or 1, seed), [0, 1, 2, 3] * 3)
    assert order == [0, 1] * 3 + [2, 3] * 3


def schedule(runs):
    """A hundred searches, all of whose runs wait at once."""
    runner = virtual_runner(2)
    with runner.active():
        search = lambda i: runner.each(lambda k: sleep(runner, 1, (i, k)), range(runs // 100))
        runner.each(search, range(100))


@pytest.mark.slow
def test_the_cost_of_a_call_does_not_grow_with_the_queue():
    """It judges by counts, which a busy machine does not change."""
    counts = []
    for runs in (100, 3000):
        with cProfile.Profile() as profile:
            schedule(runs)
        counts.append(pstats.Stats(profile).total_calls / runs)
    assert counts[1] < 1.5 * counts[0]


@pytest.mark.parametrize(("gigabytes", "at_once"), [(1, 10), (3, 3), (10, 1)])
def test_a_job_goes_on_with_as_many_processes_as_memory_holds(gigabytes, at_once):
    runner = on_small_machine(16)
    with runner.active():
        runner.each(functools.partial(sleep, runner), [gigabytes] * 30)
    assert (runner.now(), runner.pool.kills) == (30 / at_once, 16 - at_once)


def test_a_run_that_never_fits_fails_alone_and_the_pool_grows_again():
    runner = on_small_machine(64)
    with runner.active():
        runner.each(functools.partial(sleep, runner), [0.1] * 64)
        with pytest.raises(HostLost, match="out of memory"):
            sleep(runner, 11)
        assert runner.count_free_workers() == 64
    assert runner.pool.kills <= 10


def test_each_search_keeps_its_own_filters_of_warnings():
    runner = virtual_runner(2)

    def search(action):
        with warnings.catch_warnings():
            warnings.simplefilter(action)
            sleep(runner, 1)
            CallResult(warnings=(WarningRecord(action),)).unpack()

    with warnings.catch_warnings(record=True) as caught, runner.active():
        runner.each(search, ["always", "ignore"])
    assert [str(each.message) for each in caught] == ["always"]


def press_ctrl_c(times):
    for _ in range(times):
        signal.raise_signal(signal.SIGINT)


@pytest.mark.parametrize(
    ("disturb", "raised"),
    [
        (lambda: 1 / 0, ZeroDivisionError),
        (lambda: press_ctrl_c(1), KeyboardInterrupt),
        (lambda: press_ctrl_c(2), KeyboardInterrupt),
    ],
)
def test_every_search_unwinds_when_the_job_stops(disturb, raised):
    runner, ended = virtual_runner(2), []
    steps = [
        lambda: runner.call(disturb),
        lambda: runner.each(functools.partial(sleep, runner), [5] * 9),
        lambda: runner.wait_for(threading.Event()),
    ]

    def search(step):
        try:
            step()
        finally:
            ended.append(step)

    with pytest.raises(raised) as caught, runner.active():
        runner.each(search, steps)
    assert (caught.type, len(ended), runner.now()) == (raised, 3, 0)

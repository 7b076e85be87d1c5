"""Submitted runs queue in the order in which they joined the cluster."""

import threading
from contextlib import ExitStack

import pytest
import ray

from raysim._actors.cluster import capacity, reservations

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ray_session")]


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(reservations, "LOOK", 0.02)


class Waiting(threading.Thread):
    """A run in the queue, on a thread."""

    def __init__(self, run, kind, number):
        super().__init__(daemon=True)
        self.arguments, self.told = (run, kind, self.tell, number), []
        self.words, self.came, self.go = (threading.Event() for _ in range(3))
        self.start()

    def tell(self, text):
        self.told.append(text)
        self.words.set()

    def run(self):
        with reservations.wait_for_queue_turn(*self.arguments):
            self.came.set()
            self.go.wait(60)


def test_later_runs_wait_for_earlier_ones_of_their_kind():
    with ExitStack() as first:
        leave = first.enter_context(reservations.wait_for_queue_turn("raysim-large-1", "CPU", pytest.fail, 1))
        second = Waiting("raysim-b", "CPU", 2)
        assert second.words.wait(60)
        third = Waiting("raysim-c", "CPU", 3)
        assert third.words.wait(60)
        assert "behind 1 run (first: large-1)" in second.told[0]
        assert "behind 2 runs (first: large-1)" in third.told[0]
        other = Waiting("raysim-gpus", "GPU", 4)
        assert other.came.wait(60)
        assert other.told == []
        other.go.set()
        assert not second.came.is_set()
        leave()  # what it waits for went away
        assert second.came.wait(60)
        assert not third.came.is_set()
    second.go.set()
    assert third.came.wait(60)
    third.go.set()
    for thread in (second, third, other):
        thread.join(60)
    assert reservations.queue_tickets_ahead("CPU", 9) == []


def test_an_interrupted_run_leaves_the_queue():
    with reservations.wait_for_queue_turn("raysim-a", "CPU", pytest.fail, 1):

        def interrupted(_):
            raise KeyboardInterrupt

        with (
            pytest.raises(KeyboardInterrupt),
            reservations.wait_for_queue_turn("raysim-b", "CPU", interrupted, 2),
        ):
            raise AssertionError
    with reservations.wait_for_queue_turn("raysim-c", "CPU", pytest.fail, 3):
        assert len(reservations.queue_tickets_ahead("CPU", 4)) == 1


@pytest.mark.parametrize(
    ("name", "number", "waits"), [("raysim-x", 10**9, True), ("raysim-x", 0, False), ("", 9, False)]
)
def test_only_submitted_runs_queue(monkeypatch, name, number, waits):
    """Four CPUs are free, so a later run waits for the earlier one only."""
    monkeypatch.setenv(reservations.GROUP, name)
    monkeypatch.setattr(reservations, "this_job_number", lambda: number)
    told, refuse = [], lambda growth: growth
    with ExitStack() as before:
        leave = before.enter_context(reservations.wait_for_queue_turn("raysim-first", "CPU", pytest.fail, 5))

        def tell(text):
            told.append(text)
            leave()

        group = reservations.reserve([{"CPU": 1.0}], 60.0, tell, refuse)
    ray.util.remove_placement_group(group)
    assert bool(told) == waits


def test_a_run_whose_node_is_lost_lets_others_pass(monkeypatch):
    taken = ray.util.placement_group([{"CPU": 4.0}])
    assert taken.wait(60)
    monkeypatch.setenv(reservations.GROUP, "raysim-x")
    monkeypatch.setattr(reservations, "QUIET", 0.0)
    here, lines = capacity.nodes(), []

    def tell(_):
        if lines:
            return
        lines.append(len(reservations.queue_tickets_ahead("CPU", 10**9)))
        monkeypatch.setattr(capacity, "nodes", lambda on=None: [])
        monkeypatch.setattr(reservations, "EACH", 0.0)

    def free():
        if lines and not reservations.queue_tickets_ahead("CPU", 10**9):
            ray.util.remove_placement_group(taken)
        return "..."

    monkeypatch.setattr(reservations, "describe_free", free)
    assert sum(node["CPU"] for node in here) == 4
    ray.util.remove_placement_group(reservations.reserve([{"CPU": 4.0}], 60.0, tell, lambda growth: growth))
    assert lines == [1]

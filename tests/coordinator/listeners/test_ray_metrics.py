"""Ray metrics of a run: what they count, also when the run goes back, and how often they are updated."""

import math
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import Mock
from urllib.parse import unquote

import pytest

from raysim._coordinator.listeners.ray_metrics import Telemetry, name_of
from raysim._coordinator.run_driver import drive_run
from raysim._coordinator.run_outcome import RunningTotals
from raysim._report.events import Ended, Evaluated, Ready, Resumed, RoundDone
from tests.support.experiments import digits


class RecordedMetric:
    """A Ray metric that keeps its values."""

    def __init__(self, name, text, keys):
        self.keys, self.values, self.tags = keys, [], []

    def set(self, value, tags):
        self.values.append(value)
        self.tags.append(tags)

    def inc(self, value, tags):
        assert value > 0  # Ray refuses other increments
        self.set(value, tags)


@pytest.fixture
def telemetry(monkeypatch):
    """Telemetry whose clock ``advance`` moves, with recorded metrics."""
    monkeypatch.setattr("ray.util.metrics.Gauge", RecordedMetric)
    monkeypatch.setattr("ray.util.metrics.Counter", RecordedMetric)
    now = [0.0]
    telemetry = Telemetry("runs-1", lambda: now[0])
    telemetry.advance = lambda seconds: now.__setitem__(0, now[0] + seconds)
    return telemetry


def total(telemetry, name):
    return sum(telemetry.counters[f"raysim_{name}"].values)


def last(telemetry, name):
    return telemetry.gauges[f"raysim_{name}"].values[-1]


def tell(telemetry, event, rounds=0, worker_group=None):
    """An event after this many rounds, each with ten clients and half a second."""
    tally = RunningTotals(3200 * rounds, 640 * rounds, 10 * rounds, 0.5 * rounds)
    telemetry.on_event(event, SimpleNamespace(tally=tally, worker_group=worker_group))


def play(telemetry, rounds, pause=1.0, worker_group=None):
    for round in rounds:
        telemetry.advance(pause)
        tell(telemetry, RoundDone(round), round, worker_group)


def test_metrics_are_those_of_the_rounds_with_one_update_a_second_and_one_at_the_end(telemetry):
    tell(telemetry, Ready(rounds=640))
    for round in range(1, 641):
        telemetry.advance(1 / 64)
        tell(telemetry, Evaluated(round, {"loss": 2.0 / round, "accuracy": 0.5}), round)
        tell(telemetry, RoundDone(round), round)
    assert len(telemetry.gauges["raysim_round"].values) == 11  # at 0, 1, ..., 10 s
    tell(telemetry, Ended("finished", 640), 640)
    assert len(telemetry.gauges["raysim_round"].values) == 12
    counted = [total(telemetry, name) for name in ("client_updates", "bits_up", "bits_down")]
    assert counted == [6400, 640 * 3200, 640 * 640]
    shown = [last(telemetry, name) for name in ("round", "rounds", "loss", "accuracy")]
    assert shown == [640, 640, 2.0 / 640, 0.5]
    assert last(telemetry, "client_updates_per_second") == pytest.approx(10 / 0.5)
    assert last(telemetry, "seconds_per_round") == pytest.approx(0.5)
    metrics = [*telemetry.gauges.values(), *telemetry.counters.values()]
    assert all(metric.keys == ("run",) for metric in metrics)
    assert all(tags == {"run": "runs-1"} for metric in metrics for tags in metric.tags)


@pytest.mark.parametrize(
    ("back", "at"), [(Evaluated(0, {"loss": 1.0}), 0), (Resumed(2), 2)], ids=["start", "checkpoint"]
)
@pytest.mark.parametrize("pause", [0.1, 1.0])
def test_repeated_rounds_count_again_wherever_the_run_goes_back_to(telemetry, back, at, pause):
    play(telemetry, range(1, 16), pause)
    tell(telemetry, back, at)
    play(telemetry, range(at + 1, at + 4), pause)
    tell(telemetry, Ended("stopped", at + 3), at + 3)
    assert total(telemetry, "client_updates") == 10 * (15 + 3)
    assert total(telemetry, "bits_up") == 3200 * (15 + 3)
    assert last(telemetry, "seconds_per_round") == pytest.approx(0.5)


def test_a_resumed_run_counts_its_own_rounds_only(telemetry):
    tell(telemetry, Resumed(10), 10)
    play(telemetry, [11])
    assert total(telemetry, "client_updates") == 10


def test_a_loss_that_is_not_finite_is_left_out(telemetry):
    tell(telemetry, Evaluated(1, {"loss": 3.0}), 1)
    telemetry.advance(1)
    tell(telemetry, Evaluated(2, {"loss": math.nan}), 2)
    assert telemetry.gauges["raysim_loss"].values == [3.0]
    assert last(telemetry, "round") == 2


def test_no_round_waits_for_the_memory_of_client_actors(telemetry, monkeypatch):
    """They are asked again once all have answered, and after one has died."""
    from ray.exceptions import RayActorError

    worker_group, ready = SimpleNamespace(actors=[Mock(), Mock()]), []
    requests = lambda: [actor.resident.remote.call_count for actor in worker_group.actors]
    monkeypatch.setattr(
        "ray.wait", lambda refs, num_returns, timeout: (ready, [ref for ref in refs if ref not in ready])
    )
    monkeypatch.setattr("ray.get", lambda refs: [1e9] * len(refs))
    play(telemetry, [0, 1, 2], worker_group=worker_group)
    assert requests() == [1, 1]
    assert telemetry.gauges["raysim_clients_bytes"].values == []
    ready = [actor.resident.remote.return_value for actor in worker_group.actors]
    play(telemetry, [3], worker_group=worker_group)
    assert last(telemetry, "clients_bytes") == 2e9
    assert requests() == [2, 2]
    monkeypatch.setattr("ray.get", Mock(side_effect=RayActorError))
    play(telemetry, [4, 5], worker_group=worker_group)
    assert last(telemetry, "round") == 5
    assert requests() == [3, 3]


def test_a_run_exports_what_its_result_says(telemetry):
    outcome = drive_run(digits(rounds=3), telemetry=telemetry)
    assert total(telemetry, "client_updates") == 3 * 8
    assert total(telemetry, "bits_up") == outcome.rows[-1]["bits_up"]
    assert last(telemetry, "round") == last(telemetry, "rounds") == 3


@pytest.mark.parametrize("name", ["résumé-1", "λ = 1", "caf\udce9"])
def test_a_runs_name_is_a_tag_that_ray_accepts(telemetry, name):
    tag = Telemetry(name).tags["run"]
    assert tag.isascii()
    assert unquote(tag, errors="surrogateescape") == name


def test_a_run_is_named_after_its_folder():
    assert name_of("s3://bucket/runs/b-2/", "b") == "b-2"
    assert name_of(None, "c") == "c"
    assert name_of(None, "")


def test_resident_memory_is_that_of_touched_pages():
    """Measured in an idle process: memory that other threads free or reuse would hide the difference."""
    code = """
import mmap
from raysim._coordinator.listeners.ray_metrics import resident
seen = [resident()]
held = mmap.mmap(-1, 128 << 20)
seen.append(resident())
for page in range(0, len(held), mmap.PAGESIZE):
    held[page] = 1
seen.append(resident())
print(*(now - before for before, now in zip(seen, seen[1:])))
"""
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60
    )
    mapped, touched = (int(word) / (128 << 20) for word in done.stdout.split())
    assert mapped == pytest.approx(0, abs=0.1)
    assert touched == pytest.approx(1, abs=0.1)

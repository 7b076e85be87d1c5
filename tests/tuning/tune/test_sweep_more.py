"""Sweeps through Ray Tune that go on with more values or samples, or where Ray's own notes cannot be read."""

import pytest
import ray

import raysim as rs
import tuning
from tests.tuning.parts import LR, Counting, refused, tiny, training

pytestmark = [pytest.mark.slow, pytest.mark.ray]


@pytest.fixture
def go(ray_session, tmp_path):
    """Runs a sweep in the same folder each time; the step sizes that started."""
    starts = tmp_path / "starts"

    def run(over, resume=True, **options):
        experiment = training(Counting(lr=0.1, file=str(starts)), name="counted")
        starts.write_text("")
        found = tuning.sweep(
            experiment, {LR: over}, folder=tmp_path / "s", resume=resume, concurrent=1, **options
        )
        return found, sorted({float(line.split()[1]) for line in starts.read_text().splitlines()})

    return run


@pytest.mark.sample(1, of="a changed sweep resumes in Tune")
def test_one_more_value_and_then_notes_of_ray_that_cannot_be_read(go, tmp_path):
    scheduler = {"name": "asha", "grace": 3}
    first, _ = go([0.1, 0.2], resume=False, scheduler=scheduler)
    found, started = go([0.1, 0.3, 0.2], scheduler=scheduler)
    assert started == [0.3]
    assert len(found.runs) == 3
    losses = {run.values[LR]: run.rows[-1]["loss"] for run in found.runs}
    assert {run.values[LR]: run.rows[-1]["loss"] for run in first.runs}.items() <= losses.items()

    (tmp_path / "s/tune/tuner.pkl").write_bytes(b"\x80\x04cgone\nThing\n.")  # another release's classes
    log = tmp_path / "s/trials.jsonl"
    log.write_text("".join(log.read_text().splitlines(keepends=True)[:2]))
    with pytest.warns(UserWarning, match="start again"):
        found, started = go([0.1, 0.3, 0.2], scheduler=scheduler)
    assert (len(found.runs), started) == (3, [0.3])


def test_more_samples_of_a_search(go):
    pytest.importorskip("optuna")
    space = {"log_uniform": [0.01, 1]}
    first, _ = go(space, resume=False, search="optuna", samples=3)
    found, started = go(space, search="optuna", samples=5)
    assert len(started) == 2
    assert len(found.table()) == 5
    assert {run.values[LR] for run in first.runs} | set(started) == {run.values[LR] for run in found.runs}
    assert go(space, search="optuna", samples=5)[1] == []


@pytest.mark.sample(1, of="a changed sweep resumes in Tune")
def test_a_sweep_gives_up_on_a_busy_cluster_and_resumes_with_a_smaller_placement(ray_session, tmp_path):
    def run(threads, **options):
        placed = tiny(placement=rs.Placement(threads=threads, wait=4))
        return tuning.sweep(placed, {LR: [0.1]}, how="tune", folder=tmp_path / "s", **options)

    other_work, lines = ray.util.placement_group([{"CPU": 2}]), []
    try:
        assert other_work.wait(60)
        with refused("A trial of this sweep needs 3 CPU.*in use for 4 s"):
            run(3, tell=lines.append)
        assert lines[0].startswith("waiting for other work to end (needs 3 CPU")
        assert not run(1, resume=True).missing()
    finally:
        ray.util.remove_placement_group(other_work)

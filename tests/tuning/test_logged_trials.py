"""Sweeps in their loggers: one run for the sweep, and a child for each trial."""

import pytest

import raysim as rs
from raysim import ConfigError
from raysim.tuning import sweep
from tests.coordinator.recording_logger import RecordingLogger
from tests.support.experiments import digits

pytestmark = pytest.mark.usefixtures("blank_figures")

OVER = {"local.optimizer.lr": [0.05, 0.1]}


@pytest.fixture
def runs():
    """What the logger of the tests has been told."""
    RecordingLogger.runs.clear()
    return RecordingLogger.runs


def small(**changes):
    """Trials of it train as one stack."""
    return digits(cohort=None, rounds=2, name="rates", execution=rs.Execution(), **changes)


@pytest.mark.slow
def test_trials_that_trained_as_a_stack_are_children_of_the_sweep(runs, tmp_path):
    found = sweep(small(loggers=(RecordingLogger(),)), OVER, folder=tmp_path / "s")
    group, *trials = runs
    assert (group.info.name, group.end) == ("rates", ("finished", 0, ["sweep"]))
    assert group.info.configuration["sweep.metric"] == "val_loss"
    assert group.info.configuration["partition.alpha"] == 0.3
    assert [(t.info.name, t.info.parent, t.end[0]) for t in trials] == [
        ("trial-0-seed-0", group.id, "finished"),
        ("trial-1-seed-0", group.id, "finished"),
    ]
    assert trials[1].info.configuration == {"trial": 1, "seed": 0, "local.optimizer.lr": 0.1}
    assert [t.rows for t in trials] == [run.rows for run in found.runs]
    assert found.best().loggers == (RecordingLogger(),)


@pytest.mark.slow
def test_a_sweep_may_go_on_with_other_loggers(tmp_path):
    first = sweep(small(), OVER, folder=tmp_path / "s")
    lines = (tmp_path / "s" / "trials.jsonl").read_text().splitlines(keepends=True)
    (tmp_path / "s" / "trials.jsonl").write_text(lines[0])
    logger = rs.loggers.TensorBoard(str(tmp_path / "events"))
    again = sweep(small(loggers=(logger,)), OVER, folder=tmp_path / "s", resume=True)
    assert [path.name for path in (tmp_path / "events/rates").iterdir() if path.is_dir()] == [
        "trial-1-seed-0"
    ]
    assert again.runs[1].rows[-1]["loss"] == pytest.approx(first.runs[1].rows[-1]["loss"], rel=1e-4)


def test_loggers_that_fail_end_no_sweep(runs):
    with pytest.warns(UserWarning, match="no open") as said:
        found = sweep(small(loggers=(RecordingLogger(fails="open"),)), OVER, folder=None)
    assert (len(said), len(found.runs)) == (1, 2)


def test_loggers_cannot_be_varied():
    with pytest.raises(ConfigError, match="Loggers change no number"):
        sweep(small(), {"loggers": [["TensorBoard"], []]}, folder=None)

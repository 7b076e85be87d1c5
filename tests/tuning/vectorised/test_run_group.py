"""One group of runs, as a stack or separately: its pauses, its checkpoints and its warnings."""

import contextlib
import json

import pytest

import raysim as rs
from raysim._coordinator.replay.resuming import StaleCheckpoint
from raysim._experiment.storage.manifest import CheckpointError
from raysim._jobs.trial_checkpoints import STATE
from tests.tuning.parts import LR, Wary, tiny, training
from tuning.vectorised import Population
from tuning.vectorised.run_group import FACTS, RunGroup
from tuning.vectorised.run_together import train_to_end

EXPERIMENT = tiny(rule=rs.rules.Scaffold(), rounds=6)


def separate(experiment=EXPERIMENT, seeds=(0, 1)):
    return contextlib.closing(RunGroup([experiment.replaced(seed=seed) for seed in seeds], print))


def stacked(experiment=EXPERIMENT):
    return contextlib.closing(
        RunGroup(Population([experiment.replaced({LR: lr}) for lr in (0.1, 0.3)]), print)
    )


def bits(group):
    return [[row | {"seconds": 0} for row in rows] for rows in group.curves], group.digests


either = pytest.mark.parametrize("make", [separate, stacked])


@either
def test_a_group_that_is_paused_saved_and_loaded_ends_with_the_same_bits(make, tmp_path):
    with make() as whole, make() as first, make() as second:
        assert whole.advance() == {"finished"}
        assert (first.advance(pauses=lambda: True), first.round) == ({"stopped"}, 1)
        assert (first.advance(every=4), first.round) == ({"stopped"}, 4)
        first.save(tmp_path, note="mine")
        assert second.load(tmp_path, note=str)["note"] == "mine"
        assert (second.advance(every=4), second.round) == ({"finished"}, 6)
        assert bits(second) == bits(whole)


@pytest.mark.parametrize(("began", "continues"), [(separate, stacked), (stacked, separate)])
def test_the_pool_starts_from_round_0_after_a_checkpoint_of_the_other_kind(began, continues, tmp_path):
    (tmp_path / STATE).mkdir()
    with began() as other, continues() as group, continues() as whole:
        other.advance(every=2)
        other.save(tmp_path / STATE)
        train_to_end(group, tmp_path)
        whole.advance()
        assert bits(group) == bits(whole)


@either
def test_a_checkpoint_with_files_of_two_rounds_is_refused(make, tmp_path):
    with make() as first, make() as second:
        first.advance(every=2)
        first.save(tmp_path)
        facts = json.loads((tmp_path / FACTS).read_text())
        (tmp_path / FACTS).write_text(json.dumps(facts | {"rounds": [2, 1]}))
        with pytest.raises(CheckpointError, match="mixes the files"):
            second.load(tmp_path)


def test_a_checkpoint_that_lacks_a_seed_is_stale(tmp_path):
    with separate() as first, separate(seeds=(1, 2)) as second:
        first.advance(every=2)
        first.save(tmp_path)
        with pytest.raises(StaleCheckpoint):
            second.load(tmp_path)


@either
def test_the_warnings_of_runs_are_issued(make):
    with make(training(Wary(lr=0.1), rounds=2)) as group, pytest.warns(UserWarning, match="beware"):
        group.advance()

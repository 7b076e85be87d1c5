"""Runs that are stopped, diverge or fill the disk end in the same bits when they are resumed."""

import errno
import json
import sys

import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._coordinator.run_folder import writer
from raysim._coordinator.run_outcome import RunningTotals
from raysim._core.server_state import Server
from raysim._experiment.storage import checkpoint, file_io
from raysim._experiment.storage.manifest import CheckpointError
from tests.coordinator.run_folder.runs import KEPT, edit, refused, watched, without
from tests.support.experiments import arrays, digits, diverging, same


@pytest.mark.slow
def test_stop_and_resume_equals_one_run(tmp_path):
    sim = digits(rounds=6, rule=rs.rules.Averaging(server=rs.optimizers.Adam(lr=0.01)), local=KEPT)
    expected = sim.run(tmp_path / "whole")
    sim.replaced(rounds=2).run(tmp_path / "run")
    assert same(expected, rs.resume(tmp_path / "run", sim))
    whole, run = ((tmp_path / d / "metrics.jsonl").read_text().splitlines() for d in ("whole", "run"))
    untimed = without("seconds")
    assert [untimed(json.loads(a)) for a in whole] == [untimed(json.loads(b)) for b in run]


@pytest.mark.slow
def test_a_run_killed_before_it_wrote_run_json_is_resumed(tmp_path):
    sim = digits(rounds=2)
    writer.write_new_run_files(tmp_path / "run", sim.to_yaml())
    assert same(sim.run(None), rs.resume(tmp_path / "run"))
    (tmp_path / "run" / "run.json").unlink()
    with refused("raysim resume"):
        sim.run(tmp_path / "run")
    assert same(sim.replaced(rounds=3).run(None), rs.resume(tmp_path / "run", sim.replaced(rounds=3)))


@pytest.mark.slow
def test_finished_runs_and_other_folders_are_not_resumed(place):
    digits(rounds=1).run(place)
    with refused(f"{place} .* 1 rounds"):
        rs.resume(place)
    with refused(f"{place}/none "):
        rs.resume(f"{place}/none")
    with refused(f"raysim resume {place}"):
        digits(rounds=1).run(place)


def test_a_diverged_run_keeps_its_last_finite_model(tmp_path):
    sim = diverging()
    result = sim.run(tmp_path / "run")
    assert result.status == "diverged"
    assert 1 <= len(result.metrics) < 50
    assert (tmp_path / "run" / "metrics.parquet").exists()
    assert result.metrics["loss"].isna().iloc[-1]
    assert result.x_P.isfinite().all()
    with refused("diverged"):
        rs.resume(tmp_path / "run")


@pytest.mark.slow
def test_a_resumed_run_keeps_its_form_and_block(tmp_path):
    sim = digits(rounds=2, execution=rs.Execution(form="loop", block=5))
    sim.run(tmp_path / "run")
    rs.resume(tmp_path / "run", sim.replaced(rounds=3, execution=rs.Execution()))
    facts = json.loads((tmp_path / "run" / "run.json").read_text())
    assert (facts["form"], facts["block"]) == ("loop", 5)


def test_parts_that_exist_in_python_only_resume_from_python(tmp_path):
    sim = digits(data=arrays(), partition=rs.partitions.IID(clients=5), cohort=2, rounds=2)
    sim.run(tmp_path)
    edit(tmp_path / "run.json", lambda facts: facts | {"status": "running"})
    with refused(r"data\.x_train"):
        rs.resume(tmp_path)
    assert same(sim.replaced(rounds=4).run(None), rs.resume(tmp_path, sim.replaced(rounds=4)))


def test_round_a_million_comes_after_round_999999(tmp_path):
    for round in (999_998, 999_999, 1_000_000):
        checkpoint.save(tmp_path, Server(torch.zeros(3), round), lambda folder: 0, {})
    assert checkpoint.latest_checkpoint(tmp_path).manifest["round"] == 1_000_000
    assert sorted(f.name for f in (tmp_path / "checkpoints").iterdir()) == ["1000000", "999999"]


# ---- a full disk -----------------------------------------------------------------------------------------------------


def full(*_, **__):
    raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.slow
def test_a_full_disk_leaves_the_last_checkpoint(tmp_path, monkeypatch):
    sim, saved = digits(rounds=4, checkpoint_every=1), []
    save = checkpoint.save_tensors

    def first_only(tensors, file):
        if saved:
            full()
        saved.append(file)
        return save(tensors, file)

    said = r"round 2 .*space.*round 1 .*raysim resume"
    with monkeypatch.context() as patch:
        patch.setattr(checkpoint, "save_tensors", first_only)
        with pytest.raises(CheckpointError, match=said):
            sim.run(tmp_path)
    assert not list((tmp_path / "checkpoints").glob("*.tmp"))
    assert same(sim.run(None), rs.resume(tmp_path))


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="writes to /dev/full")
def test_a_full_disk_between_checkpoints(tmp_path):
    """A line of metrics cannot be written."""
    sim, metrics, written = digits(rounds=6, checkpoint_every=2), tmp_path / "metrics.jsonl", []

    def watch(event):
        if event["kind"] == "round" and event["round"] == 3:
            written.append(metrics.read_text())
            metrics.unlink()
            metrics.symlink_to("/dev/full")

    said = r"metrics\.jsonl .*space.*round 2 .*raysim resume"
    with pytest.raises(CheckpointError, match=said):
        watched(sim, tmp_path, watch)
    metrics.unlink()
    metrics.write_text(written[0])
    assert same(sim.run(None), rs.resume(tmp_path))


def test_a_table_and_figures_that_cannot_be_written_are_warnings(tmp_path, monkeypatch, figures):
    monkeypatch.setattr(pd.DataFrame, "to_parquet", full)
    monkeypatch.setattr(file_io, "save_figure", full)
    with pytest.warns(UserWarning, match="parquet|figures") as caught:
        digits(rounds=2).run(tmp_path)
    assert len(caught) == 2
    assert rs.Result.read(tmp_path).status == "finished"


def test_more_bits_than_parquet_holds_as_whole_numbers_become_floats(tmp_path, monkeypatch):
    add = RunningTotals.add

    def more(self, *rest):
        add(self, *rest)
        self.bits_up += 2**65

    monkeypatch.setattr(RunningTotals, "add", more)
    digits(rounds=2).run(tmp_path)
    assert pd.read_parquet(tmp_path / "metrics.parquet")["bits_up"].iloc[-1] == pytest.approx(2**66)

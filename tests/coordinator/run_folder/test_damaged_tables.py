"""Damaged or lost lines of metrics.jsonl and clients.parquet: computed again, or reported; never other numbers."""

import hashlib
import json
import math
import random
import warnings

import pandas as pd
import pytest

import raysim as rs
from raysim._experiment.storage import file_io, manifest, read_run_folder
from raysim._experiment.storage.manifest import CheckpointError
from raysim._experiment.storage.read_run_folder import read_metrics
from tests.coordinator.run_folder.damage import Killed, experiment
from tests.coordinator.run_folder.runs import edit, flip, refused, without
from tests.support.experiments import digits, same, stop_after


def lines(run):
    return (run / "metrics.jsonl").read_text().splitlines(keepends=True)


def write(run, lines):
    (run / "metrics.jsonl").write_text("".join(lines))


@pytest.mark.slow
def test_lost_lines_cost_the_rounds_since_an_earlier_checkpoint(run, bench):
    write(run, lines(run)[:4])
    with pytest.warns(UserWarning, match=r"round 2, .* 4 .*metrics\.jsonl.* 4 .* 5 "):
        assert same(rs.resume(run), bench.ends["late"])


def test_lines_that_the_run_did_not_write_are_cut_off(run, bench):
    write(run, [*lines(run), *lines(run)[-1:], "hello\n"])
    with refused(r"metrics\.jsonl.*line 7: .*raysim resume"):
        read_metrics(run)
    with pytest.warns(UserWarning, match=r"round 4 .*line 7"):
        assert same(rs.resume(run), bench.ends["late"])


@pytest.mark.parametrize(
    ("change", "where"),
    [
        (lambda rows: [], " 0 .* 5 lines"),
        (lambda rows: rows[1:], "line 1"),
        (lambda rows: [rows[0], *rows], "line 2"),
        (lambda rows: [rows[1], rows[0], *rows[2:]], "line 1"),
        (lambda rows: [rows[0].replace("0.79", "0.78"), *rows[1:]], "line 1"),
        (lambda rows: [rows[0].replace('seconds": 0', 'seconds": 1'), *rows[1:]], " 5 lines"),
        (lambda rows: [rows[0].replace("0.79", "NaN, 0.79"), *rows[1:]], "line 1"),
        (lambda rows: ['{"loss": 1}\n', *rows[1:]], "line 1"),
    ],
)
def test_metrics_that_fit_no_checkpoint_are_refused(run, change, where):
    write(run, change(lines(run)))
    with pytest.raises(CheckpointError, match=where):
        rs.resume(run)
    for read in (read_metrics, rs.Result.read):
        with refused(r"metrics\.jsonl"):
            read(run)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new"), [("0.268", "0.168"), ("crc32", "crc33"), (', "crc32"', ', "more": 1, "crc32"')]
)
def test_lines_after_the_last_checkpoint_of_a_killed_run_have_checksums(outright, bench, old, new):
    assert len(read_metrics(outright)) == 6
    *before, last = lines(outright)
    assert old in last
    write(outright, [*before, last.replace(old, new)])
    with refused("line 6.*raysim resume"):
        read_metrics(outright)
    with pytest.warns(UserWarning, match=r"round 4 .*line 6"):
        assert same(rs.resume(outright), bench.ends["outright"])


def test_reformatted_lines_are_not_taken_for_lines_without_checksums(outright):
    compact = "".join(line.replace(" ", "") for line in lines(outright))
    rows, damage = manifest.parse_metrics(compact)
    assert rows == []
    assert "line 1" in damage


def test_metrics_of_the_first_release_have_no_checksums(outright, bench):
    rows = read_metrics(outright)
    assert "crc32" not in rows[0]
    write(outright, [json.dumps(row) + "\n" for row in rows])
    assert read_metrics(outright) == rows
    assert same(rs.resume(outright), bench.ends["outright"])


def test_a_finished_run_has_all_its_lines_and_no_others(over):
    for changed in (lines(over)[:-1], [*lines(over), '{"round": 7, "loss": 0.0}\n']):
        write(over, changed)
        with refused(r"metrics\.jsonl"):
            read_metrics(over)


def test_an_incomplete_last_line_and_other_line_ends_are_no_damage(run, bench):
    text = (run / "metrics.jsonl").read_text()
    (run / "metrics.jsonl").write_bytes(text.replace("\n", "\r\n").encode() + b'{"round": 6, "lo')
    assert len(read_metrics(run)) == 6
    assert same(rs.resume(run), bench.ends["late"])


def test_every_json_file_of_a_diverged_run_is_strict_json(tmp_path):
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=1e6), steps=4)
    result = experiment(local=local, rounds=40, checkpoint_every=1).run(tmp_path)
    assert result.status == "diverged"
    assert math.isnan(read_metrics(tmp_path)[-1]["loss"])

    def refuse(constant):
        raise AssertionError(constant)

    for file in [*tmp_path.rglob("*.json"), *tmp_path.glob("*.jsonl")]:
        for text in file.read_text().splitlines() if file.suffix == ".jsonl" else [file.read_text()]:
            json.loads(text, parse_constant=refuse)
    assert same(result, rs.Result.read(tmp_path))


@pytest.mark.parametrize("old", [True, False])
def test_nan_and_infinities_are_read_as_written(old):
    """Earlier releases wrote them as Python does, and their digests are of that text."""
    rows = [{"round": 0, "loss": math.inf, "x": math.nan}, {"round": 1, "loss": -math.inf, "x": "word"}]
    digest = manifest.MetricsDigest()
    text = "".join(json.dumps(row) + "\n" for row in rows) if old else "".join(map(digest.add, rows))
    before = hashlib.sha256(text.encode()).hexdigest()
    back, damage = manifest.parse_metrics(text)
    assert damage == ""
    assert str(back) == str(rows)
    written = {"rows": 2, "digest": before} if old else digest.lines()
    assert manifest.describe_metrics_mismatch(back, written) == ""


def test_unreadable_metrics_are_not_taken_for_missing(tmp_path):
    (tmp_path / "metrics.jsonl").mkdir()
    with refused(r"metrics\.jsonl"):
        read_metrics(tmp_path)


# ---- clients.parquet -------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    """A run with results by client that was stopped after round 2."""
    folder = tmp_path_factory.mktemp("clients") / "run"
    sim = digits(
        evaluation=rs.Evaluation(test=0.2, every=1),
        checkpoint_every=1,
        partition=rs.partitions.IID(clients=9),
    )
    with pytest.MonkeyPatch.context() as patch:
        stop_after(patch, 2)
        sim.run(folder)
    return folder


@pytest.fixture
def measured(stopped, copied):
    """A copy of that run."""
    return copied(stopped)


def test_a_flipped_bit_in_the_results_by_client(measured):
    file, draw = measured / "clients.parquet", random.Random(0)
    whole, before = file.read_bytes(), read_run_folder.read_clients(measured)[0]
    assert set(before["round"]) == {0, 1, 2}
    for _ in range(100):
        flip(file, draw.randrange(len(whole)), draw.randrange(8))
        with pytest.warns(UserWarning, match=r"clients\.parquet"):
            assert read_run_folder.read_clients(measured) == []
        file.write_bytes(whole)


@pytest.mark.slow
@pytest.mark.parametrize("place", ["{}", "file://{}"])
def test_lost_results_by_client(measured, place):
    (measured / "clients.parquet").unlink()
    with pytest.warns(UserWarning, match=r"clients\.parquet"):
        assert rs.Result.read(place.format(measured)).clients.empty
    with pytest.warns(UserWarning, match=r"clients\.parquet"):
        result = rs.resume(place.format(measured))
    assert set(result.clients["round"]) == {3, 4}


@pytest.mark.parametrize("killed", ["before", "after"])
def test_a_run_killed_between_run_json_and_the_results_by_client(measured, killed):
    """run.json is written first, and knows the digests of both versions."""
    file = measured / "clients.parquet"
    known = json.loads((measured / "run.json").read_text())["files"]["clients.parquet"]
    assert len(known) == 2
    assert hashlib.sha256(file.read_bytes()).hexdigest() == known[0]
    if killed == "before":
        pd.read_parquet(file).query("round < 2").to_parquet(file)
        assert hashlib.sha256(file.read_bytes()).hexdigest() == known[1]
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert len(read_run_folder.read_clients(measured)) == 1


def test_results_by_client_of_an_earlier_release_have_no_digest(measured):
    before = rs.Result.read(measured).clients
    facts = json.loads((measured / "run.json").read_text())
    del facts["files"], facts["digest"]
    (measured / "run.json").write_text(json.dumps(facts))
    pd.read_parquet(measured / "clients.parquet").to_parquet(measured / "clients.parquet", compression="gzip")
    assert rs.Result.read(measured).clients.equals(before)
    assert set(rs.resume(measured).clients["round"]) == {0, 1, 2, 3, 4}


def test_the_first_results_by_client_after_those_of_an_earlier_release(measured, monkeypatch):
    """A kill between run.json and the new version leaves the old one, which no run.json has listed before."""
    edit(measured / "run.json", without("files", "digest"))
    before = read_run_folder.read_clients(measured)[0]
    write = file_io.write

    def killed_at_clients(file, content):
        if file.name == "clients.parquet":
            raise Killed
        write(file, content)

    monkeypatch.setattr(file_io, "write", killed_at_clients)
    with pytest.raises(Killed):
        rs.resume(measured)
    assert len(json.loads((measured / "run.json").read_text())["files"]["clients.parquet"]) == 2
    [found] = read_run_folder.read_clients(measured)
    assert found[: len(before)].equals(before)
    assert set(found["round"][len(before) :]) == {3, 4}  # from the log


def test_an_edited_number_in_run_json(measured):
    text = (measured / "run.json").read_text()
    (measured / "run.json").write_text(text.replace('"seconds": 0', '"seconds": 1'))
    with refused(r"run\.json"):
        rs.Result.read(measured)

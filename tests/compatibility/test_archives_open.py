"""Every folder of every release opens with the runs, rows and values that are in its files, and stays as it is."""

import json
import re
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim._core.user_code.import_paths import snapshot_user_imports
from tests.compatibility.archives import ARCHIVES, HERE, contents, unpack


def read_lines(file):
    return [json.loads(line) for line in Path(file).read_text().splitlines()]


def as_numbers(rows):
    """A wrong ε is withdrawn, which test_old_runs.py shows."""
    table = pd.DataFrame(rows).astype(float)
    return table.drop(columns=[name for name in table if "epsilon" in name or name == "crc32"])


def check_run(folder):
    stored = as_numbers(read_lines(folder / "metrics.jsonl"))
    result = rs.Result.read(folder)
    assert result.status == json.loads((folder / "run.json").read_text())["status"]
    pd.testing.assert_frame_equal(result.metrics[stored.columns].astype(float), stored, obj=str(folder))


def stored_rows(folder, path):
    """Return the metrics of a run that a report names."""
    sweep, _, key = path.partition("#")
    if not key:
        return read_lines(folder / path / "metrics.jsonl")
    lines = read_lines(folder / sweep / "trials.jsonl")
    return next(line["rows"] for line in reversed(lines) if f"{line['trial']}-{line['seed']}" == key)


def shows_mean(cell, runs):
    """Return whether a cell begins with the mean of a column over some runs, at their end, their best or one round."""
    number = re.search(r"\d+(\.(\d+))?", cell.replace(",", ""))
    tables = [pd.DataFrame(rows).astype(float) for rows in runs]
    picks = [pd.DataFrame.min, pd.DataFrame.max, lambda table: table.iloc[-1]]
    picks += [lambda table, i=i: table.iloc[i] for i in range(min(map(len, tables)))]
    means = pd.concat([pd.DataFrame(map(pick, tables)).mean() for pick in picks]).to_numpy()
    in_units = np.outer(means, [1, 100, 1e3, 1e-3, 1e-6, 1 / 8, 1 / 8e3, 1 / 8e6])
    return (abs(in_units - float(number[0])) <= 0.51 * 10.0 ** -len(number[2] or "")).any()


def check_tables(folder, report, stored):
    """Check that the tables name all of the ``stored`` runs, and that their cells have these runs' values."""
    named = set()
    for table in filter(None, (report.table, *report.tables, *report.details)):
        for row, column, paths in table.runs:
            named.update(paths)
            cell = table.rows[row][column]
            if table is report.table and re.match(r"\d", cell) and column >= table.keys:
                assert shows_mean(cell, [stored_rows(folder, path) for path in paths]), (folder, cell)
    assert stored <= named, folder


def check_sweep(folder, report):
    lines = {(line["trial"], line["seed"]): line for line in read_lines(folder / "trials.jsonl")}
    runs = {run.key: (run.status, run.values, run.rows) for run in rs.tuning.Sweep.read(folder).runs}
    assert str(runs) == str(
        {key: (line["status"], line["values"], line["rows"]) for key, line in lines.items()}
    )
    searched = [key for key, line in lines.items() if not line.get("is_refinement")]
    check_tables(folder, report, {f"#{trial}-{seed}" for trial, seed in searched})


def check_regimes(folder, report):
    if (folder / "regimes.json").exists():
        _, *rows = json.loads((folder / "regimes.json").read_text())["table"]
        assert list(map(list, report.table.rows)) == rows
        return
    files = sorted(folder.glob("tried/*.parquet"))
    assert len(report.table.rows) == len(files)
    for file, (_, rounds, loss, *_) in zip(files, report.table.rows, strict=True):
        last = pd.read_parquet(file).iloc[-1]
        assert (int(rounds), float(loss)) == (last["round"], pytest.approx(last["loss"], rel=0.01))


def check_study(folder, report):
    files = folder.glob("*/run.json")
    ended = {file.parent.name for file in files if json.loads(file.read_text())["status"] == "finished"}
    check_tables(folder, report, ended)


def check_variants(folder, report):
    assert len(report.table.rows) == sum(bool(file.stat().st_size) for file in folder.glob("*/trials.jsonl"))
    check_tables(folder, report, set())


def parents(pattern, level=0):
    return sorted({file.parents[level] for file in Path().rglob(pattern) if file.stat().st_size})


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::raysim.ReproducibilityWarning", "ignore::raysim.ResultWarning")
@pytest.mark.parametrize("archive", ARCHIVES)
def test_every_folder_opens_as_it_was_stored(archive, tmp_path, monkeypatch, request):
    unpack(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(HERE)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    request.addfinalizer(snapshot_user_imports())
    before = contents(tmp_path)
    # Some archives leave out the models, which take most of the room. The reports show those runs.
    runs = [folder for folder in parents("run.json") if any(folder.glob("checkpoints/*"))]
    jobs = {
        check_sweep: [folder for folder in parents("trials.jsonl") if folder.name != "tried"],
        check_variants: parents("variants.json"),
        check_study: parents("*-0/run.json", 1),
        check_regimes: {*parents("tried/*.parquet", 1), *parents("regimes.json")},
    }
    assert runs or any(jobs.values())
    for folder in runs:
        check_run(folder)
    for check, folders in jobs.items():
        for folder in folders:
            report = rs.read_report(folder)
            assert report.from_json(report.to_json()) == report
            check(folder, report)
    assert contents(tmp_path) == before

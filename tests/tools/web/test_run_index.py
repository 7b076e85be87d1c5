"""What the server knows of a folder: read on as it grows, and never more than its files say."""

import json
import math
import os
import random
import shutil

import numpy as np
import pytest

import raysim as rs
from raysim._core.plugin import ConfigError
from raysim._experiment.storage import manifest
from raysim._tools.web.index import run_index
from raysim._tools.web.index.metrics_log import MetricsLog
from raysim._tools.web.index.run_index import RunIndex
from raysim._tools.web.run_routes import ClientUpdateStream, Curves, pack_curves
from raysim._tools.web.server_state import ServerState
from tests.tools.cli.small import THREE_CLIENTS
from tests.tools.web.made_runs import MadeRun, falling, row, with_fields


def rows_of(index, path):
    """A run's metrics as the page would have them."""
    log = index.columns(path).log
    return {name: list(column) for name, column in log.columns.items()}


def column(rows, name):
    return [row.get(name, math.nan) for row in rows]


def test_metrics_are_read_as_they_grow(tmp_path):
    rows = falling(30)
    for i, each in enumerate(rows):
        each["rare"] = float(i)
        if i % 5:
            del each["rare"]
    run, index, versions = MadeRun(tmp_path / "a"), RunIndex(tmp_path), set()
    for part in (rows[:7], rows[7:8], rows[8:]):
        run.add(part)
        index.look()
        versions.add(index.entries["a"].log.version)
    for name in ("loss", "rare", "seconds"):
        np.testing.assert_array_equal(rows_of(index, "a")[name], column(rows, name))
    last, least, most = index.entries["a"].log.summary["rare"]
    assert (last, least, most) == (25.0, 0.0, 25.0)  # the last that there is
    assert len(versions) == 1


def test_an_incomplete_line_is_read_later(tmp_path):
    run, index = MadeRun(tmp_path / "a").add(falling(3)), RunIndex(tmp_path)
    line = run.digest.add(row(3, 0.5))
    with open(run.path / "metrics.jsonl", "a") as file:
        file.write(line[:20])
        file.flush()
        index.look()
        assert index.entries["a"].log.rows == 3
        file.write(line[20:])
    index.look()
    assert index.entries["a"].log.rows == 4
    assert index.entries["a"].facts["status"] == "running"


@pytest.mark.parametrize("later", [5, 40])
def test_a_resumed_run_shows_only_its_new_rows(tmp_path, later):
    MadeRun(tmp_path / "a").add(falling(20))
    index = RunIndex(tmp_path)
    index.look()
    before = index.entries["a"].log.version
    (tmp_path / "a" / "metrics.jsonl").unlink()
    new = falling(10) + [row(round, 0.1) for round in range(10, 10 + later)]
    MadeRun(tmp_path / "a").add(new)
    index.look()
    assert rows_of(index, "a")["loss"] == column(new, "loss")
    assert index.entries["a"].log.version != before
    assert index.entries["a"].facts["status"] == "running"


@pytest.mark.slow
def test_changes_are_found_as_reliably_as_by_the_slower_reader(tmp_path):
    lines = MadeRun(tmp_path / "a").add(falling(40)).text.splitlines(keepends=True)
    dice = random.Random(0)
    for _ in range(300):
        changed = list(lines)
        i = dice.randrange(len(lines))
        if dice.random() < 0.2:
            del changed[i]
        else:
            at = dice.randrange(len(lines[i]) - 1)
            changed[i] = lines[i][:at] + dice.choice('0123456789.,e-{}" x') + lines[i][at + 1 :]
        text = "".join(changed)
        good, damage = manifest.parse_metrics(text)
        log = MetricsLog()
        log.read_on(text.encode())
        assert log.rows <= len(good) or not damage
        if text != "".join(lines) and damage:
            assert log.damage
        if (
            not damage and len(good) == len(lines) and log.damage
        ):  # seconds count for nothing, but for their form
            assert "seconds" in lines[i]


def test_columns_with_numbers_and_text(tmp_path):
    rows = [row(i, 1.0, note="a word" if i % 2 else None, flag=bool(i), huge=10**25) for i in range(4)]
    MadeRun(tmp_path / "a").add(rows)
    index = RunIndex(tmp_path)
    index.look()
    found = rows_of(index, "a")
    assert "note" not in found or all(map(math.isnan, found["note"]))
    assert found["huge"] == [1e25] * 4
    assert found["round"] == [0, 1, 2, 3]


def test_columns_removed_from_memory_are_read_again(tmp_path, monkeypatch):
    runs = {name: falling(20, rate) for name, rate in (("a", 0.1), ("b", 0.2), ("c", 0.3))}
    for name, rows in runs.items():
        MadeRun(tmp_path / name).add(rows)
    monkeypatch.setattr(run_index, "KEPT", 200)
    index = RunIndex(tmp_path)
    index.look()
    assert sum(entry.log.columns is not None for entry in index.entries.values()) <= 1
    for name, rows in runs.items():
        assert rows_of(index, name)["loss"] == column(rows, "loss")
        assert index.entries[name].log.summary["loss"][0] == rows[-1]["loss"]


def test_only_changes_are_sent(tmp_path):
    run = MadeRun(tmp_path / "a").add(falling(3))
    MadeRun(tmp_path / "b", with_fields(seed=7)).add(falling(3)).end()
    site = ServerState(tmp_path, RunIndex(tmp_path), name="runs")
    news = ClientUpdateStream(site)
    first, upto = news.after(0)
    assert first["all"]
    assert news.after(upto) == ({}, 0)  # an empty folder has nothing to say twice
    site.index.look()
    message, upto = news.after(0)
    assert {row["path"] for row in message["rows"]} == {"a", "b"}
    whole = [message["base"] | row["config"] for row in message["rows"]]
    assert sorted(config["seed"] for config in whole) == [0, 7]
    assert min(len(row["config"]) for row in message["rows"]) <= 1  # what differs, and no more
    site.index.look()
    assert news.after(upto) == ({}, upto)
    run.add([row(3, 0.5)])
    site.index.look()
    message, upto = news.after(upto)
    assert [row["path"] for row in message["rows"]] == ["a"]
    assert len(json.dumps(message)) < 1000
    for file in run.path.iterdir():
        file.unlink()
    site.index.look()
    assert news.after(upto)[0]["gone"] == ["a"]


@pytest.mark.slow
def test_many_runs_are_sent_in_several_messages(tmp_path):
    for i in range(450):
        MadeRun(tmp_path / str(i))
    site = ServerState(tmp_path, RunIndex(tmp_path))
    site.index.look()
    news, upto, seen = ClientUpdateStream(site), 0, []
    while True:
        message, upto = news.after(upto)
        if not message:
            break
        assert len(message.get("rows", [])) <= 200
        seen += [row["path"] for row in message["rows"]]
    assert sorted(seen, key=int) == [str(i) for i in range(450)]


def test_only_missing_rows_are_sent(tmp_path):
    rows = falling(10)
    MadeRun(tmp_path / "a").add(rows)
    index = RunIndex(tmp_path)
    index.look()

    now = index.entries["a"].log.version

    def ask(version, first, *columns):
        body = pack_curves(index, Curves(columns=list(columns), runs=[("a", version, first)]))
        length = int.from_bytes(body[:4], "little")
        return json.loads(body[4 : 4 + length]), np.frombuffer(body[4 + length :], "<f8")

    header, numbers = ask(now, 7, "round", "loss", "no such metric")
    assert header == [["a", now, 7, 3]]
    np.testing.assert_array_equal(numbers, [7, 8, 9, *column(rows[7:], "loss"), *[math.nan] * 3])
    assert ask(5, 7, "loss")[0] == [["a", now, 0, 10]]  # of another version it has nothing
    assert ask(now, 10, "loss") == ([], pytest.approx([]))
    assert ask(now, 10**9, "loss")[0] == [["a", now, 0, 10]]


def test_runs_behind_a_url_are_shown(tmp_path):
    rows = falling(10)
    MadeRun(tmp_path / "study" / "a").add(rows[:6])
    index = RunIndex(f"file://{tmp_path}")
    index.look()
    assert rows_of(index, "study/a")["loss"] == column(rows[:6], "loss")
    (tmp_path / "study" / "a" / "metrics.jsonl").unlink()
    MadeRun(tmp_path / "study" / "a").add(rows).end("stopped", reason="enough")
    index.look()
    assert rows_of(index, "study/a")["loss"] == column(rows, "loss")
    assert index.entries["study/a"].facts["status"] == "stopped"


def test_a_folder_that_cannot_be_served_is_refused(tmp_path):
    MadeRun(tmp_path / "a")
    with pytest.raises(ConfigError, match="folder of a run"):
        RunIndex(tmp_path / "a")
    with pytest.raises(ConfigError, match="There is no folder"):
        RunIndex(tmp_path / "b")


def test_the_number_of_scanned_folders_is_limited(tmp_path, monkeypatch):
    from raysim._tools.web.index import folder_scan

    monkeypatch.setattr(folder_scan, "FOLDERS", 20)
    for i in range(30):
        os.makedirs(tmp_path / f"{i}" / "deeper")
    site = ServerState(tmp_path, RunIndex(tmp_path))
    site.index.look()
    assert "too many subfolders" in ClientUpdateStream(site).after(0)[0]["trouble"]


def trials(folder, accuracies):
    """A sweep's folder with a run for each accuracy."""
    folder.mkdir(exist_ok=True)
    (folder / "sweep.yaml").write_text(
        "rounds: 3\nlocal: {optimizer: {name: SGD, lr: 1.0}}\nsweep: {over: {}}\n"
    )
    text = ""
    for i, accuracy in enumerate(accuracies):
        values, rows = {"local.optimizer.lr": 0.1 * i}, [row(3, 0.5) | {"accuracy": accuracy}]
        text += (
            json.dumps({"trial": i, "seed": 0, "values": values, "status": "finished", "rows": rows}) + "\n"
        )
    (folder / "trials.jsonl").write_text(text)


def test_a_restarted_sweep_shows_only_its_new_trials(tmp_path):
    trials(tmp_path / "rates", [0.1, 0.2, 0.3])
    index = RunIndex(tmp_path)
    index.look()
    assert [entry.config["local.optimizer.lr"] for entry in index.entries.values()] == [0.0, 0.1, 0.2]
    assert [entry.row({})["name"] for entry in index.entries.values()] == ["lr=0", "lr=0.1", "lr=0.2"]
    for file in ("trials.jsonl", "sweep.yaml"):
        (tmp_path / "rates" / file).unlink()
    trials(tmp_path / "rates", [0.9, 0.8])
    index.look()
    found = {path: entry.log.summary["accuracy"][0] for path, entry in index.entries.items()}
    assert found == {"rates#0-0": 0.9, "rates#1-0": 0.8}


@pytest.mark.slow
def test_changed_trials_are_skipped(tmp_path, blank_figures):
    simulation = rs.Simulation.from_yaml(f"{THREE_CLIENTS}rounds: 1")
    rs.tuning.sweep(simulation, {"local.optimizer.lr": [0.125, 0.25]}, folder=tmp_path / "rates")
    file = tmp_path / "rates" / "trials.jsonl"
    file.write_text(file.read_text().replace('"local.optimizer.lr": 0.25', '"local.optimizer.lr": 0.75'))
    index = RunIndex(tmp_path)
    index.look()
    assert list(index.entries) == ["rates#0-0"]


def test_a_new_run_in_the_same_folder_shows_its_own_rows(tmp_path):
    MadeRun(tmp_path / "a").add(falling(20))
    index = RunIndex(tmp_path)
    index.look()
    before = index.entries["a"].log.version
    shutil.rmtree(tmp_path / "a")
    index.look()
    MadeRun(tmp_path / "a").add(falling(30))
    index.look()
    assert index.entries["a"].log.version != before


@pytest.mark.parametrize(
    "line", ["null", "3", "[]", '{"round": 0}{"round": 1}', '{"round": NaN, "loss": 1.0}', "{}", "\x00"]
)
def test_a_broken_file_does_not_hide_other_runs(tmp_path, line):
    (MadeRun(tmp_path / "a").path / "metrics.jsonl").write_text(f"{line}\n{line}\n")
    MadeRun(tmp_path / "b", with_fields(local__optimizer__lr=math.inf)).add(falling(3))
    site = ServerState(tmp_path, RunIndex(tmp_path))
    site.index.look()
    message, _ = ClientUpdateStream(site).after(0)
    json.dumps(message, allow_nan=False)
    assert {row["path"]: row["rows"] for row in message["rows"]}["b"] == 3
    found = {row["path"]: row["config"] | message["base"] for row in message["rows"]}
    assert "inf" in str(found["b"]["local.optimizer.lr"]) + str(message["rows"])


def test_the_last_value_does_not_depend_on_the_reader(tmp_path):
    rows = [row(0, 1.0, rare=1.0), row(1, 1.0, rare=math.nan), row(2, 1.0)]
    live, whole = MetricsLog(), MetricsLog()
    text = [line.encode() for line in MadeRun(tmp_path / "a").add(rows).text.splitlines(keepends=True)]
    for line in text:
        live.read_on(line)
    whole.read_on(b"".join(text))
    assert math.isnan(live.summary["rare"][0])
    assert math.isnan(whole.summary["rare"][0])


@pytest.mark.slow
def test_a_file_with_a_new_metric_in_each_row_fills_no_memory(tmp_path):
    MadeRun(tmp_path / "a").add([row(i, 1.0, **{f"metric {i}": 1.0}) for i in range(3000)])
    index = RunIndex(tmp_path)
    index.look()
    assert index.entries["a"].facts["status"] == "damaged"
    assert "more than 1000 metrics" in index.entries["a"].facts["message"]


def test_reloaded_rows_keep_their_version(tmp_path, monkeypatch):
    MadeRun(tmp_path / "a").add(falling(20))
    monkeypatch.setattr(run_index, "KEPT", 0)
    index = RunIndex(tmp_path)
    index.look()
    told = index.entries["a"].row({})["version"]  # with another one it would ask for all of them for ever
    assert index.entries["a"].log.columns is None
    assert index.columns("a").log.version == told
    assert len(rows_of(index, "a")["loss"]) == 20


def test_an_idle_index_scans_for_less_than_a_twentieth_of_the_time(tmp_path, monkeypatch):
    MadeRun(tmp_path / "a").add(falling(3))
    index = RunIndex(tmp_path)
    index.scan.pause = 0.0  # as with thousands of runs
    monkeypatch.setattr(index, "_follow_jobs", lambda: None)  # its pauses are not those of the scan
    turns = []
    monkeypatch.setattr(
        index._end, "wait", lambda pause: turns.append((index._took, pause)) or len(turns) == 3
    )
    index.start()
    index.close()
    busy, idle = (took / pause for took, pause in turns[1:])
    assert idle < 0.05 < busy

"""``fresh`` leaves what a new folder would hold, and the user's files; a full disk never has the last word."""

import builtins
import contextlib
import errno
import io
import os
import shutil
import threading
import warnings
from pathlib import Path

import pandas as pd
import pytest

import raysim as rs
from raysim._coordinator.launch import run_or_resume
from raysim._experiment.storage.job_lock import FILE, lock_job_folder
from raysim._experiment.storage.manifest import CheckpointError

pytestmark = pytest.mark.usefixtures("blank_figures")

LR = "local.optimizer.lr"
BASE = rs.Simulation(
    data=rs.data.Digits(),
    partition=rs.partitions.IID(2),
    model=rs.models.Linear(),
    local=rs.Local(rs.optimizers.SGD(0.1), steps=1, batch_size=4),
    rounds=1,
)
TUNE = {"over": {LR: [0.1, 0.2]}, "seeds": 1}


def study(labels="a", seeds=1, name="s", **options):
    variants = {label: BASE.replaced({"local.steps": 1 + i}) for i, label in enumerate(labels)}
    return rs.Study(name, variants, seeds, concurrent=1, **options)


def sweep(folder, labels="", **options):
    variants = (
        {"variants": {label: {"local.steps": 1 + i} for i, label in enumerate(labels)}} if labels else {}
    )
    return rs.tuning.sweep(BASE, {LR: [0.1, 0.2]}, folder=folder, **variants, **options)


def regimes(folder, values="[4, 16]", **options):
    block = f"regimes: {{values: {values}, target: 2.2, seeds: 1, max_rounds: 8, noise: false}}"
    return rs.tuning.Regimes.from_yaml(BASE.to_yaml() + block).run(folder=folder, **options)


def names(folder):
    return {path.relative_to(folder).as_posix() for path in folder.rglob("*")}


def contents(folder):
    return {name: (folder / name).read_bytes() for name in names(folder) if (folder / name).is_file()}


# ---- fresh -----------------------------------------------------------------------------------------------------------

EARLIER_AND_FRESH = {
    "seeds and conditions": (
        lambda folder: [
            study(conditions={"x": {"rounds": 1}, "y": {"rounds": 2}}).run(folder),
            study("ab", 2).run(folder),
            study("a", 2).run(folder),
        ],
        lambda folder, **how: study().run(folder, **how),
    ),
    "tuned variants": (
        lambda folder: [study("ab", tune=TUNE).run(folder), study(tune=TUNE).run(folder)],
        lambda folder, **how: study().run(folder, **how),
    ),
    "swept variants": (
        lambda folder: [sweep(folder, "abc"), sweep(folder, "ab", resume=True)],
        lambda folder, **how: sweep(folder, "a", **how),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", EARLIER_AND_FRESH)
def test_fresh_leaves_what_a_new_folder_would_hold(tmp_path, case):
    earlier, job = EARLIER_AND_FRESH[case]
    earlier(tmp_path / "used")
    job(tmp_path / "used", fresh=True)
    job(tmp_path / "new")
    assert names(tmp_path / "used") == names(tmp_path / "new")


@pytest.mark.slow
def test_fresh_keeps_all_that_is_the_users(tmp_path):
    study("ab", tune=TUNE).run(tmp_path)
    study("c", name="another").run(tmp_path)
    BASE.run(tmp_path / "single-1")
    shutil.copytree(tmp_path / "a-0", tmp_path / "backup-1")
    shutil.copytree(tmp_path / "tuning/a", tmp_path / "tuning/copy")
    notes = [f"{folder}/notes.txt" for folder in ("a-0", "b-0", "tuning", "tuning/a", "tuning/b")]
    for name in notes:
        (tmp_path / name).write_text("mine")
    kept = ("c-0", "single-1", "backup-1", "tuning/copy", *notes)
    mine = {name: content for name, content in contents(tmp_path).items() if name.startswith(kept)}
    study(tune=TUNE).run(tmp_path, fresh=True)
    assert mine.items() <= contents(tmp_path).items()
    assert names(tmp_path / "b-0") == {"notes.txt"}
    assert not (tmp_path / "tuning/b/trials.jsonl").read_text()
    assert len(study("ab", tune=TUNE).run(tmp_path).table()) == 2


@pytest.mark.slow
def test_a_fresh_search_of_regimes_that_is_stopped_shows_no_old_results(tmp_path):
    regimes(tmp_path)
    log = "tried/trials.jsonl"
    old = set(contents(tmp_path)) - {"progress.json", log}
    old_runs = set((tmp_path / log).read_text().splitlines())

    def stop(line):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        regimes(tmp_path, "[2, 8]", fresh=True, tell=stop)
    assert not old & names(tmp_path)
    assert old_runs.isdisjoint((tmp_path / log).read_text().splitlines())


@pytest.mark.slow
def test_a_study_is_locked_whenever_it_tells_something(tmp_path):
    refusals = []

    def intrude(line):
        for how in ({"fresh": True}, {"redo": "a"}, {}):
            before = {name for name in names(tmp_path) if not name.endswith(".tmp")}
            try:
                study("ab", tune=TUNE).run(tmp_path, **how)
            except rs.ConfigError as error:
                refusals.append("Another process" in str(error) and before <= names(tmp_path))
            else:
                refusals.append(False)

    study("ab", tune=TUNE).run(tmp_path, tell=intrude)
    assert refusals
    assert all(refusals)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("job", "held"),
    [
        (lambda folder, **how: study("ab", tune=TUNE).run(folder, **how), "tuning/b"),
        (lambda folder, **how: sweep(folder, "ab", **how), "b"),
        (regimes, ""),
    ],
    ids=["study", "sweep", "regimes"],
)
def test_fresh_deletes_nothing_while_any_part_is_running(tmp_path, job, held):
    job(tmp_path)
    before = contents(tmp_path)
    with lock_job_folder(tmp_path / held, "sweep"), pytest.raises(rs.ConfigError, match="Another process"):
        job(tmp_path, fresh=True)
    assert contents(tmp_path) == before


@pytest.mark.parametrize("left", [FILE, "lock"])
def test_an_empty_lock_blocks_nothing(tmp_path, left):
    (tmp_path / left).touch()
    assert len(sweep(tmp_path).runs) == 2


# ---- a full disk -----------------------------------------------------------------------------------------------------


class FillingDisk:
    """A folder whose n-th file, and with ``lasts`` each later one, gets half of what is written and then an error."""

    def __init__(self, folder, n, lasts):
        self.folder, self.n, self.lasts = str(folder), n, lasts
        self.writes = 0

    @contextlib.contextmanager
    def mounted(self):
        real = io.open

        def opened(file, mode="r", *arguments, **options):
            stream = real(file, mode, *arguments, **options)
            is_counted = (
                isinstance(file, (str, Path)) and str(file).startswith(self.folder) and mode[0] in "wax"
            )
            if not is_counted or threading.current_thread() is not threading.main_thread():
                return stream
            self.writes += 1
            if self.writes == self.n or (self.lasts and self.writes > self.n):
                write = stream.write

                def write_half(content):
                    write(content[: len(content) // 2])
                    stream.flush()
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

                stream.write = write_half
            return stream

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(io, "open", opened)
            patch.setattr(builtins, "open", opened)
            yield self


def stored_tables(folder):
    """Read every table with pandas, and see that every figure is whole."""
    for file in folder.rglob("*.png"):
        assert file.read_bytes().endswith(b"IEND\xaeB`\x82"), file
    tables = {file: pd.read_parquet(file) for file in folder.rglob("*.parquet")}
    tables |= {file: pd.read_json(file, lines=True) for file in folder.rglob("metrics.jsonl")}
    return {
        file.relative_to(folder).as_posix(): table.drop(columns=list(table.filter(regex="seconds|crc32")))
        for file, table in tables.items()
    }


JOBS = {
    "run": lambda folder: run_or_resume(BASE.replaced(rounds=2, record="clients"), folder),
    "sweep": lambda folder: sweep(folder, resume=(folder / "sweep.yaml").exists()),
    "tuned study": lambda folder: study(tune=TUNE).run(folder),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "lasts", "every"),
    [("run", True, 1), ("sweep", False, 2), ("tuned study", True, 5)],
)
def test_whichever_write_fails_the_same_command_ends_with_the_same_tables(tmp_path, kind, lasts, every):
    """A tuned study writes mostly what runs and sweeps do, so every fifth of its writes is enough."""
    job = JOBS[kind]
    with FillingDisk(tmp_path, 0, False).mounted() as roomy:
        job(tmp_path / "whole")
    whole = stored_tables(tmp_path / "whole")
    assert roomy.writes > 5
    for n in range(roomy.writes, 0, -every):
        folder = tmp_path / str(n)
        with (
            FillingDisk(folder, n, lasts).mounted() as full,
            warnings.catch_warnings(action="ignore"),
            contextlib.suppress(rs.ConfigError, CheckpointError),
        ):
            job(folder)
        assert full.writes >= n
        job(folder)
        tables = stored_tables(folder)
        # A finished run whose metrics.parquet found no room has warned, and has metrics.jsonl.
        assert all(name.endswith("metrics.parquet") for name in whole.keys() ^ tables.keys()), n
        for name, table in tables.items():
            pd.testing.assert_frame_equal(table, whole[name], obj=f"{name} after write {n}")
        assert not list(folder.rglob("*.tmp")), n


# ---- labels ----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_two_cells_never_share_their_runs():
    conditions = {"IID": {"rounds": 1}, "long, IID": {"rounds": 2}}
    with pytest.raises(rs.ConfigError, match="both be called 'SGD, long, IID'"):
        study(["SGD", "SGD, long"], conditions=conditions)
    assert study(["SGD", "SGD, longer"], conditions=conditions).run(None).table()["loss"].nunique() == 4

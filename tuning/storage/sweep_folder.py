"""Reads, writes and locks the folder of a sweep, which holds these files.

sweep.yaml       the experiment and the block `sweep` with every field
trials.jsonl     a line for each run with the record of its experiment, written when it ends
trials.parquet   a row for each run: values, status, metric
curves.parquet   the metrics of all runs
shorter.jsonl    the runs that were finished before the sweep got more rounds
earlier-*        the files of an earlier release, if resuming has replaced them
best.yaml        the experiment of the best configuration
sweep.png        the figure
sweep_record.json  what a reader would otherwise need the experiment for: see sweep_record.py
progress.json    how far the sweep has come
report.json      the report, also as report.txt: see _experiment/storage/report_files.py
tune/            Ray Tune's own folder, if it was used
.checkpoints/    without Ray Tune, the state of unfinished runs
loggers.json     ids of the sweep in loggers
.raysim-lock     while a process runs the sweep: see _experiment/storage/job_lock.py
owner.json       replaces the lock if the folder is at a URL: see _experiment/storage/local_mirror_of_url.py
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import shutil
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path

from raysim._coordinator.listeners.logger_listener import IDS
from raysim._coordinator.replay.judging import StaleRuns
from raysim._core.files.check_folder_names import command
from raysim._core.files.fsspec_storage import StorageError
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import InfrastructureWarning
from raysim._experiment.migrations import jobs
from raysim._experiment.storage import file_io, folder_lock, report_files
from raysim._experiment.storage.file_io import text, write
from raysim._experiment.storage.job_lock import lock_job_folder
from raysim._experiment.storage.local_mirror_of_url import LocalWorkingFolder, working_folder
from raysim._jobs import trial_checkpoints
from raysim._jobs.progress_file import is_progress_file

from .run_log import LOG, RunLog
from .run_records import Run, run_to_json_line

DATA = "# data "
"""Prefix of the last line of sweep.yaml, which holds a digest of the data files."""
IN_DATA_LINE = ("data", "devices", "test sets")
"""The names of the digests in that line. Each is present only if the experiment has such files."""
OWNERS = "# owners "
"""Prefix of the line before it, with a digest of the examples' owners. Releases up to format 4 wrote none."""
NEXT = "sweep.yaml.next"
"""The new sweep.yaml, while the folder is being switched to another sweep."""
VARIANTS = "variants.json"
"""Marks the folder of a sweep with variants, which holds such a folder for each."""
SHORTER = "shorter.jsonl"
"""Finished runs that no longer count, because the sweep was given more rounds."""
RECORD = "sweep_record.json"
_RESULTS = ("trials.parquet", "curves.parquet", "best.yaml", "sweep.png", RECORD)
_KEPT = ("sweep.yaml", LOG, "trials.parquet", "best.yaml")
_COPIES = tuple(f"{jobs.EARLIER}{name}" for name in _KEPT)
_WRITTEN = (LOG, "sweep.yaml", NEXT, *_RESULTS, IDS, SHORTER, *_COPIES)
_ASIDE = re.compile(rf"({'|'.join(map(re.escape, (*_WRITTEN, VARIANTS)))})\.[0-9a-f]{{8}}\.tmp")

Fitting = Callable[[str, list[Run]], list[Run] | None]
"""Given a recorded sweep.yaml and its runs, returns those that count in the new sweep; None if both are the same."""


class Folder:
    """Reads and writes the folder of a sweep.

    Args:
        place: path or URL of the sweep's folder. Methods that write need ``hold_lock`` for a URL.
    """

    def __init__(self, place: Path | str) -> None:
        self.place = place
        self._working = LocalWorkingFolder(place) if isinstance(place, Path) else None
        self._digest = ""  # of sweep.yaml, which lists every value of a grid, and changes only in ``begin``

    @property
    def path(self) -> Path:
        """The folder on this machine."""
        assert self._working is not None, "a URL has one while it is locked"
        return self._working.path

    @property
    def _readable_path(self) -> Path | str:
        return self.path if self._working else self.place

    @property
    def _log(self) -> Path:
        return self.path / LOG

    @property
    def _run_log(self) -> RunLog:
        return RunLog(self._readable_path, self.place)

    def _sync_to_remote(self, *names: str) -> None:
        """Upload files from the local working copy, if the folder is at a URL."""
        assert self._working is not None, "it was written to"
        self._working.store(*names)

    @property
    def exists(self) -> bool:
        """True if there is a sweep; sweep.yaml alone may be the user's own file."""
        if self._working is None:
            return {"sweep.yaml", LOG} <= set(file_io.list_folder(self.place))
        return (self.path / "sweep.yaml").is_file() and self._log.is_file()

    @property
    def empty(self) -> bool:
        """True if no run of the sweep has ended or started."""
        return not file_io.content(self._readable_path, LOG) and "tune" not in file_io.list_folder(
            self._readable_path
        )

    @property
    def again(self) -> str:
        """The command that resumes the sweep."""
        return command("sweep", "--resume", self.place)

    @contextlib.contextmanager
    def hold_lock(self) -> Iterator[None]:
        """Lock the sweep for this process.

        Raises:
            ConfigError: another process runs it, or the folder cannot be written.
        """
        if isinstance(self.place, str):
            try:
                with working_folder(
                    self.place, (*_WRITTEN, "tune", trial_checkpoints.FOLDER)
                ) as self._working:
                    yield
            finally:
                self._working = None
            return
        with lock_job_folder(self.place, "sweep"):
            yield

    def check_resume_options(self, resume: bool, fresh: bool) -> None:
        """Reject contradictory options, and a folder with unrelated files, before anything is written.

        Args:
            resume: continue the sweep in the folder.
            fresh: remove it first.

        Raises:
            ConfigError: both are set, there is no sweep to resume, or the folder holds other files.
        """
        if resume and fresh:
            raise ConfigError("--resume continues a sweep and --fresh removes it: leave one of them out.")
        foreign = [name for name in file_io.list_folder(self.place) if not self._is_ignorable_file(name)]
        if foreign and not self.exists:
            if VARIANTS in foreign:
                raise StaleRuns(f"{self.place} holds a sweep with variants.", "Choose another --folder.")
            raise ConfigError(
                f"{folder_lock.not_empty(self.place, foreign)} It holds no sweep. Choose another --folder."
            )
        if resume and not self.exists:
            raise ConfigError(
                f"There is no sweep in {self.place} to resume. Leave out --resume to start one."
            )
        # Checked before locking, since locking a URL would take the sweep over from a process that is running it.
        if isinstance(self.place, str) and self.exists and not (resume or fresh or self.empty):
            raise self._occupied_error()

    def _occupied_error(self) -> ConfigError:
        return ConfigError(
            f"{self.place} already holds a sweep. Resume it with: {self.again} (in Python resume=True); remove it "
            "with --fresh; or choose another --folder."
        )

    def _is_ignorable_file(self, name: str) -> bool:
        """Return whether a file may be left from a start that failed, or is harmless."""
        if is_progress_file(self.place, name):
            return True
        if isinstance(self.place, str):
            if name == folder_lock.FILE:
                return folder_lock.has_had_owner(self.place)
            return folder_lock.is_system_file(name) or (name == LOG and not file_io.content(self.place, LOG))
        file = self.path / name
        if folder_lock.is_system_file(name) or (is_half_written(name) and not file.is_symlink()):
            return True
        if name == "lock":  # up to format 10; it has a pid, unless the disk was full
            return file.is_file() and re.fullmatch(rb"\d*", file.read_bytes()[:20].strip()) is not None
        return name in _WRITTEN and file.is_file() and not file.is_symlink() and not file.stat().st_size

    def has_current_figure(self) -> bool:
        """Return whether nothing has changed since the figure was drawn. A study may open hundreds of sweeps."""
        files = [self.path / name for name in ("sweep.png", "sweep.yaml", "trials.jsonl")]
        if isinstance(self.place, str) or not all(map(Path.is_file, files)):
            return False
        drawn, *changed = (file.stat().st_mtime_ns for file in files)
        return drawn > max(changed)

    def begin(self, text: str, resume: bool, fresh: bool, fitting: Fitting) -> list[Run]:
        """Start a sweep in this folder, or resume the one in it.

        Args:
            text: sweep.yaml of the sweep.
            resume: continue the sweep in the folder.
            fresh: remove it first.
            fitting: returns the recorded runs that count in this sweep.

        Returns:
            The runs that have ended.

        Raises:
            ConfigError: the folder holds a sweep already, or a different one, or cannot be written.
        """
        self._digest = ""
        if fresh:
            self.clear()
        if not self.exists or (self.empty and not resume):
            self._create_sweep_files(text)
            return []
        if not resume:  # another process has begun it meanwhile
            raise self._occupied_error()
        self._run_log.drop_partial_line()
        if (runs := fitting(self.text(), self._read_all_runs())) is not None:
            self._replace(text, runs)
        return self.runs()

    def _replace(self, text: str, runs: list[Run]) -> None:
        """Replace the sweep by another one, with the runs that still count.

        A crash leaves one of the two sweeps intact: once the runs belong to the new sweep, ``text`` reads its
        sweep.yaml from NEXT.
        """
        finished = lambda runs: sum(run.status == "finished" for run in runs)
        try:
            jobs.keep_earlier_files(self.path, _KEPT)
            if finished(runs) < finished(self._read_all_runs()):
                lines = "".join(f"{line}\n" for line in self._run_log.read_lines())
                write(self.path / SHORTER, (file_io.content(self.path, SHORTER) or b"") + lines.encode())
            write(self.path / NEXT, text)
            shutil.rmtree(self.path / "tune", ignore_errors=True)  # it knows only the earlier trials
            for name in _RESULTS:
                (self.path / name).unlink(missing_ok=True)
            self._sync_to_remote()
            write(self._log, "".join(f"{run_to_json_line(run, sweep_text_digest(text))}\n" for run in runs))
            self._sync_to_remote()
            (self.path / NEXT).replace(self.path / "sweep.yaml")
            self._sync_to_remote()
        except OSError as error:
            raise ConfigError(
                f"The sweep's folder {self.place} cannot be written: {error}. Free some space, then: {self.again}"
            ) from None

    def _create_sweep_files(self, text: str) -> None:
        try:
            write(self._log, "")
            write(self.path / "sweep.yaml", text)
            self._sync_to_remote()
        except OSError as error:
            raise ConfigError(f"The sweep's folder {self.place} cannot be written: {error}.") from None

    def clear(self) -> None:
        """Remove the sweep, and no other files. Beside those it stays as a sweep without runs, so that it can start.

        Raises:
            ConfigError: files have a sweep's file names, but do not belong to a sweep, or cannot be deleted.
        """
        if not self.exists:
            return
        if not re.search(r"^(sweep:|# Not complete)", self.text(), re.MULTILINE):
            raise ConfigError(
                f"{self.place}/sweep.yaml has no block `sweep`, so these files may not be a sweep's, and are "
                "kept. Choose another --folder."
            )
        folder = file_io.LocalFolder(self.path)
        try:
            for name in ("tune", trial_checkpoints.FOLDER, *filter(is_half_written, folder.names())):
                folder.remove(name)
            report_files.remove_report(self.place)
            # In this order, what an interruption leaves is still a sweep, or a folder that is free for one.
            os.truncate(self._log, 0)
            for name in (NEXT, *_RESULTS, IDS, SHORTER, *_COPIES):
                folder.remove(name)
            others = set(file_io.list_folder(self.place)) - {*_WRITTEN, "tune"}
            if all(map(self._is_ignorable_file, others)):
                for name in ("sweep.yaml", LOG, "lock"):
                    folder.remove(name)
        except OSError as error:
            raise ConfigError(f"The sweep in {self.place} cannot be deleted: {error}.") from None

    def text(self) -> str:
        """Return the content of sweep.yaml.

        Raises:
            ConfigError: the folder holds no sweep.
        """
        if not self.exists and VARIANTS in file_io.list_folder(self.place):
            raise ConfigError(
                f"{self.place} holds a sweep with variants, each in a folder of its own. Give one of these; in Python, "
                "raysim.tuning.VariantSweep.read reads all."
            )
        if not self.exists:
            lacks = LOG if "sweep.yaml" in file_io.list_folder(self.place) else "sweep.yaml"
            has_folder = isinstance(self.place, str) or self.place.exists()
            problem = f"it has no {lacks}" if has_folder else "it does not exist"
            raise ConfigError(f"{self.place} is not a sweep's folder: {problem}.")
        following = text(self._readable_path, NEXT)
        if following and f'"{sweep_text_digest(following)}"' in next(iter(self._run_log.read_lines()), ""):
            return following
        return text(self._readable_path, "sweep.yaml") or ""

    def append(self, *runs: Run) -> None:
        """Write runs to the disk at once.

        Raises:
            ConfigError: the run cannot be written.
        """
        try:
            self._digest = self._digest or self._sweep_yaml_digest()
            self._run_log.append(runs, self._digest)
        except OSError as error:
            raise ConfigError(
                f"{self.place}/{LOG} cannot be written: {error}. Free some space, then: {self.again}"
            ) from None
        try:
            self._sync_to_remote(LOG)
        except StorageError as error:
            warnings.warn(
                f"{self.place} refuses {LOG}: {error}. The sweep continues; its files are in {self.path}.",
                InfrastructureWarning,
                stacklevel=2,
            )

    def runs(self) -> list[Run]:
        """Return the runs of the sweep, which may be running.

        Raises:
            ConfigError: they cannot be read, or belong to another sweep than sweep.yaml.
        """
        return [run for run in self._read_all_runs() if run.trial >= 0]

    def unused_stored_runs(self) -> list[Run]:
        """Return the stored runs that match no current configuration. They are kept, since a change may need them."""
        return [run for run in self._read_all_runs() if run.trial < 0]

    def _read_all_runs(self) -> list[Run]:
        """Return all runs, including those that the sweep does not currently need.

        Raises:
            ConfigError: as for ``runs``.
        """
        by_key: dict[tuple[int, int], Run] = {}
        sweep = self._sweep_yaml_digest()
        for number, run, digest in self._run_log.read():
            if digest not in (None, sweep):
                raise ConfigError(
                    f"Line {number} of {self.place}/{LOG} belongs to another sweep than {self.place}/sweep.yaml. "
                    "Restore that file, or start again with --fresh."
                )
            by_key.pop(run.key, None)
            by_key[run.key] = run
        return list(by_key.values())

    def _sweep_yaml_digest(self) -> str:
        return sweep_text_digest(self.text())


def is_half_written(name: str) -> bool:
    """Return whether a name is that of a sweep's file while it is being written, which a killed process may leave."""
    return _ASIDE.fullmatch(name) is not None


def sweep_text_digest(text: str) -> str:
    """Return the digest that links runs to their sweep.yaml."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]

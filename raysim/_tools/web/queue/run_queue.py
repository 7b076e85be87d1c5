"""Runs started from the page: as many at once as there are free cores, the others wait in order.

The queue is a folder, so it outlasts the server, and any server of the same folder continues it. Each run is a
process of its own, which does not need the server either.

.raysim-queue/lock               held while a server reads or changes the queue
.raysim-queue/<time>/run.yaml       an experiment; they start in the order of these folders
                     request.json   where it writes, what it needs, and who sent it
                     alive          locked as long as the run's process lives
                     begun          written first by that process, with its id and host, so that no run starts twice
                     stopped        exists if a user has stopped the run
                     printed.txt    what the process has printed
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict, Field

from raysim._core.files.check_folder_names import command
from raysim._core.files.locks import lock_file
from raysim._core.machine.usable_cores import cores as available_cores
from raysim._core.plugin import ConfigError
from raysim._tools.web.queue.untrusted_yaml import NAME
from raysim._tools.web.safe_paths import resolve_below_root

FOLDER = ".raysim-queue"
TEXT = f"{NAME}.yaml"  # the file's name becomes the name of an experiment without one
PAUSE = 1.0  # seconds between polls of the queue
MOST = 200  # maximum entries in the queue
KEPT = 20  # failed runs to keep
LINES, BYTES = 12, 4096  # length of the tail of a run's output to show
COMMAND = (sys.executable, "-m", "raysim._tools.web.queue.run_process")


class QueueOwner(BaseModel):
    """The server that queued a run. Only it starts the run, so that a copy of the folder does not start it again.

    Args:
        host: name of the machine.
        user: id of the user who runs the server.
        root: the served folder.
    """

    model_config = ConfigDict(strict=True, extra="forbid", frozen=True)
    host: str
    user: int
    root: str

    @classmethod
    def here(cls, root: Path) -> QueueOwner:
        """Return this server."""
        text = os.fsencode(root).decode("utf-8", "replace")
        return cls(host=os.uname().nodename, user=os.getuid(), root=text)

    def __str__(self) -> str:
        return f"on {self.host} by user id {self.user}, with the page of {self.root}"


class QueueEntry(BaseModel):
    """A run in the queue.

    Args:
        path: the run's folder, relative to the served one.
        name: name of the experiment.
        cores: number of cores that it needs.
        threads: number of threads; None to use as many as are free.
        since: time when it was added, in seconds since 1970.
        sender: the server that added it.
    """

    model_config = ConfigDict(strict=True, extra="forbid", frozen=True, allow_inf_nan=False)
    path: Annotated[str, Field(min_length=1)]
    name: str
    cores: Annotated[float, Field(gt=0)]
    threads: Annotated[int, Field(gt=0)] | None
    since: float
    sender: QueueOwner


class QueuedRun:
    """A run's folder in the queue.

    Raises:
        FileNotFoundError: the folder is incomplete.
        ValueError: the files were not written by raysim.
    """

    def __init__(self, place: Path) -> None:
        self.place, self.root = place, place.parents[1]
        written = (place / "request.json").read_bytes()
        self.text = (place / TEXT).read_text(encoding="utf-8")
        self.request = QueueEntry.model_validate_json(written)
        resolve_below_root(self.root, self.request.path)

    @property
    def is_owned_by_this_server(self) -> bool:
        """True if this server may start and stop it."""
        here, host = QueueOwner.here(self.root), self._read_pid_and_host()[1]
        return self.request.sender == here and host in (None, here.host)

    @property
    def pid(self) -> int | None:
        """Id of its process, if that is or was on this machine."""
        pid, host = self._read_pid_and_host()
        return pid if host == os.uname().nodename else None

    def _read_pid_and_host(self) -> tuple[int | None, str | None]:
        with contextlib.suppress(OSError, ValueError):
            pid, _, host = (self.place / "begun").read_text().partition(" ")
            return int(pid), host
        return None, None

    @property
    def has_begun(self) -> bool:
        """True if its process has started once; it is not started again."""
        return (self.place / "begun").exists()

    @property
    def is_stopped(self) -> bool:
        """True if a user has stopped it."""
        return (self.place / "stopped").exists()

    @property
    def output_tail(self) -> str:
        """The last lines of its output."""
        try:
            with (self.place / "printed.txt").open("rb") as file:
                file.seek(max(0, os.fstat(file.fileno()).st_size - BYTES))
                text = file.read().decode("utf-8", "replace")
        except OSError:
            return ""
        return "\n".join(text.strip().splitlines()[-LINES:]).removeprefix("raysim: ")

    def lock(self, flags: int = os.O_CREAT) -> int | None:
        """Open and lock the file that its process holds as long as it lives. Return None if it is locked."""
        file = os.open(self.place / "alive", os.O_RDWR | flags, 0o666)
        try:
            lock_file(file, wait=False)
        except BlockingIOError:
            os.close(file)
            return None
        return file

    @property
    def is_process_alive(self) -> bool:
        """True if its process is alive."""
        try:
            file = self.lock(0)
        except FileNotFoundError:  # not started yet, or removed
            return False
        if file is not None:
            os.close(file)
        return file is None

    def remove(self) -> None:
        """Remove it from the queue, and the run's folder if that is empty."""
        # First, because the entry is invalid without it.
        (self.place / "request.json").unlink(missing_ok=True)
        shutil.rmtree(self.place, ignore_errors=True)
        _remove_if_empty(self.root / self.request.path)


class RunQueue:
    """Starts runs, including those that an earlier server has left, in a thread until ``close``.

    Args:
        root: the served folder, without symbolic links.
        cores: number of cores for all runs together; None for all that this process may use.
    """

    def __init__(self, root: Path, cores: int | None = None) -> None:
        self.root, self.cores, self.place = root, cores or available_cores(), root / FOLDER
        self._known: dict[str, QueuedRun] = {}
        self._entries: dict[str, dict[str, Any]] = {}
        self._news, self._closed = threading.Event(), False
        threading.Thread(target=self._poll_queue_loop, name="raysim-queue", daemon=True).start()

    def close(self) -> None:
        """Start no more runs; those that are running continue."""
        self._closed = True
        self._news.set()

    def entries(self) -> dict[str, dict[str, Any]]:
        """Return the runs that have not written anything, waiting or failed, by the path of their folder."""
        return self._entries

    def add(self, text: str, found: dict[str, Any]) -> None:
        """Add an experiment.

        Args:
            text: the experiment as YAML.
            found: the result of ``untrusted_yaml.accept``.

        Raises:
            ConfigError: the queue is full, or the folder cannot be written.
        """
        needs = {name: found[name] for name in ("path", "name", "cores", "threads")}
        request = QueueEntry(**needs, since=time.time(), sender=QueueOwner.here(self.root))
        try:
            with self._hold_lock():
                runs = self.runs()
                if sum(run.is_owned_by_this_server for run in runs) >= MOST:
                    raise ConfigError(f"The queue is full: it has {MOST} runs. Wait for some, or stop them.")
                self._write_queue_entry(text, request, [run.place.name for run in runs])
        except ConfigError:
            _remove_if_empty(self.root / request.path)
            raise
        self._news.set()

    def stop(self, path: str) -> str:
        """Stop a run after its current round, with a checkpoint, or remove a waiting one from the queue.

        Args:
            path: the run's folder, relative to the served one.

        Returns:
            A message that says what was done.

        Raises:
            ConfigError: the run was not started here, or has ended.
        """
        with self._hold_lock():
            runs = sorted(self.runs(), key=lambda run: not run.is_owned_by_this_server)
            run = next((run for run in runs if run.request.path == path), None)
            if run is None:
                raise ConfigError(
                    f"{path} was not started from this page, or has ended. Stop a run where it was started: Ctrl-C in "
                    f"its terminal, or {command('stop', 'ID')} on a cluster."
                )
            if run.is_stopped:
                return f"{path} is stopping already, after the current round."
            if run.has_begun and not run.is_owned_by_this_server:
                raise ConfigError(f"{path} was started {run.request.sender}. Stop it on that page.")
            if not run.is_process_alive:
                ended = self._has_run_output(run)
                run.remove()
                return f"{path} has ended." if ended else f"{path} was removed from the queue."
            (run.place / "stopped").touch()
            if run.is_owned_by_this_server and run.pid is not None:
                with contextlib.suppress(ProcessLookupError):  # it has just ended
                    os.kill(run.pid, signal.SIGINT)
        return f"{path} will stop after the current round, with a checkpoint."

    # ---- the folder ---

    @contextlib.contextmanager
    def _hold_lock(self) -> Iterator[None]:
        """Exclude other servers and threads from the queue.

        Raises:
            ConfigError: the folder cannot be written or locked.
        """
        with contextlib.ExitStack() as stack:
            try:
                self.place.mkdir(exist_ok=True)
                lock = os.open(self.place / "lock", os.O_RDWR | os.O_CREAT, 0o666)
                stack.callback(os.close, lock)
                if not lock_file(lock, wait=True):  # only its lock shows that a run is alive
                    raise ConfigError(
                        "The page cannot start runs, because the served folder's disk has no file locks. Start them "
                        "in a terminal, or serve a folder on another disk."
                    )
                yield
            except OSError as error:
                raise ConfigError(f"The served folder cannot be written: {error}.") from None

    def runs(self) -> list[QueuedRun]:
        """Return the queue in order, and remove incomplete entries left by a killed server."""
        known, self._known = self._known, {}
        for place in sorted(path for path in self.place.glob("*") if path.is_dir()):
            try:
                self._known[place.name] = known.get(place.name) or QueuedRun(place)
            except FileNotFoundError:
                shutil.rmtree(place, ignore_errors=True)
            except (OSError, ValueError):  # not one of raysim's folders
                continue
        return list(self._known.values())

    def _write_queue_entry(self, text: str, request: QueueEntry, before: list[str]) -> None:
        last = max((int(name) for name in before if name.isdecimal()), default=0)
        place = self.place / f"{max(time.time_ns(), last + 1):020d}"
        place.mkdir()
        try:
            (place / TEXT).write_text(text, encoding="utf-8")
            written = place / "request.part"
            written.write_text(request.model_dump_json(), encoding="utf-8")
            written.replace(place / "request.json")
        except OSError:
            shutil.rmtree(place, ignore_errors=True)
            raise

    # ---- the thread ---

    def _poll_queue_loop(self) -> None:
        while not self._closed:
            with contextlib.suppress(OSError, ConfigError):  # the disk may work again later
                if self.place.exists():
                    with self._hold_lock():
                        self._update_queue()
            self._news.wait(PAUSE)
            self._news.clear()

    def _update_queue(self) -> None:
        """Remove ended runs, start those that fit, and update ``entries``."""
        living, waiting, failed, others = [], [], [], []
        for run in self.runs():
            if not run.is_owned_by_this_server:
                others.append(run)
            elif run.is_process_alive:
                living.append(run)
            elif not run.has_begun:
                waiting.append(run)
            elif run.is_stopped or self._has_run_output(run):
                run.remove()
            else:
                failed.append(run)
        for run in failed[:-KEPT]:
            run.remove()
        while waiting and self._start_if_cores_free(waiting[0], living, len(waiting)):
            living.append(waiting.pop(0))
        shown = [(run, "waiting", _other_machine_message(run)) for run in others if not run.has_begun]
        shown += [(run, "starting", "") for run in living if not self._has_run_output(run)]
        shown += [(run, "waiting", "") for run in waiting]
        shown += [(run, "failed", run.output_tail or _SILENT) for run in failed[-KEPT:]]
        self._entries = {run.request.path: _queue_entry_json(run, *how) for run, *how in shown}

    def _has_run_output(self, run: QueuedRun) -> bool:
        return (self.root / run.request.path / "run.json").exists()

    def _start_if_cores_free(self, run: QueuedRun, living: list[QueuedRun], waiting: int) -> bool:
        """Start a run if enough cores are free."""
        free = self.cores - sum(min(self.cores, other.request.cores) for other in living)
        if self._closed or min(self.cores, run.request.cores) > free or (file := run.lock()) is None:
            return False
        try:
            self._spawn_run_process(
                run, file, run.request.threads or _fair_thread_share(living, waiting, free)
            )
        finally:
            os.close(file)
        return True

    def _spawn_run_process(self, run: QueuedRun, file: int, threads: int) -> None:
        """Start a run's process, which inherits the locked file."""
        folder = str(self.root / run.request.path)
        with (run.place / "printed.txt").open("ab") as printed:
            process = subprocess.Popen(
                [*COMMAND, str(self.root), "run", str(run.place / TEXT), "--folder", folder, "--quiet"],
                cwd=run.place,  # a folder without modules, which Python would import
                env={**os.environ, "OMP_NUM_THREADS": str(threads)},
                stdin=subprocess.DEVNULL,
                stdout=printed,
                stderr=printed,
                pass_fds=(file,),
                start_new_session=True,
            )
        threading.Thread(target=self._await, args=(process, run), daemon=True).start()

    def _await(self, process: subprocess.Popen, run: QueuedRun) -> None:
        process.wait()
        with contextlib.suppress(FileNotFoundError):  # removed by another thread or server
            (run.place / "begun").touch()  # if Python itself failed to start, do not try again
        self._news.set()


_SILENT = "The process exited before the run started and printed nothing. Check memory and disk space."


def _other_machine_message(run: QueuedRun) -> str:
    return (
        f"It was added {run.request.sender}, and starts when that folder is served on that machine. If the "
        "folder was copied or renamed, stop this run and start it again."
    )


def _queue_entry_json(run: QueuedRun, status: str, error: str) -> dict[str, Any]:
    request = run.request
    return {"name": request.name, "status": status, "error": error, "since": request.since, "text": run.text}


def _fair_thread_share(living: list[QueuedRun], waiting: int, free: float) -> int:
    """Return the threads for a run that uses the free cores: an equal share, counting runs about to start."""
    alike = sum(run.request.threads is None for run in living)
    return max(1, int(free + alike) // (alike + min(waiting, int(free))))


def _remove_if_empty(folder: Path) -> None:
    with contextlib.suppress(OSError):  # it has files
        folder.rmdir()

"""The process of a run that was started from the page: ``raysim run``, restricted to the served folder.

Its working folder is its entry in the queue (see ``run_queue.py``), whose locked file it holds open.
"""

from __future__ import annotations

import importlib
import os
import runpy
import signal
import sys
from pathlib import Path

from raysim._core.plugin import ConfigError
from raysim._tools.web.queue.run_queue import QueuedRun
from raysim._tools.web.queue.untrusted_yaml import confine_to_folder, read

NICENESS = 5


def claim_queued_run() -> bool:
    """Mark the run as started. Return False if it has started before, or was stopped."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # imports may swallow an interrupt
    try:
        with Path("begun").open("x") as file:
            file.write(f"{os.getpid()} {os.uname().nodename}")
    except (FileExistsError, FileNotFoundError):  # started before, or removed from the queue
        return False
    return not Path("stopped").exists()


def main(root: str, arguments: list[str]) -> None:
    """Run a raysim command.

    Args:
        root: the served folder.
        arguments: command and its arguments.
    """
    os.nice(NICENESS)
    importlib.import_module("raysim._coordinator.launch")
    signal.signal(signal.SIGINT, signal.default_int_handler)
    _revalidate_experiment(Path(root))
    sys.argv = ["raysim", *arguments]
    with confine_to_folder(Path(root)):
        runpy.run_module("raysim._tools.cli", run_name="__main__")


def _revalidate_experiment(root: Path) -> None:
    """Repeat the page's checks, since files can also reach the queue's folder without the page."""
    from raysim._core.interfaces import DataError

    try:
        read(QueuedRun(Path.cwd()).text, root)
    except (ConfigError, DataError, ValueError) as error:
        sys.exit(f"raysim: {error}")


if __name__ == "__main__" and claim_queued_run():
    main(sys.argv[1], sys.argv[2:])

"""A logger that records what it is given, and fails or hangs on request."""

import threading
from dataclasses import dataclass
from typing import ClassVar

from raysim.loggers.logger import Logger, LoggerRun


@dataclass(frozen=True)
class RecordingLogger(Logger):
    """Records runs.

    Paper: none.

    Args:
        fails: the method that raises an error.
        hangs: whether runs begin only after ``released`` is set.
    """

    fails: str = ""
    hangs: bool = False

    package = "json"
    cure = "Ignore it."
    runs: ClassVar[list] = []
    last_round: ClassVar[int] = -1
    released: ClassVar[threading.Event] = threading.Event()

    def open(self, run):
        if self.hangs:
            self.released.wait(60)
        return RecordedRun(self, run)


class RecordedRun(LoggerRun):
    """One run."""

    def __init__(self, logger, info):
        self.logger, self.info, self.rows, self.end = logger, info, [], None
        self.id, self.last_round = info.id or f"run {len(logger.runs)}", logger.last_round
        self._fail("open")
        logger.runs.append(self)

    def _fail(self, where):
        if self.logger.fails == where:
            raise OSError(f"no {where}")

    def log(self, rows):
        self._fail("log")
        self.rows += rows

    def close(self, status, round, figures):
        self._fail("close")
        self.end = (status, round, sorted(figures))

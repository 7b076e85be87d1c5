"""Read a job's log: JSON lines with time, run, event, round and loss (see ``_coordinator/listeners/log_lines.py``).

Other lines, such as a traceback of the interpreter, are passed on unchanged.
"""

from __future__ import annotations

import re
from datetime import datetime
from typing import Any

from raysim._coordinator.listeners import log_lines
from raysim._report.column_formatting import format_with_unit

_FROM_RAY = re.compile(r"Running entrypoint for job |\S+ \S+\tINFO job_manager\.py")


def parse_line(line: str) -> dict[str, Any] | None:
    """Return the fields of a line written by the job, or None for any other line."""
    if not line.startswith("{"):
        return None
    try:
        fields = log_lines.read(line)
    except (ValueError, RecursionError):
        return None
    return fields if isinstance(fields["event"], str) and isinstance(fields["run"], str) else None


def last_log_line(text: str) -> dict[str, Any]:
    """Return the job's last line, which holds everything known so far; {} if there is none."""
    return next((fields for line in reversed(text.splitlines()) if (fields := parse_line(line))), {})


class JobLogReader:
    """Turns a log that arrives in arbitrary chunks into lines to print.

    Args:
        raw: return the job's lines as JSON, and nothing else.
    """

    def __init__(self, raw: bool = False) -> None:
        self.raw, self._rest = raw, ""

    def read(self, text: str) -> list[str]:
        """Return the lines completed by a chunk."""
        *complete, self._rest = (self._rest + text).split("\n")
        return [line for line in map(self._format_line, complete) if line is not None]

    def close(self) -> list[str]:
        """Return the last line if it has no newline."""
        return self.read("\n") if self._rest else []

    def _format_line(self, line: str) -> str | None:
        fields = parse_line(line)
        if self.raw:
            return line if fields else None
        if fields:
            return format_log_line(fields)
        return None if _FROM_RAY.match(line) or not line.strip() else line


def format_log_line(line: dict[str, Any]) -> str:
    """Return a line as text: the local time, then what happened."""
    try:
        time = datetime.fromisoformat(str(line.get("time"))).astimezone().strftime("%H:%M:%S")
    except ValueError:
        time = "--:--:--"
    event = line["event"]
    if event in _TEXTS:
        text = _TEXTS[event](line)
    else:
        more = line.get("text") or line.get("status")
        text = f"{event}: {more}" if more else event
    trace = f"\n{str(line['traceback']).rstrip()}" if line.get("traceback") else ""
    return f"{time}  {text}{trace}"


def _format_round_event(line: dict[str, Any]) -> str:
    numbers = [
        f"{n} {format_with_unit(n, line[n])}"
        for n in ("loss", "accuracy")
        if isinstance(line.get(n), (int, float))
    ]
    return "  ".join([f"round {line.get('round', '?')}/{line.get('rounds', '?')}", *numbers])


_TEXTS = {
    "round": _format_round_event,
    "progress": lambda line: str(line.get("text")),
    "resumed": lambda line: f"continuing after round {line.get('round', '?')}",
    "checkpoint": lambda line: f"checkpoint of round {line.get('round', '?')}",
    "prepared": lambda line: (
        f"prepared {line.get('clients', '?')} clients, {line.get('parameters', '?')} parameters"
        + (f", {line['device']}" if line.get("device") else "")
    ),
}

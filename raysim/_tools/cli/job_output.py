"""What the commands for studies, sweeps and regimes share when they end."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

Details = Annotated[
    bool, typer.Option("--details", help="Print the whole report, with all tables and notes.")
]


def describe_written_files(files: Sequence[Path | str], folder: Path | str | None = None) -> list[str]:
    """Return one line with the written files and the report in a job's folder; no line if there are none."""
    from raysim._experiment.storage import report_files

    if folder is not None and report_files.read_report_if_current(folder):
        files = [*files, f"{folder}/{report_files.TEXT}"]
    return [f"Files: {'  '.join(map(str, files))}"] if files else []

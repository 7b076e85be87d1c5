"""Brings the files of sweeps, studies and searches of regimes up to today's format.

A job keeps its runs. What it still lacks follows today's search, and is never mixed with runs of another experiment.
"""

from __future__ import annotations

import contextlib
import io
import json
import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
from pyarrow import ArrowException

from raysim._core.plugin import ConfigError
from raysim._experiment.migrations.releases import warn_of_earlier_release
from raysim._experiment.migrations.steps import migrate
from raysim._experiment.storage import file_io
from raysim._experiment.storage.manifest import FORMAT, STATUS

Tree = dict[str, Any]

EARLIER = "earlier-"
"""Begins the name of the copy of an earlier release's file, which resuming has replaced."""
_UNNAMED = 3  # the last format that trials and cached runs did not name
_DAMAGE = (
    ConfigError,
    OSError,
    ArrowException,
    ValueError,
    LookupError,
    TypeError,
    AttributeError,
    RecursionError,
)


# ---- a line of trials.jsonl ----------------------------------------------------------------------------------------


def migrate_trial(trial: Tree) -> Tree:
    """Return the fields of a sweep's run as today's format has them. Its ``format`` stays the one that made it."""
    format = _format_of_trial(trial)
    return migrate(trial | {"format": format}, format, {9: _trial_from_format_9})


def _format_of_trial(trial: Tree) -> int:
    return trial.get("format", _UNNAMED if "sweep" in trial else 1)


def _trial_from_format_9(trial: Tree) -> Tree:
    """Searches took no looks, and a record left out the precision if it was "float32", the default then."""
    trial = trial | {"precedes_looks": trial.get("status") != "failed"}
    record = trial.get("record")
    if not record or record.get("fields") is None:
        return trial
    execution = {"name": "Execution", "precision": "float32", **record["fields"].get("execution", {})}
    return trial | {"record": record | {"fields": record["fields"] | {"execution": execution}}}


# ---- sweep.yaml ----------------------------------------------------------------------------------------------------


def lacks_block(text: str) -> bool:
    """Return whether a sweep.yaml has only the comments that format 1 wrote for parts that exist in Python only."""
    return re.fullmatch(r"# Not complete.*\n# over: .*\n", text) is not None


def block_from_format_1(runs: Sequence[tuple[Mapping[str, Any], int]], best: str) -> Tree:
    """Return the block ``sweep`` for a file that lacks it.

    Args:
        runs: the values and the seed of each run.
        best: the text of best.yaml, whose first line names the metric.
    """
    over: dict[str, list[Any]] = {}
    for values, _ in runs:
        for path, value in values.items():
            if value not in over.setdefault(path, []):
                over[path].append(value)
    block: Tree = {"over": over, "seeds": len({seed for _, seed in runs})}
    if ranking := re.match(r"# .* by (final|best) (\w+): ", best):
        block |= {"at": "last" if ranking[1] == "final" else "best", "metric": ranking[2]}
    return block


# ---- study_outline.json --------------------------------------------------------------------------------------------


def migrate_study_record(record: Tree) -> Tree:
    """Return the record of a study as today's format has it. Up to format 10 it had little more than the labels."""
    if "cells" in record:
        return record
    record = dict(record)
    return record | {
        "derived": [{"name": name, "of": ""} for name in record.get("derived", ())],
        "panels": [{"metric": record.pop("metric", None)}],
    }


# ---- the folder ----------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class JobStart:
    """How the job in a folder began.

    Args:
        is_earlier: an earlier release began it, whose defaults and tuned fields may differ from today's.
        precedes_looks: it has one tuning and one number of seeds, and does not go on while its answer is open.
        precedes_tuned_studies: a study could only compare the values that were written.
    """

    is_earlier: bool = False
    precedes_looks: bool = False
    precedes_tuned_studies: bool = False


_START = {
    5: lambda start: replace(start, precedes_tuned_studies=True),
    9: lambda start: replace(start, precedes_looks=True),
}


def announce_earlier_release(place: Path | str, shown: Path | str | None = None) -> None:
    """Say once that an earlier release began the job in a folder; ``shown`` is the URL of which it is a copy."""
    format = min(_stored_formats(place), default=FORMAT)
    warn_of_earlier_release(shown or place, format, or_earlier=format == _UNNAMED)


def read_start(place: Path | str) -> JobStart:
    """Return how the job in a folder began."""
    format = min(_stored_formats(place), default=FORMAT)
    return migrate(JobStart(is_earlier=format < FORMAT), format, _START)


def count_stored_seeds(place: Path | str, slugs: Collection[str]) -> int:
    """Return the seeds that all of these cells of a study have begun, which formats up to 7 did not record.

    Before the first compared run it is their default, 1.
    """
    counts = Counter(name.rpartition("-")[0] for name in _run_folders(file_io.list_folder(place)))
    # The values that a longer tuning chose have run in slug.2, slug.3 and so on.
    latest = {}
    for slug in filter(counts.get, slugs):
        latest[slug] = counts[slug]
        for number in range(2, len(counts) + 1):
            latest[slug] = counts[f"{slug}.{number}"] or latest[slug]
    return min(latest.values(), default=1)


def keep_earlier_files(folder: Path, names: Collection[str]) -> None:
    """Copy files that are about to be replaced, if only earlier releases have run the job in a folder.

    Raises:
        OSError: a copy cannot be written.
    """
    if max(_stored_formats(folder), default=FORMAT) == FORMAT:
        return
    for name in names:
        copy = folder / f"{EARLIER}{name}"
        if (folder / name).is_file() and not copy.exists():
            file_io.write(copy, (folder / name).read_bytes())


def _stored_formats(place: Path | str) -> Iterator[int]:
    """Yield the formats of some runs in the folder of a job. Damage is reported when those runs are read."""
    names = file_io.list_folder(place)
    logs = ["trials.jsonl"] * ("trials.jsonl" in names)
    logs += ["tried/trials.jsonl"] * ("tried" in names)
    if "variants.json" in names:
        logs += [f"{name}/trials.jsonl" for name in names if not name.startswith(EARLIER)]
    for name in logs:
        with contextlib.suppress(*_DAMAGE):
            first, *others = (file_io.content(place, name) or b"").split(b"\n")[:-1]
            yield from (_format_of_trial(json.loads(line)) for line in (first, *others[-1:]))
    # At a URL each file takes a request, so the first has to do.
    for name in list(file_io.folder(place).names("tried") if "tried" in names else ())[: _limit(place)]:
        with contextlib.suppress(*_DAMAGE):
            schema = pq.read_schema(io.BytesIO(file_io.content(place, f"tried/{name}") or b""))
            yield int((schema.metadata or {}).get(b"raysim.format", _UNNAMED))
    first_by_cell = {name.rpartition("-")[0]: name for name in sorted(_run_folders(names), reverse=True)}
    for name in first_by_cell.values():
        with contextlib.suppress(*_DAMAGE):
            yield _format_of_run(json.loads(file_io.content(place, f"{name}/{STATUS}") or b""))
    if "tuning" in names:
        yield from _stored_formats(place / "tuning" if isinstance(place, Path) else f"{place}/tuning")


def _limit(place: Path | str) -> int | None:
    return 1 if file_io.is_url(place) else None


def _run_folders(names: Collection[str]) -> list[str]:
    return [name for name in names if name.rpartition("-")[2].isdigit()]


def _format_of_run(status: Tree) -> int:
    """Up to format 6 run.json named only the release, and format 2 kept the number of the first."""
    if "origin" not in status:
        return 1 if status["raysim"] == "0.1.0" else FORMAT
    return status["origin"].get("format") or max(2, int(status["raysim"].split(".")[1]))

"""Gives a variant the same colour and label in the figures of its study and wherever its runs' folders are shown."""

from __future__ import annotations

import contextlib
import itertools
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from raysim._core.plugin import ConfigError
from raysim._experiment.storage import file_io, manifest
from raysim._jobs.study.folder_names import suggest_folder_name
from raysim._report.learning_curves import COLOURS, line_style

FILE = "study_variant.json"


def record(place: Path | str, study: str, variant: int, label: str = "", code: str = "") -> None:
    """Write into a run's folder which of a study's variants it is, unless the folder may only be read.

    Args:
        place: the run's folder.
        study: name of the study.
        variant: the variant's place among the study's.
        label: the variant's name in tables and figures, by which the browser calls the run.
        code: the name of the study's copy of the user's code, for a run that has none yet.
    """
    with contextlib.suppress(OSError, ConfigError):
        before = read_variant_record(place)
        code = before.get("code", code)
        facts = {"study": study, "variant": variant, "label": label}
        folder = str(place).rpartition("/")[2].rpartition("-")[0]
        if folder != suggest_folder_name(label):  # or it would be taken for a user's copy
            facts["folder"] = folder
        facts |= {"code": code} if code else {}
        if facts != before and (before or file_io.content(place, FILE) is None):  # not a user's file
            file_io.folder(place).write(FILE, json.dumps(facts))


def read_variant_record(place: Path | str) -> dict[str, Any]:
    """Return what ``record`` wrote; {} if there is no such file."""
    content = file_io.content(place, FILE)
    return manifest.parse_json(content) if content and _parse_variant(content) else {}


def _parse_variant(content: bytes | None) -> tuple[str, int, str] | None:
    """Return study, place and label from what ``record`` wrote, or None; earlier releases wrote no label."""
    try:
        facts = manifest.parse_json(content or b"{}")
    except ValueError:
        return None
    study, variant, label = facts.get("study"), facts.get("variant"), facts.get("label", "")
    if isinstance(study, str) and type(variant) is int and isinstance(label, str):
        return study, variant, label
    return None


def line_styles_by_folder(places: Sequence[Path | str | None]) -> list[dict[str, Any]]:
    """Return the line style of each run, given its folder.

    The variants of the first study among them have their colours, and their seeds differ by dashes and markers. Other
    runs get the colours that are left, in order.
    """
    recorded = [_parse_variant(file_io.content(place, FILE)) if place else None for place in places]
    first = next((known[0] for known in recorded if known), None)
    variants = [known[1] if known and known[0] == first else None for known in recorded]
    free = (i for i in itertools.count() if i not in variants)
    taken: list[int] = []
    for variant in variants:
        number = next(free) if variant is None else variant
        # The eleventh variant has the colour of the first, so it competes with that one's seeds for the dashes.
        taken.append(next(n for n in itertools.count(number, len(COLOURS)) if n not in taken))
    return [line_style(number) for number in taken]

"""Gives a variant the same colour in the figures of its study and in figures of its runs' folders."""

from __future__ import annotations

import contextlib
import itertools
import json
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from raysim.core.plugin import ConfigError
from raysim.report.plots import line_style
from raysim.stored import manifest, storage

FILE = "study_variant.json"


def record(place: Path | str, study: str, variant: int) -> None:
    """Write into a run's folder which of a study's variants it is, unless the folder may only be read."""
    with contextlib.suppress(OSError, ConfigError):
        known = _read_variant(place)
        if known != (study, variant) and (known or storage.content(place, FILE) is None):  # not a user's file
            storage.folder(place).write(FILE, json.dumps({"study": study, "variant": variant}))


def _read_variant(place: Path | str) -> tuple[str, int] | None:
    try:
        facts = manifest.parse_json(storage.content(place, FILE) or b"{}")
    except ValueError:
        return None
    study, variant = facts.get("study"), facts.get("variant")
    return (study, variant) if isinstance(study, str) and type(variant) is int else None


def looks(places: Sequence[Path | str | None]) -> list[dict[str, Any]]:
    """Return the line style of each run, given its folder.

    The variants of the first study among them have their colours, and their seeds differ by dashes. Other runs get the
    colours that are left, in order.
    """
    recorded = [_read_variant(place) if place else None for place in places]
    first = next((known[0] for known in recorded if known), None)
    variants = [known[1] if known and known[0] == first else None for known in recorded]
    free, repeats = (i for i in itertools.count() if i not in variants), Counter[int]()
    styles = []
    for variant in variants:
        number = next(free) if variant is None else variant
        styles.append(line_style(number, repeats[number]))
        repeats[number] += 1
    return styles

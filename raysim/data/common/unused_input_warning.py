"""Record how much of its input a reader used, and warn if it left out more than a little."""

from __future__ import annotations

import dataclasses
import os
import re
import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from raysim._core.interfaces import Dataset
from raysim._core.warning_categories import DataWarning

LITTLE = 0.1
"""Share of the input that may be left out without a warning."""
HELD_OUT = ({"val", "valid", "validation", "dev", "eval"}, {"test"})
"""Words in the names of parts that are not for training: those for validation, and those for the test."""


class LeftOut(NamedTuple):
    """A part of the input that is neither trained nor tested on.

    Args:
        cause: completes "500 rows ...", such as "with missing values".
        amount: its size.
        advice: how to use it; "" if it needs no warning, because it holds no training data or the user chose its size.
    """

    cause: str
    amount: int
    advice: str = ""


def record_input_usage(dataset: Dataset, source: str, unit: str, used: int, *left_out: LeftOut) -> Dataset:
    """Add ``notes["usage"][unit]`` to a data set. Warn if more than a little is left out for causes with advice.

    Args:
        dataset: what the reader made.
        source: the input, for the warning.
        unit: what is counted, such as "rows".
        used: the amount in the training and test set.
        left_out: the rest of the input.
    """
    parts = sorted((part for part in left_out if part.amount), key=lambda part: -part.amount)
    lost = [part for part in parts if part.advice]
    amount = sum(part.amount for part in lost)
    if amount > LITTLE * (used + amount):
        causes = ", ".join(f"{part.amount:,} {part.cause}" for part in lost)
        advice = " ".join(dict.fromkeys(part.advice for part in lost))
        warnings.warn(
            f"{source}: {amount:,} of {used + amount:,} {unit} are left out: {causes}. {advice}",
            DataWarning,
            stacklevel=3,
        )
    note = {"used": int(used), "left out": {part.cause: int(part.amount) for part in parts}}
    usage = {**dataset.notes.get("usage", {}), unit: note}
    return dataclasses.replace(dataset, notes={**dataset.notes, "usage": usage})


def held_out(files: Sequence[Path]) -> list[list[Path]]:
    """Return the files that are named for validation, and those for the test; none if that leaves no others."""
    common = os.path.commonpath([file.parent for file in files])
    words = {file: set(re.findall("[a-z]+", str(file.relative_to(common)).lower())) for file in files}
    held = [
        [file for file in files if words[file] & names and "train" not in words[file]] for names in HELD_OUT
    ]
    return [[], []] if len(set().union(*held)) == len(files) else held


def is_held_out_split_name(name: str) -> bool:
    """Return whether a part of a data set is named for validation or the test."""
    return any(words.intersection(re.findall("[a-z]+", name.lower())) for words in HELD_OUT)

"""Which of the files that a pattern matches are not to be trained on."""

from __future__ import annotations

import os
import zlib
from collections.abc import Sequence

import numpy as np

from raysim._core.files.tables.column_arrays import NumericColumn
from raysim._core.files.tables.name_matching import PART_WORDS, Part, split_name_into_words
from raysim.data.common.duplicate_rows import find_pooled_files, hash_rows
from raysim.data.tables.required_columns import Columns

POOLED, EMPTY = "it holds the same rows as the other files", "it has a header, but no rows"
_HELD: dict[str, Part] = {word: part for part in ("test", "validation") for word in PART_WORDS[part]}
_FILLERS = {*PART_WORDS["train"], "data", "dataset", "set", "global", "server", "central"}


def held_out_files(files: Sequence[str]) -> dict[str, Part]:
    """Return the files that are named for the test or for validation, among others that are not.

    Such a file is named like a training file, as north_test.csv beside north.csv, or has no further name, as test.csv.
    So blood_test.csv is none. "dev" may also be a device or a department, so it counts only as the opposite of "train".
    """
    start = len(os.path.commonpath([os.path.dirname(file) for file in files])) if files else 0
    words = {file: split_name_into_words(file[start:]) for file in files}
    training = [each for each in words.values() if any(word in PART_WORDS["train"] for word in each)]
    dev_is_part = bool(training) and not any("dev" in each for each in training)
    parts: dict[str, Part] = {word: part for word, part in _HELD.items() if word != "dev" or dev_is_part}
    # If no file would be left to train on, "eval" is the subject, as in course_eval_1.csv.
    if all(parts.keys() & each for each in words.values()):
        parts.pop("eval")
    rest = {file: tuple(w for w in words[file] if w not in parts and w not in _FILLERS) for file in files}
    held: dict[str, Part] = {file: parts[word] for file in files for word in words[file] if word in parts}
    others = {rest[file] for file in files if file not in held}
    if not others:
        return {}
    shared = set.intersection(*map(set, others))
    return {
        file: part for file, part in held.items() if rest[file] in others or shared.issuperset(rest[file])
    }


def pooled_or_empty_files(columns: Columns, training: int, are_clients: bool) -> dict[str, str]:
    """Return the cause for each of the first ``training`` files that holds the others, or a client without rows.

    If the files are no clients, one that has many further rows stays: these would be lost.
    """
    rows = columns.rows
    names, size_F = [source.name for source in rows.sources], np.diff(rows.start)[:training]
    unfit = {names[i]: EMPTY for i in np.flatnonzero(size_F == 0) if are_clients}
    if training < 3:
        return unfit
    arrays = [c.value_n if isinstance(c, NumericColumn) else c.code_n for c in (*columns.features, columns.y)]
    if columns.texts:
        arrays.append(
            np.array([zlib.crc32(str(text).encode(errors="replace")) for text in columns.texts.text_n])
        )
    pooled = find_pooled_files(np.split(hash_rows(arrays), rows.start[1:])[:training])
    others = len(rows) - size_F[pooled].sum()
    return unfit | {names[i]: POOLED for i in pooled if are_clients or size_F[i] <= 1.1 * others}

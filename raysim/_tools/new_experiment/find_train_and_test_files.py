"""Find which files of a table are for training, and which for the test."""

from __future__ import annotations

import contextlib
import glob
import os
from collections import defaultdict
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from raysim._core.files.case_insensitive_suffixes import case_insensitive_glob
from raysim._core.files.path_fields import matching_paths
from raysim._core.files.tables.structured_or_prose import NO_TABLES, detect_file_structure
from raysim._core.interfaces import DataError
from raysim._tools.new_experiment import name_heuristics
from raysim._tools.new_experiment.commented_yaml import abbreviate_names
from raysim.data.tables.config_field_types import PARQUET, TABLES
from raysim.data.tables.exclude_non_training_files import held_out_files

_PARTS: dict[str, str] = {
    **dict.fromkeys(("data", "tra", "trn", "tr"), "train"),
    **dict.fromkeys(("tes", "tst", "t"), "test"),
}


class TableFiles(NamedTuple):
    """The files of a table. Paths may be patterns.

    Args:
        train: the training rows.
        tests: test rows, the likeliest first.
        others: tables beside them that are neither.
    """

    train: Path
    tests: Sequence[Path] = ()
    others: Sequence[Path] = ()


def has_table_file_name(file: Path) -> bool:
    """Return whether a file is named like a table, and not like a lock of Excel or a description."""
    return file.name.lower().endswith(TABLES) and not _is_auxiliary_file(file)


def filter_tables_by_content(files: Sequence[Path]) -> list[Path]:
    """Return the tables among some files. The first few with an ending stand for all that have it."""
    alike = defaultdict[str, list[Path]](list)
    for file in files:
        if not _is_auxiliary_file(file):
            alike[file.suffix.lower()].append(file)
    tables = [*filter(has_table_content, alike.pop("", []))]
    return tables + [
        file for group in alike.values() if any(map(has_table_content, group[:5])) for file in group
    ]


def has_table_content(file: Path) -> bool:
    """Return whether a file of text is a table by its content."""
    return (
        file.is_file()
        and not _is_auxiliary_file(file)
        and detect_file_structure(file) not in (None, *NO_TABLES)
    )


def _is_auxiliary_file(file: Path) -> bool:
    about = name_heuristics.split_name_words(file.name)[:1] in (["readme"], ["license"], ["licence"])
    return (
        about
        or file.name.startswith((".", "_", "~$"))
        or file.name == "Index"
        or file.suffix.lower() == ".names"
    )


def _expand_split_suffix(name: str) -> str:
    """Return a file's name with "train" and "test" for the endings of UCI and libsvm."""
    stem, *endings = name.split(".")
    if name_heuristics.dataset_split_of_name(name) or name.lower().endswith(TABLES):
        return name
    return ".".join([stem, *(_PARTS.get(ending.lower(), ending) for ending in endings)])


def _table_file_extension(file: Path) -> str:
    """Return the ending that the training and test files of a table share."""
    known = next((ending for ending in TABLES if file.name.lower().endswith(ending)), None)
    suffix = Path(_expand_split_suffix(file.name)).suffix.lower()
    return known or ("" if name_heuristics.dataset_split_of_name(suffix) else suffix)


def sibling_split_files(file: Path) -> TableFiles:
    """Return a file with those named like it as test.csv is like train.csv, x.test like x.data, or x.t like x."""
    own = _expand_split_suffix(file.name)
    if name_heuristics.dataset_split_of_name(own) != "train" and (
        name_heuristics.dataset_split_of_name(own) or has_table_file_name(file)
    ):
        return TableFiles(file)
    alike = [
        f
        for f in sorted(file.parent.iterdir())
        if name_heuristics.words_without_split(_expand_split_suffix(f.name))
        == name_heuristics.words_without_split(own)
    ]
    tests = [
        f
        for part in ("test", "validation")
        for f in alike
        if name_heuristics.dataset_split_of_name(_expand_split_suffix(f.name)) == part
        and (has_table_file_name(f) or has_table_content(f))
    ]
    return TableFiles(file, tests)


def find_table_files(folder: Path, files: Sequence[Path]) -> TableFiles:
    """Return the tables in a folder.

    Args:
        folder: contains them.
        files: all tables in it, at any depth; at least one.

    Raises:
        DataError: no pattern names just the training files.
    """
    if all(
        "=" in file.relative_to(folder).parts[0] and file.name.lower().endswith(PARQUET) for file in files
    ):
        return TableFiles(folder)  # its folders are columns
    folder = Path(os.path.commonpath([file.parent for file in files]))
    part = {
        file: name_heuristics.dataset_split_of_name(_expand_split_suffix(str(file.relative_to(folder))))
        for file in files
    }
    train = [file for file in files if part[file] == "train"]
    numbered = [file for file in files if not part[file] and name_heuristics.is_client_name(file.name)]
    if 0 < len(train) < len(numbered) and not any(
        name_heuristics.is_client_name(file.name) for file in train
    ):
        train = numbered  # they were cut from the others
    if not train:
        plain = [
            file
            for file in files
            if not part[file] and not name_heuristics.name_has_word(file.name, ("submission",))
        ]
        of_clients = [file for file in plain if name_heuristics.is_client_name(str(file.relative_to(folder)))]
        top = [file for file in plain if file.parent == folder]
        is_below = len(of_clients) > len(top) and set(top).isdisjoint(
            of_clients
        )  # such as their source above them
        train = of_clients if is_below else top or plain or list(files)
    endings = sorted(set(map(_table_file_extension, train)))
    ending = next(e for e in (*sorted(TABLES, key=lambda e: ".txt" in e), *endings) if e in endings)
    same = [file for file in files if _table_file_extension(file) == ending]
    train = sorted(set(same) & set(train))
    tests = [sorted({f for f in same if part[f] == name} - set(train)) for name in ("test", "validation")]
    used = {*train, *tests[0], *tests[1]}
    held = [pattern for each in tests if each for pattern in _test_patterns(folder, each, train)]
    return TableFiles(_glob_for_folder_files(folder, train), held, [f for f in files if f not in used])


def _test_patterns(folder: Path, tests: Sequence[Path], train: Sequence[Path]) -> list[Path]:
    """Return the candidates for the test set. The clients' own files are one, apart from other test files."""
    rest = lambda file: tuple(name_heuristics.words_without_split(str(file)))
    known = set(map(rest, train))
    own = [file for file in tests if rest(file) in known]
    if len(own) > 1:
        return [_glob_for_folder_files(folder, own), *(file for file in tests if rest(file) not in known)]
    is_series = len({len(rest(file)) for file in tests}) == 1 or len(tests) > 2
    return (
        [_glob_for_folder_files(folder, tests)]
        if is_series
        else sorted(tests, key=lambda file: len(file.name))
    )


def _glob_for_folder_files(folder: Path, files: Sequence[Path]) -> Path:
    """Return a path that matches just these files."""
    if len(files) == 1:
        return files[0]
    levels = list(zip(*(file.relative_to(folder).parts for file in files), strict=False))
    ending = "".join(files[0].suffixes[-2:])
    base = Path(glob.escape(str(folder)))
    patterns = [
        base.joinpath(*map(_common_affix_glob, levels[:-1]), f"*{ending}"),
        base.joinpath(*map(_common_affix_glob, levels)),
        base.joinpath(*map(_common_affix_glob, levels[:-1]), _glob_with_leading_digit(levels[-1])),
        base / "**" / f"*{ending}",
    ]
    suffix = _table_file_extension(files[0])
    if suffix and len({file.name[-len(suffix) :] for file in files}) > 1:
        stems = _common_affix_glob([file.name[: -len(suffix)] for file in files])
        patterns.insert(
            0, base.joinpath(*map(_common_affix_glob, levels[:-1]), stems + case_insensitive_glob(suffix))
        )
    matches = {pattern: list(map(str, matching_paths(pattern))) for pattern in patterns}
    for left_out in (
        lambda _: (),
        held_out_files,
    ):  # a table leaves out the test files that its pattern matches
        for pattern, matched in matches.items():
            if set(matched).difference(left_out(matched)) == set(map(str, files)):
                return pattern
    raise DataError(
        f"{folder} has other tables among {abbreviate_names([file.name for file in files])}. Give one file, or move "
        "those that belong together into a folder of their own."
    )


def glob_matching_files(files: Sequence[str]) -> Path | None:
    """Return a path that matches just these files; None if there is none."""
    with contextlib.suppress(DataError):
        return _glob_for_folder_files(
            Path(os.path.commonpath([os.path.dirname(file) for file in files])), list(map(Path, files))
        )
    return None


def _glob_with_leading_digit(texts: Sequence[str]) -> str:
    """Return the pattern of ``_common_affix_glob`` for names whose difference begins with a digit."""
    return _common_affix_glob(texts).replace("*", "[0-9]*", 1)


def _common_affix_glob(texts: Sequence[str]) -> str:
    """Return a pattern of the common beginning and end of some names."""
    if len(set(texts)) == 1:
        return glob.escape(texts[0])
    shared = lambda texts: "".join(
        c[0] for c in takewhile(lambda c: len(set(c)) == 1, zip(*texts, strict=False))
    )
    start = shared(texts)
    end = shared([text[len(start) :][::-1] for text in texts])[::-1]
    return f"{glob.escape(start)}*{glob.escape(end)}"

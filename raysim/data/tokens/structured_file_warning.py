"""Warns if a file that is read as plain text or as raw tokens holds structured data."""

from __future__ import annotations

import re
import warnings
from pathlib import Path

from raysim._core.warning_categories import DataWarning

_BINARY = {  # by their first bytes
    rb"\x89HDF\r\n": "HDF5",
    rb"ARROW1|\xff{4}...\0\x10\0\0\0": "Arrow",
    rb"SQLite format": "SQLite",
    rb"%PDF-": "PDF",
    rb"\x89PNG\r\n": "PNG",
    rb"BZh\d1AY&SY": "a bzip2 archive",
    rb"\xfd7zXZ": "an xz archive",
    rb".{257}ustar": "a tar archive",
    rb"\x80[\4\5]\x95....\0{4}": "a pickle",
    rb'....\0{4}\{"': "safetensors",
}


def describe_structured_text(file: Path) -> str:
    """Return what a file of text holds and how to read that; "" for prose."""
    from raysim._core.files.tables.structured_or_prose import (  # imports pyarrow, which takes a while
        NO_TABLES,
        detect_file_structure,
    )

    structure = detect_file_structure(file)
    if structure is None:
        return ""
    table = "" if structure in NO_TABLES else " To predict a column, use Table."
    return (
        f"It looks like {structure}.{table} For a language model, write its texts alone to a file for Text."
    )


def warn_unless_prose(file: Path, text: str) -> None:
    """Warn if a file with this text is structured, or binary."""
    binary = (
        "It has control characters, as archives and tokens do. Unpack an archive; for tokens, use Corpus."
    )
    if found := binary if re.search("[\0-\6]", text[:1024]) else describe_structured_text(file):
        warnings.warn(f"Text reads {file} as prose. {found}", DataWarning, stacklevel=3)


def warn_unless_tokens(file: Path) -> None:
    """Warn if a file without a header is structured. Its bytes may well be valid tokens."""
    with file.open("rb") as opened:
        first = opened.read(4096)
    found = ""
    if kinds := [kind for start, kind in _BINARY.items() if re.match(start, first, re.DOTALL)]:
        found = f"It looks like {kinds[0]}. Write the tokens alone to a file, with np.save."
    elif first.startswith((b"\xff\xfe", b"\xfe\xff")) or min(first) >= ord("\t"):  # text in some encoding
        found = describe_structured_text(file)
    if found:
        warnings.warn(f"Corpus reads all bytes of {file} as tokens. {found}", DataWarning, stacklevel=3)

"""Numbers as people write them, with decimal commas and thousands separators; and identifiers that became floats."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from decimal import Decimal

EXACT = 1 << 53
"""Floats of 64 bits hold all integers below this."""
DIGITS = 15
"""Digits of a number that spreadsheets keep."""

# Full-width characters, the minus sign, and the spaces and apostrophes that separate thousands:
_PLAIN = {code: code - 0xFEE0 for code in range(0xFF0B, 0xFF1A)} | str.maketrans(
    "\u2212\u00a0\u202f\u2009\u2019\0", "-   ' "
)
_WRITTEN = {
    mark: re.compile(
        rf"[-+]?(?:(?:\d+|[1-9]\d{{0,2}}([{group} '])(?:\d\d\1)*\d{{3}}(?:\1\d{{3}})*)(?:[{mark}]\d*)?|[{mark}]\d+)"
        r"(?:[eE][-+]?\d+)?",
        re.ASCII,
    )
    for mark, group in (".,", ",.")
}
_AS_FLOAT = re.compile(r"-?\d(?:[.,]\d+[eE]\+?|[eE]\+)(?:1\d|[23]\d)|-?\d{1,40}\.0", re.ASCII)


def _normalise_number_text(word: str) -> str:
    return word.translate(_PLAIN).strip()


def is_number_with_mark(word: str, mark: str) -> bool:
    """Return whether a word is a number with this decimal mark."""
    return bool(_WRITTEN[mark].fullmatch(_normalise_number_text(word)))


def is_number(word: str) -> bool:
    """Return whether a word is a number with either decimal mark."""
    return is_number_with_mark(word, ".") or is_number_with_mark(word, ",")


def parse_number(word: str, mark: str) -> int | float:
    """Return the number that a word is with this decimal mark."""
    digits = re.sub(r"[ ',]" if mark == "." else r"[ '.]", "", _normalise_number_text(word)).replace(",", ".")
    return int(digits) if len(digits) <= DIGITS and digits.lstrip("+-").isdecimal() else float(digits)


def detect_decimal_mark(columns: Iterable[Collection[str]]) -> str | None:
    """Return the decimal mark that some numbers prove, the point if both occur; None if all could have either.

    Args:
        columns: the cells of each column. Those that are mostly words prove nothing.
    """
    comma = False
    for cells in columns:
        words = {word for word in cells if word.strip()}
        if not re.search("[.,．，]", "".join(words)):
            continue
        points, commas = ({word for word in words if is_number_with_mark(word, mark)} for mark in ".,")
        if 2 * len(points | commas) < len(words):
            continue
        if points - commas:
            return "."
        # Without a comma, 10.100.200.101 is a number only if the whole column is like it.
        comma |= any("," in word or commas == words for word in commas - points)
    return "," if comma else None


def strip_float_suffix(word: str) -> str:
    """Return 7 for 7.0, which pandas writes if another value of the column is missing, and likewise for 1.5e+12."""
    if not _AS_FLOAT.fullmatch(word):
        return word
    if word.endswith(".0"):
        return word.removesuffix(".0")
    value = Decimal(word.replace(",", "."))
    return str(int(value)) if value == int(value) and abs(value) < EXACT else word


def digits_of_rounded_integer(word: str) -> int:
    """Return the number of digits of an integer that is written as a float which cannot hold them all, or else 0."""
    if not _AS_FLOAT.fullmatch(word):
        return 0
    value = Decimal(word.replace(",", "."))
    digits = value.adjusted() + 1
    # Spreadsheets show long integers as 1.23457E+11, and save what they show.
    return digits if abs(value) >= EXACT or ("E+" in word and len(value.as_tuple().digits) < digits) else 0

"""Spellings of a name or word that count as the same, and the order of names."""

from __future__ import annotations

import re
import unicodedata
import warnings
from collections import defaultdict
from collections.abc import Sequence
from decimal import Decimal
from typing import Literal

from raysim._core.warning_categories import DataWarning

Part = Literal["train", "test", "validation"]

PART_WORDS: dict[Part, tuple[str, ...]] = {
    "train": ("train", "training", "trainset"),
    "test": ("test", "testing", "testset", "holdout"),
    "validation": ("val", "valid", "validation", "dev", "eval"),
}
"""Words in the names of files and folders that stand for a part of a data set."""

TOTAL = re.compile(r"(grand |sub)?(total|sum|all|summe|gesamt|insgesamt|somme|suma)\b", re.IGNORECASE)
"""Begins the label of a row of totals."""

_NUMBER = re.compile(r"-?[0-9]+(\.[0-9]+)?")
_DIGITS = re.compile("0*([0-9]+)")
_SHOWN = 3  # groups of words listed in a warning
# Invisible characters, and NUL, which pads fixed-width exports:
_INVISIBLE = dict.fromkeys(map(ord, "\ufeff\u200b\u2060\u00ad")) | {0: " "}


def normalise_spaces_and_accents(word: str) -> str:
    """Strip white space, collapse it to single spaces inside, and compose accents."""
    return " ".join(unicodedata.normalize("NFC", word).translate(_INVISIBLE).split())


def normalise_and_casefold(name: str) -> str:
    """Return a name tidied and without letter case."""
    return normalise_spaces_and_accents(name).casefold()


def split_name_into_words(name: str) -> list[str]:
    """Split a name into words and numbers in lower case, as "storeID_2" into store, id and 2."""
    return re.findall(r"[^\W\d_]+|\d+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).casefold())


def natural_argsort(names: Sequence[str]) -> list[int]:
    """Return the positions of names as people sort them: client_2 comes before client_10, and -2 before -1."""
    if all(map(_NUMBER.fullmatch, names)):
        return sorted(range(len(names)), key=lambda i: Decimal(names[i]))
    with_length = lambda digits: f"{len(digits[1]):04}{digits[1]}"
    return sorted(range(len(names)), key=lambda i: _DIGITS.sub(with_length, names[i]))


def find_name_index(name: str, names: Sequence[str]) -> int | None:
    """Return the position of a name: an exact match, or the only one apart from spaces, or else from letter case."""
    if name in names:
        return names.index(name)
    for plain in (normalise_spaces_and_accents, normalise_and_casefold):
        wanted = plain(name)
        alike = [i for i, other in enumerate(names) if plain(other) == wanted]
        if alike:
            return alike[0] if len(alike) == 1 else None
    return None


def warn_of_near_duplicates(what: str, words: Sequence[str]) -> None:
    """Warn of words that differ only in letter case, width or a final full stop, and so may be the same."""
    alike = defaultdict(list)
    for word in words:
        alike[unicodedata.normalize("NFKC", word).casefold().rstrip(".")].append(word)
    doubled = [group for key, group in alike.items() if len(group) > 1 and len(key) > 1]
    if doubled:
        shown = ", ".join(" and ".join(map(repr, group)) for group in doubled[:_SHOWN])
        more = f" and {len(doubled) - _SHOWN:,} more" if len(doubled) > _SHOWN else ""
        warnings.warn(
            f"{what} holds {shown}{more}, which count as different. If they are the same, unify their spelling in the "
            "data.",
            DataWarning,
            stacklevel=2,
        )

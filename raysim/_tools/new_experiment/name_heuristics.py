"""What the names of columns, files and folders say. Only whole words count: there is no "city" in "ethnicity"."""

from __future__ import annotations

import itertools
import re

from raysim._core.files.tables.name_matching import PART_WORDS, Part, split_name_into_words


def _split_words(text: str) -> tuple[str, ...]:
    return tuple(text.split())


TARGETS = _split_words("target label labels y outcome response")
"""Names of a target, the likeliest first."""
EVENTS = _split_words(
    "survived churn churned diagnosis attrition exited fraud stroke satisfaction species sentiment"
)
"""What is usually predicted if a table has it."""
RESULTS = _split_words("price saleprice charges quality rating salary sales mpg")
"""What is often predicted, but as often an input."""
AMOUNTS = (
    *RESULTS,
    *_split_words("age year years days hours minutes count cnt num number total amount quantity score stars"),
    *_split_words("cost income rooms children visits rings duration weight height size"),
)
LABELS = _split_words("label labels class type category digit diagnosis species status group cluster id code")
CIRCUMSTANCES = _split_words("year month day weekday hour lat latitude lon lng longitude sex gender")
"""What is seldom predicted, even in the last column."""
OWNERS = (
    *_split_words(
        "client clients site hospital clinic center centre institution silo node store shop branch school"
    ),
    *_split_words(
        "bank device sensor station user customer patient subject participant owner writer speaker author"
    ),
    *_split_words("region country city state"),
)
"""Who may be a client, the likeliest first."""
IDS = _split_words("id uuid guid key")
NUMBERINGS = _split_words("no nr number index idx")
CODES = _split_words("zip zipcode postcode postalcode plz code")
TIMES = _split_words("date time timestamp datetime at")
MAIN_TEXTS = _split_words("text review sentence tweet message body content")
"""Texts that a table is about, unlike remarks beside its numbers."""
TEXTS = (*MAIN_TEXTS, *_split_words("comment comments description notes title"))
_PIECES = (
    *_split_words("part shard chunk batch split fold train training page day week month year q"),
    *_split_words("jan feb mar apr may jun jul aug sep oct nov dec"),
    *_split_words("january february march april june july august september october november december"),
)


def split_name_words(name: str) -> list[str]:
    """Return ``split_name_into_words`` a name, with "storeid" as store and id."""
    joined = lambda word: word.endswith("id") and word[:-2] in OWNERS
    return [
        part
        for word in split_name_into_words(name)
        for part in ((word[:-2], "id") if joined(word) else (word,))
    ]


def name_has_word(name: str, known: tuple[str, ...]) -> bool:
    """Return whether a name has one of some words."""
    return any(word in known for word in split_name_words(name))


def name_ends_with_word(name: str, known: tuple[str, ...]) -> bool:
    """Return whether the last word of a name is one of some words."""
    return any(word in known for word in split_name_words(name)[-1:])


def client_column_rank(name: str) -> int | None:
    """Return the position in ``OWNERS`` of whom a column names, as "store_id" does but "store_size" does not."""
    about = [word for word in split_name_words(name) if word not in (*IDS, *NUMBERINGS, "name", "code")]
    return OWNERS.index(about[-1]) if about and about[-1] in OWNERS else None


def is_client_name(name: str) -> bool:
    """Return whether a name has an owner with a number or a letter, as "client_3" and "hospital_a" do."""
    pairs = itertools.pairwise(split_name_words(name))
    return any(owner in OWNERS and (mark.isdecimal() or len(mark) == 1) for owner, mark in pairs)


def are_table_shards(files: list[str]) -> bool:
    """Return whether files are named like pieces of one table, as "part-0001" and "sales_2024-05" are."""
    each = [set(split_name_words(name)) for name in files]
    differing = set.union(*each) - set.intersection(*each)
    return all(map(_is_shard_name, files)) and all(word.isdecimal() or word in _PIECES for word in differing)


def _is_shard_name(name: str) -> bool:
    if any(word in OWNERS for word in split_name_words(name)):
        return False
    return name_has_word(name, _PIECES) or bool(
        re.search(r"(?<!\d)(19|20)\d\d(\d\d){0,2}(?!\d)|\d-of-\d", name)
    )


def dataset_split_of_name(name: str) -> Part | None:
    """Return the part of a data set that a name stands for, as "seg_train" and "Training" do."""
    parts: list[Part] = [part for part, known in PART_WORDS.items() if name_has_word(name, known)]
    return parts[0] if len(parts) == 1 else None


def words_without_split(name: str) -> list[str]:
    """Return the words of a name other than those for a part of a data set."""
    return [word for word in split_name_words(name) if not dataset_split_of_name(word)]

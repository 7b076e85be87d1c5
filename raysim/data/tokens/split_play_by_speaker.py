"""Split a play into the texts of its speakers, and distinguish a play from prose with headings."""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np

from raysim.data.common.normalise_spelling import unify_spelling
from raysim.data.common.unused_input_warning import LITTLE

# A line such as "First Citizen:", with the white space of the empty line before it
_SPEAKER = re.compile(r"^(?:\A|[^\S\n]*\n)([^\n:]{1,40}):[^\S\n]*\n", re.MULTILINE)
_HEADING = re.compile(
    r"[\W\d]*(abstract|acknowledge?ment|appendix|bibliography|chapter|conclusion|(table of )?content|example|exercise"
    r"|(foot|end)?note|glossary|index|introduction|preface|reference|section|see also|summary)s?( [\divxlc.]+| \w)?\s*",
    re.IGNORECASE,
)


def split_by_speaker(text: str, speakers: bool | None) -> tuple[dict[str, str], int]:
    """Return each speaker's text by name in alphabetical order, and the number of characters before the first.

    Args:
        text: it is returned whole if it has fewer than two speakers.
        speakers: whether lines such as ``NAME:`` name speakers; None to guess.
    """
    pieces = _SPEAKER.split(text)
    names = unify_spelling(np.array(pieces[1::2], str)).tolist()
    preface = len(pieces[0])
    if len(set(names)) < 2 or not (
        _is_play(names, pieces[0], pieces[2::2]) if speakers is None else speakers
    ):
        return {"": text}, 0
    speeches: dict[str, list[str]] = {}
    for name, speech in zip(names, pieces[2::2], strict=True):
        speeches.setdefault(name, []).append(speech.strip("\n") + "\n")
    return {name: "".join(speeches[name]) for name in sorted(speeches)}, preface


def _is_play(names: Sequence[str], preface: str, speeches: Sequence[str]) -> bool:
    """Return whether names are those of speakers, given the text before the first and that after each."""
    if 2 * sum(bool(_HEADING.fullmatch(name)) for name in names) > len(names):
        return False
    if not preface.strip():
        return True
    share = len(preface) / (len(preface) + sum(map(len, speeches)))
    if len(set(names)) <= 0.75 * len(names):  # they take turns
        return share <= 0.5
    # Prose announces a list or a quotation with a phrase, and sets it off with white space.
    pairs = zip(names, speeches, strict=True)
    announced = sum(len(name.split()) > 3 or speech[:1].isspace() for name, speech in pairs)
    return share <= LITTLE and 2 * announced < len(names)

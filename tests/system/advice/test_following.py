"""The law of advice: where a reader's message names a field, reader or command, following it gives the right result."""

import functools
import re

import pytest

import raysim as rs
from tests.system.advice import of_documents, of_other_data, of_tables  # noqa: F401  # they register the cases
from tests.system.advice.cases import CASES, HEARD
from tests.system.advice.messages import messages

pytestmark = pytest.mark.slow

READERS = ("raysim/data/", "raysim/_core/files/tables/", "raysim/_tools/new_experiment/", "raysim/devices/")
VERBS = "set|use|give|choose|name|add|leave|list|lower|change|write|train|read|rename"
CLASSES = "|".join(name for name in dir(rs.data) if name[0].isupper())
NAMED = rf"\b({CLASSES})\b|--[a-z]|`raysim |\w=|(?<=set|Set|use|Use) \w+: |end in \."
ADVICE = re.compile(rf"(?<!test )(?<!data )(?<![.\w])(?i:{VERBS})\b(?:(?!\. ).)*?({NAMED})")
"""One of the verbs, and later in its sentence a reader, field, option, command or ending."""

WITHOUT_CASE = {
    "cannot be loaded from the Hugging Face hub": "needs the hub",
    "for other languages give --encoder": "needs the hub",
    "set download: true": "needs the internet",
}
"""Pieces of the messages that no case follows, and why."""


@functools.cache
def advice():
    return [m for m in messages() if m.file.startswith(READERS) and ADVICE.search(m.text)]


# Advice to leave rows out is followed on purpose.
@pytest.mark.filterwarnings("ignore:.*(left|leaves) out")
@pytest.mark.parametrize("pieces", CASES, ids=lambda pieces: pieces[0])
def test_following_the_advice_works(pieces, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    HEARD.clear()
    CASES[pieces]()
    for piece in pieces:
        assert piece in "\n".join(HEARD)
        assert not [str(m) for m in advice() if piece in m.text and not any(map(m.is_in, HEARD))]


def test_all_advice_of_readers_has_a_case():
    pieces = [*WITHOUT_CASE, *(piece for pieces in CASES for piece in pieces)]
    lacking = [str(m) for m in advice() if not any(piece in m.text for piece in pieces)]
    assert not lacking, "\n".join(["Add cases to tests/system/advice for:", *lacking])
    assert not [piece for piece in WITHOUT_CASE if not any(piece in m.text for m in advice())]

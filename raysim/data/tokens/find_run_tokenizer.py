"""Find the tokenizer that made a run's tokens, as an object of transformers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from raysim._core.interfaces import DataError
from raysim.data.tokenizers import Pretrained, portable
from raysim.data.tokenizers.pieces import SPECIAL
from raysim.data.tokenizers.pretrained import tokenise_texts

_NONE = "The run's data name none that transformers has."


def rebuild_run_tokenizer(data: Any, notes: Mapping[str, Any]) -> Any:
    """Return a new tokenizer that numbers tokens as in a run.

    Args:
        data: the experiment's; None if they are not at hand.
        notes: ``Dataset.notes`` of the run.

    Raises:
        DataError: there is none, or it has changed since the run.
    """
    if "corpus" in notes:
        return _load_corpus_tokenizer(data, notes["corpus"].get("tokenizer"))
    if data is None or "tokens" not in notes:
        raise DataError(_NONE)
    words = notes["tokens"] if isinstance(notes["tokens"], list) else []
    ours = getattr(data, "tokenizer", None)
    if ours is None and words and all(len(word) == 1 for word in words):
        return portable.build_character_tokenizer(words)
    convert: Any = getattr(ours, "for_transformers", None)
    if ours is None or not callable(convert):
        raise DataError(_NONE)
    vocabulary = ours.restored(words)
    if vocabulary.notes()["tokens"] != notes["tokens"]:
        raise DataError(f"{vocabulary.source} has other tokens than during the run.")
    theirs = convert(words)
    # A subclass may split texts in its own way, and regular expressions differ between libraries.
    for text in (*portable.TRIED, " ".join(word for word in words if word not in SPECIAL)):
        try:
            wanted = vocabulary.joined([text])[0].tolist()
        except DataError:  # it has no token for unknown characters
            continue
        if tokenise_texts(theirs, [text])[0] not in (wanted, wanted[:-1]):  # the last one may end the text
            raise DataError(f"transformers splits texts in another way than this {type(ours).__name__}.")
    return theirs


def _load_corpus_tokenizer(data: Any, digest: str | None) -> Any:
    folder = data.tokenizer_folder() if digest and hasattr(data, "tokenizer_folder") else None
    if folder is None:
        raise DataError("The files of tokens have none beside them.")
    tokenizer = Pretrained(folder=str(folder)).loaded()
    if portable.digest(tokenizer) != digest:
        raise DataError(f"{folder} has other tokens than during the run.")
    return tokenizer

"""The interface of tokenizers."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, ClassVar, NamedTuple

import numpy as np

from raysim._core.plugin import MissingMethod, Plugin


class Vocabulary(NamedTuple):
    """A fitted vocabulary, which converts texts to tokens.

    Args:
        size: tokens are numbered 0 .. size - 1.
        padding: the token that pads short texts.
        mask: whether networks get an attention mask, which marks padding.
        joined: texts -> the tokens of each, including one that ends it, ready to be concatenated.
        single: (texts, length) -> up to ``length`` tokens of each text, for classification.
        words: meaning of each token, if it depends on the training texts.
        source: name on the Hugging Face hub, or folder, of a pretrained tokenizer; "" for others.
        unknown: the token with which a pretrained tokenizer replaces what it cannot read.
    """

    size: int
    padding: int
    mask: bool
    joined: Callable[[Sequence[str]], list[np.ndarray]]
    single: Callable[[Sequence[str], int], list[np.ndarray]]
    words: Sequence[str] = ()
    source: str = ""
    unknown: int | None = None

    def notes(self) -> dict[str, Any]:
        """Return the entry for ``Dataset.notes``."""
        return {"tokens": list(self.words) or self.size}


class Tokenizer(Plugin):
    """Converts texts to tokens."""

    has_fixed_vocabulary: ClassVar[bool] = False
    """The numbers of its tokens do not depend on the text."""

    def fit(self, texts: Sequence[str]) -> Vocabulary:
        """Return the vocabulary, which may depend on the training texts.

        Raises:
            DataError: files of the tokenizer are missing.
        """
        raise MissingMethod.of(self, "fit")

    def restored(self, words: Sequence[str]) -> Vocabulary:
        """Return the vocabulary of an earlier ``fit`` from its ``words``, to encode new texts."""
        return self.fit([])


def plain(
    size: int,
    padding: int,
    mask: bool,
    end: int,
    encode: Callable[[str], np.ndarray],
    words: Sequence[str] = (),
) -> Vocabulary:
    """Make a vocabulary that encodes each text separately.

    Args:
        size: number of tokens.
        padding: the token that pads short texts.
        mask: whether networks get an attention mask.
        end: the token after each text if several are joined.
        encode: a text -> its tokens, int64.
        words: meaning of each token.
    """
    return Vocabulary(
        size,
        padding,
        mask,
        joined=lambda texts: [np.append(encode(text), end) for text in texts],
        single=lambda texts, length: [encode(text)[:length] for text in texts],
        words=words,
    )

"""Tokenizers by words or characters, numbered by frequency."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import numpy as np
from pydantic import Field

from raysim._core.plugin import ConfigError
from raysim.data.tokenizers import portable
from raysim.data.tokenizers.tokenizer import Tokenizer, Vocabulary, plain

SPECIAL = ("<pad>", "<unknown>", "<end>")
PADDING, UNKNOWN, END = range(3)
_ROLES = dict(zip(("pad_token", "unk_token", "eos_token"), SPECIAL, strict=True))


@dataclass(frozen=True)
class Words(Tokenizer):
    r"""The most frequent words of the training texts, numbered from the most frequent.

    Token 0 is padding, 1 any other word, 2 the end of a text if several are joined. Equally frequent words are in
    alphabetical order.

    Args:
        size: number of tokens, including these three; fewer if the texts have fewer words.
        pattern: regular expression of a word. The default splits at white space; "[\w']+|[.,!?;]" separates words and
            punctuation.
        mask: pass an attention mask to the network: its inputs are then ``input_ids`` and ``attention_mask``.

    Paper: none; the vocabulary of word models. 10,000 words as in Caldas et al., LEAF: A Benchmark for Federated
    Settings, 2018, https://arxiv.org/abs/1812.01097
    """

    size: Annotated[int, Field(ge=4)] = 10_000
    pattern: str = r"\S+"
    mask: bool = False

    def check(self) -> None:
        """Require a valid pattern without groups, which ``findall`` would return instead of the words."""
        try:
            groups = re.compile(self.pattern).groups
        except re.error as error:
            raise ConfigError(
                f"Words.pattern {self.pattern!r} is not a regular expression: {error}."
            ) from None
        if groups:
            raise ConfigError(
                f"Words.pattern {self.pattern!r} has groups. Write them as (?:...), as the whole match is the word."
            )

    def fit(self, texts: Sequence[str]) -> Vocabulary:
        """Count the words."""
        return _fit_by_frequency(re.compile(self.pattern).findall, texts, self.size, self.mask)

    def restored(self, words: Sequence[str]) -> Vocabulary:
        """Number the words as before."""
        return _build_vocabulary(re.compile(self.pattern).findall, words[len(SPECIAL) :], self.mask)

    def for_transformers(self, words: Sequence[str]) -> Any:
        """Return the vocabulary of an earlier ``fit`` as a tokenizer of ``transformers``."""
        return portable.build_word_tokenizer(words, self.pattern, " ", **_ROLES)


@dataclass(frozen=True)
class Characters(Tokenizer):
    """The characters of the training texts, numbered from the most frequent.

    Token 0 is padding, 1 any character that the training texts lack, 2 the end of a text if several are joined. Equally
    frequent characters are in the order of their code points.

    Args:
        mask: pass an attention mask to the network: its inputs are then ``input_ids`` and ``attention_mask``.

    Paper: McMahan, Moore, Ramage, Hampson, Agüera y Arcas, Communication-Efficient Learning of Deep Networks
    from Decentralized Data, 2017, https://arxiv.org/abs/1602.05629 (their Shakespeare task)
    """

    mask: bool = False

    def fit(self, texts: Sequence[str]) -> Vocabulary:
        """Count the characters."""
        return _fit_by_frequency(list, texts, None, self.mask)

    def restored(self, words: Sequence[str]) -> Vocabulary:
        """Number the characters as before."""
        return _build_vocabulary(list, words[len(SPECIAL) :], self.mask)

    def for_transformers(self, words: Sequence[str]) -> Any:
        """Return the vocabulary of an earlier ``fit`` as a tokenizer of ``transformers``."""
        return portable.build_character_tokenizer(words, **_ROLES)


def _fit_by_frequency(
    split: Callable[[str], Iterable[str]], texts: Sequence[str], size: int | None, mask: bool
) -> Vocabulary:
    """Number the most frequent pieces that ``split`` returns, up to ``size`` tokens in total."""
    counts = Counter(itertools.chain.from_iterable(map(split, texts)))
    ordered = sorted(counts, key=lambda piece: (-counts[piece], piece))
    return _build_vocabulary(split, ordered if size is None else ordered[: size - len(SPECIAL)], mask)


def _build_vocabulary(split: Callable[[str], Iterable[str]], kept: Sequence[str], mask: bool) -> Vocabulary:
    number = {piece: i for i, piece in enumerate(kept, len(SPECIAL))}

    def encode(text: str) -> np.ndarray:
        return np.array([number.get(piece, UNKNOWN) for piece in split(text)], np.int64)

    words = [*SPECIAL, *kept]
    return plain(len(words), PADDING, mask, END, encode, words)

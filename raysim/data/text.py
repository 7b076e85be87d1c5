"""Next-token prediction from a text file."""

from __future__ import annotations

import gzip
import re
import zlib
from dataclasses import dataclass
from typing import Annotated

import numpy as np
from pydantic import Field

from raysim.core.interfaces import Data, DataError, Dataset
from raysim.core.losses import CrossEntropy
from raysim.core.plugin import Count
from raysim.data.spelling import unify_spelling
from raysim.data.token_rows import windows
from raysim.data.tokenizers import AnyTokenizer
from raysim.files.file_paths import PathText, existing
from raysim.files.text_files import decoded

# A line such as "First Citizen:", with the white space of the empty line before it
_SPEAKER = re.compile(r"^(?:\A|[^\S\n]*\n)([^\n:]{1,40}):[^\S\n]*\n", re.MULTILINE)


@dataclass(frozen=True)
class Text(Data):
    """Next-character or next-token prediction from a plain text, with its speakers as natural clients.

    A speech begins with a line ``NAME:`` after an empty line, as in Tiny Shakespeare. Each speaker's speeches are
    joined and cut into windows of ``length`` characters that do not overlap: x is a window, y the window shifted by one
    character. The last windows of every speaker are the test set. Speakers with fewer than two windows (one to train
    on, one to test) are left out, as is any text before the first speaker. A text with fewer than two speakers is a
    single stream without groups. Without a tokenizer, the vocabulary is the file's characters in the order of their
    code points. ``groups`` numbers the remaining speakers in alphabetical order. Names that differ only
    in white space or in the encoding of accents are one speaker; speeches stay as they are written.

    Args:
        path: the text, in UTF-8 or UTF-16; it may be compressed with gzip.
        length: characters in a window, or tokens.
        test_fraction: share of each speaker's windows for the test, between 0 and 1; rounded, at least one.
        tokenizer: tokenizer for tokens other than characters: Words, Pretrained, or an object of transformers or
            tokenizers. Pretrained networks need their own.

    Paper: McMahan, Moore, Ramage, Hampson, Agüera y Arcas, Communication-Efficient Learning of Deep Networks
    from Decentralized Data, 2017, https://arxiv.org/abs/1602.05629 (their Shakespeare task; this splits one
    file)
    """

    path: PathText
    length: Count = 80
    test_fraction: Annotated[float, Field(gt=0, lt=1)] = 0.2
    tokenizer: AnyTokenizer = None

    def load(self) -> Dataset:
        """Load the windows, speaker by speaker."""
        file = existing(self.path, "Use any plain text, such as Tiny Shakespeare, which has speakers.")
        try:
            content = file.read_bytes()
            text = decoded(gzip.decompress(content) if content.startswith(b"\x1f\x8b") else content)
        except (ValueError, EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise DataError(f"{file.absolute()} cannot be read: {error}") from None
        # Files that were joined have their byte order marks at the beginning of lines.
        text = text.replace("\r\n", "\n").replace("\r", "\n").replace("\n\ufeff", "\n")
        speeches, tokens = self._tokens(text)
        kept = [stream for stream in speeches if len(stream) > 2 * self.length]
        if not kept:
            raise DataError(
                f"{file.absolute()} has {len(text)} characters, too few for any speaker to have two windows "
                f"of {self.length} tokens and one more. Choose a smaller length or a longer text."
            )
        train, test = zip(*(self._windows(stream) for stream in kept), strict=True)
        x_train, x_test = (
            np.concatenate([w[:, :-1] for w in train]),
            np.concatenate([w[:, :-1] for w in test]),
        )
        y_train, y_test = np.concatenate([w[:, 1:] for w in train]), np.concatenate([w[:, 1:] for w in test])
        owner = np.repeat(np.arange(len(kept)), [len(w) for w in train])
        return Dataset(
            *(np.ascontiguousarray(part) for part in (x_train, y_train, x_test, y_test)),
            loss=CrossEntropy(),
            outputs=tokens,
            groups=owner if len(speeches) > 1 else None,
        )

    def _tokens(self, text: str) -> tuple[list[np.ndarray], int]:
        """Return each speaker's text in tokens, and the size of the vocabulary."""
        speeches = _speeches(text)
        if self.tokenizer is not None:
            vocabulary = self.tokenizer.fit(speeches)
            return vocabulary.joined(speeches), vocabulary.size
        characters = np.unique(_code_points(text))
        return [np.searchsorted(characters, _code_points(part)) for part in speeches], len(characters)

    def _windows(self, stream: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return training and test windows, each with the token that follows it, [number, length + 1] int64."""
        window = windows(stream, self.length)
        number = len(window)
        test = min(max(round(self.test_fraction * number), 1), number - 1)
        return window[: number - test], window[number - test :]


def _code_points(text: str) -> np.ndarray:
    return np.frombuffer(text.encode("utf-32-le"), np.uint32)


def _speeches(text: str) -> list[str]:
    """Return each speaker's text in alphabetical order of the names; the whole text for fewer than two speakers."""
    pieces = _SPEAKER.split(text)
    speeches: dict[str, list[str]] = {}
    names = unify_spelling(np.array(pieces[1::2], str)).tolist()
    for name, speech in zip(names, pieces[2::2], strict=True):
        speeches.setdefault(name, []).append(speech.strip("\n") + "\n")
    return ["".join(speeches[name]) for name in sorted(speeches)] if len(speeches) > 1 else [text]

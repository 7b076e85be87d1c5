"""A tokenizer by bytes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from raysim.data.common.optional_packages import import_optional
from raysim.data.tokenizers import portable
from raysim.data.tokenizers.tokenizer import Tokenizer, Vocabulary, plain

_PADDING, _END = 0, 10  # NUL, which texts do not contain, and a line feed


@dataclass(frozen=True)
class Bytes(Tokenizer):
    """The bytes of a text in UTF-8: 256 tokens, for any language.

    Short texts are padded with zeros; joined ones are separated by line feeds.

    Args:
        mask: pass an attention mask to the network: its inputs are then ``input_ids`` and ``attention_mask``.

    Paper: Xue et al., ByT5: Towards a Token-Free Future with Pre-trained Byte-to-Byte Models, 2021,
    https://arxiv.org/abs/2105.13626
    """

    has_fixed_vocabulary: ClassVar[bool] = True

    mask: bool = False

    def fit(self, texts: Sequence[str]) -> Vocabulary:
        """Return the vocabulary, which does not depend on the texts."""
        return plain(256, _PADDING, self.mask, _END, _encode_bytes)

    def for_transformers(self, words: Sequence[str]) -> Any:
        """Return the same as a tokenizer of ``transformers``: it knows no character, and so falls back on bytes."""
        library = import_optional("tokenizers", "hf")
        numbers = {f"<0x{byte:02X}>": byte for byte in range(256)}
        backend = library.Tokenizer(library.models.BPE(numbers, [], byte_fallback=True))
        backend.decoder = library.decoders.Sequence(
            [library.decoders.ByteFallback(), library.decoders.Fuse()]
        )
        return portable.wrap_for_transformers(backend)


def _encode_bytes(text: str) -> np.ndarray:
    return np.frombuffer(text.encode(errors="replace"), np.uint8).astype(np.int64)

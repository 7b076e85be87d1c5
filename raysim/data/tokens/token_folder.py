"""The folder that ``raysim tokenize`` writes.

train-00000.npy ...  tokens; also val-*.npy and test-*.npy, if files of documents were named so
tokenizer/           for ``AutoTokenizer``
raysim_tokens.json   the ``Record``
"""

from __future__ import annotations

import dataclasses
import json
import os
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
from pydantic import TypeAdapter

from raysim._core.interfaces import DataError

RECORD, TOKENIZER = "raysim_tokens.json", "tokenizer"
_HEADER = 128  # bytes before the tokens: NumPy pads the header of an array with one axis to this size


@dataclass
class Record:
    """What a folder holds. While it is written, the record is behind the shards, never ahead of them.

    Args:
        vocabulary: tokens are below this number.
        tokenizer: the name that the tokenizer was given by.
        tokenizer_digest: identifies how it numbers tokens.
        column: that had the texts, in files with rows.
        shard: tokens in a full shard.
        tokens: their number in each part, such as "train".
        unknown: the number of tokens that stand for text which the tokenizer cannot read.
        documents: their number.
        pieces: the number of pieces of documents that are tokenised.
        digest: of these pieces.
        finished: whether these are all.
    """

    vocabulary: int
    tokenizer: str
    tokenizer_digest: str
    column: str
    shard: int
    tokens: dict[str, int] = field(default_factory=dict)
    unknown: int = 0
    documents: int = 0
    pieces: int = 0
    digest: str = ""
    finished: bool = False

    @classmethod
    def of(cls, folder: Path) -> Record | None:
        """Return a folder's record; None if it has none."""
        file = folder / RECORD
        if not file.is_file():
            return None
        try:
            return TypeAdapter(cls).validate_json(file.read_bytes())
        except (OSError, ValueError):
            raise DataError(f"{file} is damaged or cannot be read. Copy the folder again.") from None

    def write(self, folder: Path) -> None:
        """Replace the folder's record in one step."""
        new = folder / f".{RECORD}"
        with new.open("w", encoding="utf-8") as file:
            json.dump(dataclasses.asdict(self), file, indent=2)
            file.flush()
            os.fsync(file.fileno())
        new.replace(folder / RECORD)

    @property
    def dtype(self) -> np.dtype:
        """The type of a token."""
        return np.dtype("<u2" if self.vocabulary <= 1 << 16 else "<u4")

    def shards(self) -> dict[str, int]:
        """Return the number of tokens in each shard, by the file's name."""
        return {
            _shard_file_name(part, start // self.shard): min(self.shard, count - start)
            for part, count in self.tokens.items()
            for start in range(0, count, self.shard)
        }

    def missing_shards(self, folder: Path) -> list[Path]:
        """Return the shards that are missing or too short."""
        sizes = {folder / name: _HEADER + n * self.dtype.itemsize for name, n in self.shards().items()}
        return [file for file, size in sizes.items() if not file.is_file() or file.stat().st_size < size]

    def append(self, folder: Path, part: str, tokens: np.ndarray) -> None:
        """Add tokens to the shards of a part, and count them."""
        while len(tokens):
            before = self.tokens.get(part, 0)
            number, at = divmod(before, self.shard)
            fitting, tokens = np.split(tokens, [self.shard - at])
            self._truncate_and_append(folder / _shard_file_name(part, number), at, fitting)
            self.tokens[part] = before + len(fitting)

    def trim(self, folder: Path) -> None:
        """Remove the tokens that a killed process wrote after this record."""
        shards = self.shards()
        for part in ("train", "val", "test"):
            for file in folder.glob(f"{part}-{'[0-9]' * 5}.npy"):
                if file.name in shards:
                    self._truncate_and_append(file, shards[file.name], np.empty(0))
                else:
                    file.unlink()

    def _truncate_and_append(self, file: Path, kept: int, tokens: np.ndarray) -> None:
        """Let a shard have its first ``kept`` tokens, and then these."""
        header = {"descr": self.dtype.str, "fortran_order": False, "shape": (kept + len(tokens),)}
        with file.open("r+b" if kept else "wb") as opened:
            np.lib.format.write_array_header_1_0(opened, header)
            assert opened.tell() == _HEADER
            opened.seek(_HEADER + kept * self.dtype.itemsize)
            opened.write(tokens.astype(self.dtype).tobytes())
            opened.truncate()
            opened.flush()
            os.fsync(opened.fileno())


def _shard_file_name(part: str, number: int) -> str:
    return f"{part}-{number:05}.npy"


def finished_records(folders: Iterable[Path]) -> dict[Path, Record]:
    """Return the records of those folders that have one.

    Raises:
        DataError: a folder is still to be finished, or they have different tokenizers.
    """
    records = {folder: record for folder in dict.fromkeys(folders) if (record := Record.of(folder))}
    for folder, record in records.items():
        if not record.finished:
            raise DataError(
                f"{folder} has only a part of its documents: tokenising them has not ended. Wait for it, or repeat "
                "the command to continue it."
            )
        first = next(iter(records))
        if record.tokenizer_digest != records[first].tokenizer_digest:
            raise DataError(
                f"{first} and {folder} have different tokenizers, so a token means something else in each. Tokenise "
                "all documents with the same one."
            )
    return records

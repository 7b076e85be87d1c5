"""Tokenise documents into a folder of shards, in bounded memory, and continue after an interruption.

Tokens depend only on the sequence of pieces, not on batches. So the record needs just the number of pieces that are
done, and their digest. To continue, these are read again and compared, which is far quicker than tokenising them.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
import re
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from raysim._core.files.atomic_writes import staged_folder
from raysim._core.files.locks import lock_file
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import DataWarning
from raysim.data.common.unused_input_warning import held_out
from raysim.data.tokenizers import Pretrained, portable
from raysim.data.tokenizers.pretrained import size_of, tokenise_texts, tokenizer_from_path_or_hub
from raysim.data.tokens import read_documents
from raysim.data.tokens.token_folder import TOKENIZER, Record

USUAL = "openai-community/gpt2"
SHARD = 100_000_000  # tokens
_PIECE = 1 << 15  # characters; a tokenizer takes over 100 bytes for each
_BATCH = 1 << 20  # characters between two records
_BATCH_PIECES = 4096
_CONTEXT = 64  # characters
_CUTS = (re.compile(r".*\S(?= \S)", re.DOTALL), re.compile(r".*\n(?=\S)", re.DOTALL))
_UNKNOWN = 0.01  # share of unknown tokens that deserves a warning


class _DocumentChunk(NamedTuple):
    """A document, or a part of a long one.

    Args:
        part: "train", "val" or "test".
        before: the end of the document's previous piece.
        text: its own text.
        last: whether the document ends with it.
    """

    part: str
    before: str
    text: str
    last: bool


def tokenize(
    paths: Sequence[str],
    folder: Path,
    tokenizer: str | None = None,
    column: str | None = None,
    progress: Callable[[str], None] = lambda line: None,
) -> Record:
    """Write the tokens of documents to a folder, or continue to. A finished folder is only compared.

    Args:
        paths: files, folders or patterns.
        folder: new, empty, or begun by the same call.
        tokenizer: its name on the hub, its folder or its tokenizer.json; None for the folder's, or else GPT-2's.
        column: that has the texts in rows; None for that of the folder, or else "text".
        progress: receives a line after each batch.

    Raises:
        DataError: the documents or the tokenizer cannot be read, or differ from those that the folder was begun with.
        ConfigError: the folder cannot be written.
    """
    sources, others = read_documents.find_document_files(paths, without=folder)
    if others:
        warnings.warn(
            f"{len(others):,} files are left out, as they do not look like documents: "
            f"{_list_first_file_names(others)}.",
            DataWarning,
            stacklevel=2,
        )
    earlier = Record.of(folder)
    reader = read_documents.DocumentReader(column or (earlier.column if earlier else "text"))
    with contextlib.ExitStack() as stack:
        stream = stack.enter_context(contextlib.closing(_ChunkStream(sources, reader)))
        if earlier is None:
            _create_token_folder(folder, tokenizer or USUAL, reader.column)
        stack.enter_context(_lock_folder(folder))
        record = Record.of(folder)  # another process may have written until now
        assert record is not None
        own = Pretrained(folder=str(folder / TOKENIZER)).loaded()
        _require_same_tokenizer(folder, record, own, tokenizer if earlier else None)
        _skip_tokenised_chunks(folder, record, stream, progress)
        if not record.finished:
            record.column = reader.column
            _tokenise_remaining(folder, record, own, stream, progress)
    _warn_of_losses(record, reader)
    return record


# ---- pieces ----------------------------------------------------------------------------------------------------------


class _ChunkStream:
    """The pieces of all documents, and a digest of those that were taken.

    Attributes:
        digest: of the pieces so far.
    """

    def __init__(
        self, sources: Sequence[read_documents.DocumentFile], reader: read_documents.DocumentReader
    ) -> None:
        self.digest = hashlib.sha256()
        self._reader = reader
        self._bytes = sum(source.file.stat().st_size for source in sources)
        self._done = self._current = 0  # bytes of files
        self._rest = self._all(sources)
        first = next(self._rest, None)  # so that a wrong column is refused before a folder is made
        if first is None:
            raise DataError(
                f"There is no text in {_list_first_file_names([source.file for source in sources])}."
            )
        self._pieces = itertools.chain([first], self._rest)

    def __iter__(self) -> _ChunkStream:
        return self

    def __next__(self) -> _DocumentChunk:
        piece = next(self._pieces)
        self.digest.update(f"{piece.part} {piece.last} {len(piece.text)} {piece.text}".encode())
        return piece

    def close(self) -> None:
        """Close the file that is being read."""
        self._rest.close()

    def position(self) -> str:
        """Return how much of the files has been read, in words."""
        read = self._done + self._current * self._reader.share()
        return f"{read / self._bytes:.0%} of {self._bytes / 1e6:,.1f} MB"

    def _all(self, sources: Sequence[read_documents.DocumentFile]) -> Generator[_DocumentChunk]:
        validation, test = held_out([source.file.absolute() for source in sources])
        parts = dict.fromkeys(test, "test") | dict.fromkeys(validation, "val")
        for source in sources:
            self._done += self._current
            self._current = source.file.stat().st_size
            for blocks in self._reader.documents(source):
                yield from _split_into_chunks(parts.get(source.file.absolute(), "train"), blocks)


def _split_into_chunks(part: str, blocks: Iterable[str]) -> Iterator[_DocumentChunk]:
    """Cut a document between two words, where tokenizers cut too; without spaces, between two lines."""
    before = rest = ""
    for block in blocks:
        rest += block
        while len(rest) > _PIECE:
            found = (cut.match(rest, 0, _PIECE) for cut in _CUTS)
            end = next((match.end() for match in found if match), _PIECE)
            yield _DocumentChunk(part, before, rest[:end], last=False)
            before = rest[:end][-_CONTEXT:]
            rest = rest[end:]
    if before or rest.strip():
        yield _DocumentChunk(part, before, rest, last=True)


def _batch_chunks(pieces: Iterable[_DocumentChunk]) -> Iterator[list[_DocumentChunk]]:
    """Yield batches without reading ahead, so that the stream's digest is that of the batches so far."""
    batch, size = list[_DocumentChunk](), 0
    for piece in pieces:
        batch.append(piece)
        size += len(piece.text)
        if size >= _BATCH or len(batch) >= _BATCH_PIECES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _tokens(tokenizer: Any, pieces: Sequence[_DocumentChunk]) -> np.ndarray:
    """Return the tokens of pieces. Some tokenizers mark where a text begins, so each is read after its context."""
    tokens = list[int]()
    together = tokenise_texts(tokenizer, [piece.before + piece.text for piece in pieces])
    end = tokenizer.eos_token_id
    for piece, own in zip(pieces, together, strict=True):
        context = tokenise_texts(tokenizer, [piece.before])[0] if piece.before else []
        if own[: len(context)] == context:
            tokens += own[len(context) :]
        else:  # a token spans the cut
            tokens += tokenise_texts(tokenizer, [piece.text])[0]
        if piece.last:
            tokens.append(end)
    return np.array(tokens, np.int64)


# ---- the folder ------------------------------------------------------------------------------------------------------


def _create_token_folder(folder: Path, name: str, column: str) -> None:
    with staged_folder(folder) as place:
        tokenizer = portable.write(
            portable.ensure_eos_token(tokenizer_from_path_or_hub(name).loaded()), place / TOKENIZER
        )
        Record(size_of(tokenizer), name, portable.digest(tokenizer), column, SHARD).write(place)


@contextlib.contextmanager
def _lock_folder(folder: Path) -> Iterator[None]:
    """Keep other processes out of the folder. The system ends the lock when a process is killed."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        try:
            lock_file(descriptor, wait=False)
        except BlockingIOError:
            raise ConfigError(f"Another process is writing {folder}. Wait until it ends.") from None
        yield
    except OSError as error:
        raise ConfigError(
            f"{folder} cannot be written: {error.strerror or error}. The same command continues where it stopped."
        ) from None
    finally:
        os.close(descriptor)


def _require_same_tokenizer(folder: Path, record: Record, own: Any, name: str | None) -> None:
    given = [portable.ensure_eos_token(tokenizer_from_path_or_hub(name).loaded())] if name else []
    if any(portable.digest(tokenizer) != record.tokenizer_digest for tokenizer in (own, *given)):
        raise DataError(
            f"{folder} was begun with another tokenizer: {record.tokenizer}, as it was then. Delete the folder, or "
            "write to another one."
        )


def _skip_tokenised_chunks(
    folder: Path, record: Record, stream: _ChunkStream, progress: Callable[[str], None]
) -> None:
    """Read the pieces that the folder has, and require that they are the same as then."""
    if lacking := record.missing_shards(folder):
        raise DataError(f"{lacking[0]} is missing or cut short. Delete {folder}, and begin again.")
    for _ in _batch_chunks(itertools.islice(stream, record.pieces)):
        progress(f"Comparing with what {folder} has: {stream.position()}")
    changed = record.pieces and stream.digest.hexdigest() != record.digest
    if changed or (record.finished and next(stream, None)):
        raise DataError(
            f"{folder} has the tokens of other documents, or these have changed since. It is left as it is. Delete "
            "the folder, or write to another one."
        )


def _tokenise_remaining(
    folder: Path, record: Record, tokenizer: Any, stream: _ChunkStream, progress: Callable[[str], None]
) -> None:
    record.trim(folder)
    unknown = tokenizer.unk_token_id
    for batch in _batch_chunks(stream):
        for part, pieces in itertools.groupby(batch, lambda piece: piece.part):
            tokens = _tokens(tokenizer, list(pieces))
            record.append(folder, part, tokens)
            if unknown not in (None, tokenizer.eos_token_id):
                record.unknown += int((tokens == unknown).sum())
        record.documents += sum(piece.last for piece in batch)
        record.pieces += len(batch)
        record.digest = stream.digest.hexdigest()
        record.write(folder)
        progress(f"Tokenising: {stream.position()}, {sum(record.tokens.values()):,} tokens")
    record.finished = True
    record.write(folder)


def _warn_of_losses(record: Record, reader: read_documents.DocumentReader) -> None:
    if reader.empty:
        warnings.warn(
            f"{reader.empty.total():,} rows have no text in {reader.column!r} and are left out, in "
            f"{_list_first_file_names(list(reader.empty))}.",
            DataWarning,
            stacklevel=3,
        )
    share = record.unknown / sum(record.tokens.values())
    if share > _UNKNOWN:
        warnings.warn(
            f"{share:.0%} of the tokens stand for text that {record.tokenizer} cannot read. A tokenizer for the "
            "documents' language loses less.",
            DataWarning,
            stacklevel=3,
        )


def _list_first_file_names(files: Sequence[Path]) -> str:
    return ", ".join(map(str, files[:3])) + (" and others" if len(files) > 3 else "")

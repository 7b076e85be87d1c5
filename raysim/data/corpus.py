"""Next-token prediction from files of tokens, of any size."""

from __future__ import annotations

import functools
import hashlib
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Literal

import numpy as np

from raysim._clients.datasets.file_array import CorpusArray
from raysim._clients.datasets.lazy_permutation import LazyPermutation
from raysim._clients.hardware import memory_estimate
from raysim._core.files.case_insensitive_suffixes import add_suffix
from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.files.path_fields import PathText, require_matching_files
from raysim._core.interfaces import Data, DataError, Dataset
from raysim._core.losses import CrossEntropy
from raysim._core.plugin import ConfigError, Count
from raysim.data.common.unused_input_warning import LeftOut, held_out, record_input_usage
from raysim.data.tokens import token_folder
from raysim.data.tokens.megatron_index_files import is_index_file, is_megatron_prefix
from raysim.data.tokens.token_files import TokenFile

SUFFIXES = (".bin", ".npy")
DATATROVE = ".ds"
SAMPLED = 512  # pieces of all files together that are read at the start
MOST_HELD = 10  # the end of the corpus gives at most one in so many windows to the test


@dataclass(frozen=True)
class Corpus(Data):
    """Next-token prediction from files of tokens, which stay on disk and may be of any size.

    ``raysim tokenize`` writes such files from documents.
    A file is an .npy file of integers along one axis, a shard with the header of llm.c, or nothing but tokens, as
    nanoGPT's train.bin is. Each is cut into windows of ``length`` tokens that do not overlap: x is a window, y the
    window shifted by one token. Split them among workers with ``IID``, which needs no memory for each window. The start
    reads and checks a sample of each file; all other tokens are checked when they are trained on. On a cluster, every
    machine needs the files at the same path.

    Each evaluation keeps its ``test_tokens`` in memory. ``Perplexity`` needs no more; other metrics need all logits at
    once. ``Evaluation.validation``, ``test`` and ``unseen`` store the order of all windows, and evaluate all that they
    hold out. ``ByGroup``, partitions by label and attacks on data do not work.

    Args:
        path: a file, a folder of .bin and .npy files or of datatrove's .ds files, Megatron's prefix, a pattern such as
            ``fineweb/*.bin``, or a list of these. Files with "val", "valid", "validation", "dev", "eval" or "test" as
            a word in their name, or in that of their subfolder, are not trained on, unless all have one.
        vocabulary: number of different tokens, such as 50257 for GPT-2's; it may be rounded up. None for that of
            a folder that ``raysim tokenize`` wrote.
        length: tokens in a window.
        test: the files to evaluate on, given as ``path`` is. None for those that ``path`` leaves out; without any, the
            end of the corpus is held out, at most a tenth of it.
        test_tokens: tokens that each evaluation uses at most: the first ones of the test files, in whole windows.
        dtype: type of the tokens in files without a header or an index; None for uint16, or for uint32 if the
            vocabulary is larger than 65,536.

    Paper: none. Your own data.
    """

    is_read_in_one_pass: ClassVar[bool] = True
    path: PathText | tuple[PathText, ...]
    vocabulary: Count | None = None
    length: Count = 1024
    test: PathText | tuple[PathText, ...] | None = None
    test_tokens: Count = 262_144
    dtype: Literal["uint8", "uint16", "int16", "uint32", "int32", "int64"] | None = None

    def check(self) -> None:
        """Require files, and a whole window to evaluate on."""
        for name in ("path", "test"):
            if getattr(self, name) in ((), ""):
                raise ConfigError(f"Corpus.{name} is empty. Name a file, a folder or a pattern.")
        if self.test_tokens < self.length:
            raise ConfigError(
                f"Corpus.test_tokens is {self.test_tokens}, less than a window of {self.length} tokens. Raise it."
            )

    def load(self) -> Dataset:
        """Check the files, and read the test windows."""
        for_training, for_tests = self._train_and_test_files()
        blocks = max(2, SAMPLED // (len(for_training) + len(for_tests)))
        vocabulary, recorded = self._read_vocabulary([*for_training, *for_tests])
        train = self._windows(for_training, vocabulary, blocks, least=1 if for_tests else 2)
        n, wanted = len(train), self.test_tokens // self.length
        if for_tests:
            test = self._windows(for_tests, vocabulary, blocks, least=1)
            tested = range(min(wanted, len(test)))
        else:
            test, n = train, n - min(wanted, max(1, n // MOST_HELD))
            tested = range(n, len(train))
        memory_estimate.require_enough_memory(
            "The test set of Corpus", 16.0 * len(tested) * self.length, "Lower Corpus.test_tokens."
        )
        x_test, y_test = (test.read(shift, np.arange(tested.start, tested.stop)) for shift in (0, 1))
        like, order = np.empty((0, self.length), np.int64), LazyPermutation(n)
        x, y = (
            CorpusArray(functools.partial(train.read, shift), like, order, vocabulary - 1, train.digest())
            for shift in (0, 1)
        )
        note = {"tokens": y.size, "test_tokens": y_test.size, "test_files": [path.name for path in for_tests]}
        made = Dataset(x, y, x_test, y_test, CrossEntropy(), vocabulary, notes={"corpus": note | recorded})  # type: ignore[arg-type]
        used = train.bytes_of_first_windows(len(train))
        ends = train.size - used
        evaluated = test.bytes_of_first_windows(len(tested)) if for_tests else 0
        files = [*train.files, *(test.files if for_tests else ())]
        return record_input_usage(
            made,
            "Corpus",
            "bytes",
            used + evaluated,
            LeftOut("in headers", sum(file.offset for file in files)),
            LeftOut("after the last whole window of a file", ends, "Lower Corpus.length."),
            *self._unread_bytes([*for_training, *for_tests], test.size - evaluated if for_tests else 0, used),
        )

    def tokenizer_folder(self) -> Path | None:
        """Return the folder of the tokenizer that ``raysim tokenize`` left beside the files; None if there is none."""
        records = token_folder.finished_records(file.parent for file in _find_token_files(self.path))
        return next((folder / token_folder.TOKENIZER for folder in records), None)

    def _read_vocabulary(self, files: list[Path]) -> tuple[int, dict[str, str]]:
        """Return the vocabulary's size, and a note with the tokenizer's digest if the files' folders record it."""
        records = token_folder.finished_records(file.parent for file in files)
        whole = {expand_user_path(path).absolute() for path in _as_sequence(self.path)}
        for folder in whole & records.keys():
            if lacking := records[folder].missing_shards(folder):
                raise DataError(
                    f"{lacking[0]} is missing or cut short. Copy {folder} again. To read only some shards, give a "
                    "pattern that matches them."
                )
        unrecorded = [file for file in files if file.parent not in records]
        if not unrecorded:
            record = records[files[0].parent]
            return self.vocabulary or record.vocabulary, {"tokenizer": record.tokenizer_digest}
        if self.vocabulary is None:
            raise DataError(
                f"Nothing records the vocabulary of {unrecorded[0]}. Give Corpus.vocabulary the size of its "
                "tokenizer, such as 50257 for GPT-2's."
            )
        return self.vocabulary, {}

    def _unread_bytes(self, read: list[Path], untested: int, trained: int) -> list[LeftOut]:
        """Return the bytes of files that are not read, and the ``untested`` ones of test files."""
        paths = [*_as_sequence(self.path), *_as_sequence(self.test or ())]
        unread = {
            file.resolve(): file
            for path in paths
            for place in _expand_path_pattern(path)
            for file in _files_in_and_one_below(place)
        }
        for file in read:
            unread.pop(file.resolve(), None)
        held = untested + _size(
            unread.pop(file.resolve()) for file in _find_token_files(self.path) if file.resolve() in unread
        )
        missed = [file for file in unread.values() if _is_like_shard(file)]
        # Names alone hold files out, and dev_tools.bin may be meant for training.
        rename = 'To train on them, take "val", "dev", "test" and the like out of their names; else set Corpus.test.'
        name = f"List files such as {missed[0]} in Corpus.path, unpacked." if missed else ""
        return [
            LeftOut(
                "held out but not evaluated", held, rename if self.test is None and 2 * held > trained else ""
            ),
            LeftOut("in subfolders or with other endings", _size(missed), name),
            LeftOut("in indices and other files", _size(unread.values()) - _size(missed)),
        ]

    def _train_and_test_files(self) -> tuple[list[Path], list[Path]]:
        """Return the files to train on, and those to evaluate on."""
        files = _find_token_files(self.path)
        held = held_out(files)
        left_out = set().union(*held)
        test = held[0] or held[1] if self.test is None else _find_token_files(self.test)
        tested = {file.resolve() for file in test}
        train = [file for file in files if file not in left_out and file.resolve() not in tested]
        if not train:
            raise DataError(
                f"Corpus.test has all files that Corpus.path would train on, such as {test[0]}. Name other files, or "
                "leave test out to hold out the end of the corpus."
            )
        return train, test

    def _windows(self, paths: list[Path], vocabulary: int, blocks: int, least: int) -> _TokenWindows:
        files = [TokenFile.at(path, vocabulary, self.dtype, blocks) for path in paths]
        first_F = np.cumsum([0, *((file.count - 1) // self.length for file in files)])
        if first_F[-1] < least:
            longest = max(files, key=lambda file: file.count)
            needed = "a window" if least == 1 else "two windows"
            raise DataError(
                f"{longest.path} has {longest.count:,} tokens, too few for {needed} of {self.length} tokens and one "
                "more. Choose a smaller Corpus.length."
            )
        return _TokenWindows(files, first_F, self.length)


@dataclass(frozen=True)
class _TokenWindows:
    """The windows of some files, numbered through all of them.

    Args:
        files: the files.
        first_F: number of each file's first window and, at the end, the number of windows.
        length: tokens in a window.
    """

    files: Sequence[TokenFile]
    first_F: np.ndarray
    length: int

    def __len__(self) -> int:
        return int(self.first_F[-1])

    @property
    def size(self) -> int:
        """Bytes of all tokens in the files."""
        return sum(file.count * file.dtype.itemsize for file in self.files)

    def bytes_of_first_windows(self, windows: int) -> int:
        """Return the bytes of the tokens in the first windows, targets included."""
        each = zip(self.files, np.diff(self.first_F.clip(max=windows)).tolist(), strict=True)
        return sum((number * self.length + 1) * file.dtype.itemsize for file, number in each if number)

    def read(self, shift: int, at_n: np.ndarray) -> np.ndarray:
        """Return windows, [n, length] int64: inputs with a shift of 0, targets with one of 1."""
        rows = np.empty((len(at_n), self.length), np.int64)
        file_n = self.first_F.searchsorted(at_n, side="right") - 1
        start_n = (at_n - self.first_F[file_n]) * self.length + shift
        for number in set(file_n.tolist()):
            here_n = file_n == number
            rows[here_n] = self.files[number].read(start_n[here_n], self.length)
        return rows

    def digest(self) -> bytes:
        """Return a digest of the sizes and samples of all files."""
        return hashlib.sha256(b"".join(file.digest for file in self.files)).digest()


def _find_token_files(given: str | Sequence[str]) -> list[Path]:
    """Return the files at some paths, in their order; those of a folder or a pattern are sorted by name."""
    files: dict[Path, Path] = {}
    for path in _as_sequence(given):
        if "://" in path:
            raise DataError(
                f"Corpus reads local files, but {path} is a URL. Download or mount the files first."
            )
        found = _expand_path_pattern(path)
        shards = [file for place in found for file in _shards_at_path(place)]
        if len(shards) > 1:  # a pattern may also match indices and notes
            shards = _filter_shard_files(shards) or shards
        if not shards:
            raise DataError(
                f"{found[0].absolute()} has no .bin or .npy files, nor .ds files. Name the folder that holds them, or "
                "a pattern such as shards/**/*.bin."
            )
        for file in shards:
            if files.setdefault(file.resolve(), file) is not file:
                raise DataError(f"Corpus has the file {file.absolute()} twice. Name each file once.")
    return [file.absolute() for file in files.values()]


def _shards_at_path(place: Path) -> list[Path]:
    """Return the shards in a folder, or the file itself."""
    if not place.is_dir():
        return [place]
    return _filter_shard_files(sorted(file for file in place.iterdir() if not file.name.startswith(".")))


def _filter_shard_files(files: list[Path]) -> list[Path]:
    usual = [file for file in files if file.suffix.lower() in SUFFIXES and not is_index_file(file)]
    return usual or [file for file in files if file.suffix.lower() == DATATROVE]


def _as_sequence(given: str | Sequence[str]) -> Sequence[str]:
    return (given,) if isinstance(given, str) else given


def _expand_path_pattern(path: str) -> list[Path]:
    """Return the files and folders that a path names."""
    place = expand_user_path(path)
    # Megatron keeps its cache in a folder with the name of the prefix.
    if is_megatron_prefix(place) and not (place.exists() and _shards_at_path(place)):
        return [add_suffix(place, ".bin")]
    return require_matching_files(
        path, "Name files of tokens, their folder, or a pattern such as shards/*.bin."
    )


def _files_in_and_one_below(place: Path) -> list[Path]:
    """Return the files in a folder and one level below it, or the file itself."""
    return sorted(filter(os.path.isfile, [place, *place.glob("[!.]*"), *place.glob("[!.]*/[!.]*")]))


def _is_like_shard(file: Path) -> bool:
    if file.with_suffix("").is_file():  # it is the packed copy or the checksum of that file
        return False
    return any(suffix.lower() in (*SUFFIXES, DATATROVE) for suffix in file.suffixes) and not is_index_file(
        file
    )


def _size(files: Iterable[Path]) -> int:
    return sum(file.stat().st_size for file in files)

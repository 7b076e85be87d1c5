"""Data sets of TensorFlow Federated."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from raysim._core.files.case_insensitive_suffixes import case_insensitive_glob
from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.files.path_fields import PathText
from raysim._core.interfaces import Data, DataError, Dataset
from raysim._core.plugin import ConfigError, Count
from raysim.data.common.examples_to_dataset import NO_LABELS, ClientExamples, join_clients, make_dataset
from raysim.data.common.optional_packages import import_optional
from raysim.data.common.unused_input_warning import LeftOut, record_input_usage
from raysim.data.pixels.standardise_images import levels
from raysim.data.tokenizers import AnyTokenizer, Characters, Tokenizer, Words
from raysim.data.tokens.texts_to_token_rows import text_dataset

_EXAMPLES = "examples"  # the HDF5 group with a subgroup per client
_TEXTS: dict[str, tuple[Tokenizer, int]] = {"snippets": (Characters(), 80), "tokens": (Words(), 20)}
"""Columns of texts (Shakespeare, Stack Overflow) with default tokenizers and lengths."""


@dataclass(frozen=True)
class TFF(Data):
    """A data set of TensorFlow Federated from its HDF5 files, with its clients.

    Images with labels (EMNIST, CIFAR-100) become [n, channels, height, width]. For texts (Shakespeare, Stack Overflow)
    the task is to predict the next token: a client's texts are joined and cut into windows. Clients that occur only in
    the test set never train.

    Args:
        folder: a folder with one file ``..._train.h5`` and its ``..._test.h5``; or the path of the training file.
        clients: number of clients to read, in alphabetical order, with their test examples; if the test set has other
            clients, the same number of those. Stack Overflow has 342,477, more than fit into memory.
        x: column of the inputs; null for ``pixels``, ``image``, ``snippets`` or ``tokens``.
        y: column of the labels of images.
        tokenizer: tokenizer for texts; null for characters (Shakespeare) or the 10,000 most frequent words (Stack
            Overflow).
        length: tokens in a window; null for 80 characters and 20 words.
        classes: number of classes, if the test set may have classes that the training set lacks.
        normalize: standardise pixels by the training set's mean and standard deviation; else white is 1 and black 0.

    Paper: Reddi et al., Adaptive Federated Optimization, 2021, https://arxiv.org/abs/2003.00295 (which trains on them)
    """

    folder: PathText
    clients: Count | None = None
    x: str | None = None
    y: str = "label"
    tokenizer: AnyTokenizer = None
    length: Count | None = None
    classes: Count | None = None
    normalize: bool = True

    def load(self) -> Dataset:
        """Load the clients' examples, in alphabetical order of the clients."""
        files = _find_train_and_test_files(expand_user_path(self.folder).absolute())
        with _open_client_groups(files[0]) as train, _open_client_groups(files[1]) as test:
            column = self.x or _input_column_name(files[0], train)
            if column not in _TEXTS and (self.tokenizer or self.length):
                raise ConfigError(
                    f"TFF.tokenizer and length apply to texts, not to {column}. Leave them out."
                )
            names, tested = sorted(train)[: self.clients], sorted(test)
            if self.clients is not None:
                known = set(names)
                tested = [name for name in tested if name in known] or tested[: self.clients]
            parts = [
                join_clients([self._client(file, group, name, column) for name in chosen])
                for file, group, chosen in ((files[0], train, names), (files[1], test, tested))
            ]
            present = len(train) + len(test)
        source = str(files[0])
        if column in _TEXTS:
            tokenizer, length = _TEXTS[column]
            made = text_dataset(
                source, parts[0], parts[1], self.tokenizer or tokenizer, self.length or length
            )
        else:
            made = make_dataset(source, parts[0], parts[1], classes=self.classes, normalize=self.normalize)
        used = len(names) + len(tested)
        return record_input_usage(
            made, source, "clients", used, LeftOut("beyond TFF.clients", present - used)
        )

    def _client(self, file: Path, groups: Any, name: str, column: str) -> ClientExamples:
        x = _read_client_column(file, groups, name, column)
        y = NO_LABELS if column in _TEXTS else _read_client_column(file, groups, name, self.y)
        if not len(x):
            raise DataError(f"{file}: the client {name} has no examples. Leave such clients out.")
        if column not in _TEXTS and len(x) != len(y):
            raise DataError(f"{file}: the client {name} has {len(x)} {column} but {len(y)} {self.y}.")
        if column == "pixels":
            pixels = levels(x)
            if pixels is None:
                raise DataError(
                    f"{file}: pixels of the client {name} are not multiples of 1/255 from 0 to 1."
                )
            x = pixels
        return ClientExamples(name, str(file), x, y)


def _find_train_and_test_files(place: Path) -> tuple[Path, Path]:
    # Archives from macOS have a hidden twin of each file.
    trains = (
        [place]
        if place.is_file()
        else sorted(f for f in place.glob("*_train" + case_insensitive_glob(".h5")) if f.name[0] != ".")
    )
    if len(trains) != 1:
        candidates = (
            f"{', '.join(file.name for file in trains)}; set TFF.folder to one of them" if trains else "none"
        )
        raise DataError(
            f"{place} should hold one file that ends in _train.h5, got {candidates}. TensorFlow Federated's archives "
            "(fed_emnist.tar.bz2 and others) contain it and the test file."
        )
    test = trains[0].with_name(trains[0].name.replace("_train", "_test"))
    if not test.is_file():  # as for my_training_train.h5
        test = trains[0].with_name("_test".join(trains[0].name.rsplit("_train", 1)))
    if test == trains[0] or not test.is_file():
        raise DataError(
            f"No test file next to {trains[0]}: its name must end in _train.h5, and that of the test file in _test.h5."
        )
    return trains[0], test


@contextlib.contextmanager
def _open_client_groups(file: Path) -> Iterator[Any]:
    h5py = import_optional("h5py", "hdf5")
    try:
        opened = h5py.File(file, "r")
    except OSError as error:
        raise DataError(f"{file} is not a complete HDF5 file ({error}). Copy or unpack it again.") from error
    with opened:
        if not len(opened.get(_EXAMPLES, ())):
            raise DataError(
                f"{file} has no clients: TensorFlow Federated stores them in the group {_EXAMPLES!r}."
            )
        yield opened[_EXAMPLES]


def _input_column_name(file: Path, groups: Any) -> str:
    """Return the column of the inputs of a known data set."""
    has = list(groups[next(iter(groups))])
    known = [column for column in ("pixels", "image", *_TEXTS) if column in has]
    if len(known) != 1:
        raise DataError(
            f"{file} has the columns {', '.join(has)}. Set TFF.x to that of the inputs and TFF.y to that of the labels."
        )
    return known[0]


def _read_client_column(file: Path, groups: Any, name: str, column: str) -> np.ndarray:
    """Read a column of one client; texts as objects, labels [n, 1] as [n]."""
    group = groups[name]
    if column not in group:
        raise DataError(f"{file}: the client {name} has no {column}, only {', '.join(group)}.")
    try:
        words = group[column].dtype.kind in "OS"
        # HDF5 marks strings that were written as bytes as ASCII, whatever they hold.
        values = group[column].asstr("utf-8")[()] if words else group[column][()]
    except UnicodeDecodeError as error:
        raise DataError(
            f"{file}: {column} of the client {name} is not UTF-8 text ({error}). Write it in UTF-8, in strings that "
            "are long enough for all its bytes."
        ) from error
    except (OSError, ValueError) as error:
        raise DataError(f"{file}: {column} of the client {name} cannot be read ({error}).") from error
    return values[:, 0] if values.ndim == 2 and values.shape[1] == 1 else values

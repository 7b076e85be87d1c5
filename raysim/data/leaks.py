"""Warns if an experiment's test examples are among its training examples, whatever their source."""

from __future__ import annotations

import numpy as np

from raysim._clients.datasets.file_array import CorpusArray, LazyArray
from raysim._core.common.placeholder_data import why_unread
from raysim._core.interfaces import Data, Dataset
from raysim._core.traits import trait
from raysim.data.common.duplicate_rows import warn_of_leaked
from raysim.data.common.shared_cache import is_large, make_once, name_by_content
from raysim.data.loaders import Loaders
from raysim.data.pytorch.example_keys import keys_of


def warn_of_leaks(data: Data, read: Dataset) -> None:
    """Compare the two sets, unless they are generated, standard, meant to be equal, or only read when needed."""
    name = type(data).__name__
    if isinstance(data, Loaders):
        known: dict[int, np.ndarray] = {}
        test_m = np.concatenate([keys_of(data.test, known), keys_of(data.client_tests, known)])
        warn_of_leaked(name, [keys_of(data.train, known)], [test_m])
        return
    is_known = data.numbers() or trait(data, "has_standard_labels") or trait(data, "tests_training_data")
    is_lazy = any(isinstance(x, (LazyArray, CorpusArray)) for x in (read.x_train, read.x_test))
    if not (is_known or is_lazy or why_unread(read) or read.optimum is not None):
        train = [read.x_train, read.y_train]
        key = name_by_content("leaks", data) if is_large(train) else None
        make_once(key, lambda: warn_of_leaked(name, train, [read.x_test, read.y_test]))

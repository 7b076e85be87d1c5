"""Finds test examples among an experiment's training examples, and copies among these, whatever their source."""

from __future__ import annotations

import numpy as np

from raysim._clients.datasets.file_array import CorpusArray, LazyArray
from raysim._core import streams
from raysim._core.common.placeholder_data import placeholder_reason
from raysim._core.files.job_input_cache import compute_once_per_job
from raysim._core.interfaces import Data, Dataset
from raysim._core.traits import get_component_trait
from raysim.data.common.copied_examples import find_originals, find_originals_on_demand
from raysim.data.common.duplicate_rows import warn_of_test_leakage
from raysim.data.common.job_data_cache import content_cache_key, is_worth_sharing
from raysim.data.loaders import Loaders
from raysim.data.pytorch.example_identities import example_identity_keys

# This many examples hold a few pairs of copies if their clients have up to half a million examples, each twice.
_SAMPLE, _SAMPLE_CLIENTS = 2048, 16


def warn_of_leaks(data: Data, read: Dataset) -> None:
    """Warn if test examples are also in the training set."""
    name = type(data).__name__
    if isinstance(data, Loaders):
        known: dict[int, np.ndarray] = {}
        test_m = np.concatenate(
            [example_identity_keys(data.test, known), example_identity_keys(data.client_tests, known)]
        )
        warn_of_test_leakage(name, [example_identity_keys(data.train, known)], [test_m])
        return
    if _is_worth_comparing(data, read):
        train = [read.x_train, read.y_train]
        key = content_cache_key("leaks", data) if is_worth_sharing(train) else None
        compute_once_per_job(key, lambda: warn_of_test_leakage(name, train, [read.x_test, read.y_test]))


def find_training_originals(data: Data, read: Dataset, is_private: bool) -> np.ndarray | None:
    """Return ``find_originals`` of the training examples; None if they are not compared."""
    if isinstance(read.x_train, LazyArray):
        rows = lambda at_m: (read.x_train[at_m], read.y_train[at_m])
        client_n = np.zeros(len(read.x_train), np.int64) if read.groups is None else read.groups
        return find_originals_on_demand(rows, len(client_n), rows(_draw_sample(client_n)), is_private)
    return (
        find_originals([read.x_train], read.y_train, is_private) if _is_worth_comparing(data, read) else None
    )


def _draw_sample(client_n: np.ndarray) -> np.ndarray:
    """Return the positions of random examples of a few clients, since copies tend to have one owner."""
    row_m = np.flatnonzero(np.isin(client_n, client_n[:: -(-len(client_n) // _SAMPLE_CLIENTS)]))
    return np.sort(row_m[streams.permutation(streams.key(0, "copies"), len(row_m)).numpy()[:_SAMPLE]])


def _is_worth_comparing(data: Data, read: Dataset) -> bool:
    """Examples that are generated, standard, meant to be equal, or only read when needed are not."""
    is_known = (
        data.numbers()
        or get_component_trait(data, "has_standard_labels")
        or get_component_trait(data, "tests_training_data")
    )
    is_lazy = any(isinstance(x, (LazyArray, CorpusArray)) for x in (read.x_train, read.x_test))
    return not (is_known or is_lazy or placeholder_reason(read) or read.optimum is not None)

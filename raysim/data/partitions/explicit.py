"""A partition given by the user."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import numpy as np
import torch

from raysim._core.interfaces import Dataset, Partition
from raysim._core.plugin import ConfigError, Opaque
from raysim._core.values_by_client_name import NamedEntries, client_names_of, series_to_mapping


@dataclass(frozen=True, eq=False)
class Explicit(Partition):
    """Your own index vectors, one per client. Examples may be left out; no client may be empty.

    Args:
        indices: positions in the training set, a list of integer arrays (numpy, torch, lists or sets), or a mapping
            from clients to these. Clients 0, 1, ... are sorted. Other keys keep the mapping's order, and are the
            clients' names.
        overlap: allow an example to occur more than once. Otherwise that is taken for a mistake. Each client stores
            its own copy, and an example that is held out is so for all its clients.

    Paper: none. Your own partition.
    """

    indices: Annotated[Any, Opaque]
    overlap: bool = False

    def check(self) -> None:
        """Convert and check the index vectors."""
        given, keys = _client_entries_and_names(series_to_mapping(self.indices))
        vectors = tuple(
            _sorted_index_vector(key, value)
            for key, value in zip(keys or range(len(given)), given, strict=True)
        )
        object.__setattr__(self, "indices", NamedEntries.of(vectors, keys) if keys else vectors)
        if not self.indices:
            raise ConfigError("Explicit.indices is empty. It needs one index vector per client.")
        everything = np.concatenate(self.indices)
        seen, count = np.unique(everything, return_counts=True)
        if seen[0] < 0:
            raise ConfigError(f"Explicit.indices must not be negative, got {seen[0]}.")
        if count.max() > 1 and not self.overlap:
            twice = seen[count > 1]
            raise ConfigError(
                f"Explicit.indices must not repeat examples, but {len(twice)} occur more than once, the first is "
                f"{twice[0]}. If clients should overlap, set overlap=True."
            )

    def conflicts_in(self, experiment: Any) -> Iterator[str]:
        """Refuse a public share, which would shift the positions."""
        if getattr(experiment, "public", None) and experiment.public.share:
            yield (
                "Explicit.indices are positions in the whole training set, but Public.share takes examples out of it. "
                "Give the public examples as Public.x."
            )

    def split(self, data: Dataset, seed: int) -> list[np.ndarray]:
        """Return the index vectors."""
        last = max(int(vector[-1]) for vector in self.indices)
        if last >= len(data.y_train):
            raise ConfigError(
                f"Explicit.indices names example {last}, but the data set has {len(data.y_train)} training "
                f"examples, 0 to {len(data.y_train) - 1}."
            )
        return [vector.copy() for vector in self.indices]


def _client_entries_and_names(indices: Any) -> tuple[list[Any], Sequence[Any]]:
    """Return each client's entry, and the clients' names if they have any."""
    if isinstance(indices, Mapping):
        if set(indices) == set(range(len(indices))):
            return [indices[client] for client in range(len(indices))], ()
        return list(indices.values()), list(indices)
    if isinstance(indices, (str, bytes)) or not hasattr(indices, "__iter__"):
        raise ConfigError(f"Explicit.indices must be a list of index vectors, got {type(indices).__name__}.")
    return list(indices), client_names_of(indices)


def _sorted_index_vector(client: Any, value: Any) -> np.ndarray:
    """Return one client's positions, sorted, int64."""
    value = list(value) if isinstance(value, (set, frozenset)) else value
    vector = value.detach().cpu().numpy() if isinstance(value, torch.Tensor) else np.asarray(value)
    if vector.ndim != 1 or not vector.size or vector.dtype.kind not in "iu":
        raise ConfigError(
            f"Explicit.indices[{client!r}] must be a vector of at least one integer, got {vector.dtype} of "
            f"shape {vector.shape}. {_bad_indices_advice(vector)}"
        )
    return np.sort(vector.astype(np.int64))


def _bad_indices_advice(vector: np.ndarray) -> str:
    if vector.ndim == 0:
        return (
            "To give the owner of each example, use data.Arrays(..., groups=...) and the partition ByGroup."
        )
    if not vector.size:
        return "Leave clients without examples out."
    return "Convert a mask with np.flatnonzero(mask)."

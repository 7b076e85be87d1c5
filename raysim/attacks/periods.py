"""Applies an experiment's attacks to its data, for each period of rounds in which the same attacks are active."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from raysim._clients.client_blocks import Shards
from raysim._clients.hardware import global_random_generators
from raysim._core.common.placeholder_data import require_real_arrays
from raysim._core.interfaces import Dataset
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.transform_base_classes import (
    Transform,
    activation_change_rounds,
    can_poison_data,
)

TRAINING = ("x_train", "y_train", "augment")


def poison_by_period(
    dataset: Dataset, shards: Shards, uplink: Sequence[Transform], seed: int
) -> dict[int, Dataset]:
    """Return each period's poisoned data, keyed by its first round (from 0). All have every attack's test sets."""
    attacks = {i: transform for i, transform in enumerate(uplink) if can_poison_data(transform)}
    periods = dict.fromkeys([0, *activation_change_rounds(attacks.values())], dataset)
    for i, attack in attacks.items():
        require_real_arrays(dataset, type(attack).__name__)
        may_write = len(periods) > 1 and global_random_generators.contains_user_code(attack)
        versions = {}  # so that periods with the same attacks share their arrays
        for before in {id(data): data for data in periods.values()}.values():
            with global_random_generators.seed_generators_inside(seed, "poison", i):
                after = attack.poison(_copy_training_set(before) if may_write else before, shards, seed)
            versions[id(before), True] = after
            versions[id(before), False] = replace(after, **{name: getattr(before, name) for name in TRAINING})
        active = get_component_trait(attack, "active_rounds")
        periods = {first: versions[id(data), first in active] for first, data in periods.items()}
    return periods


def merge_periods(periods: dict[int, Dataset]) -> Dataset:
    """Return the data of the first period, with the differences of the others in ``Dataset.from_round``."""
    base = periods[0]
    if len(periods) == 1:
        return base
    from_round = {}
    for first, data in periods.items():
        changed = [name for name in (*TRAINING, "items") if getattr(data, name) is not getattr(base, name)]
        from_round[first] = {name: getattr(data, name) for name in changed}
    return replace(base, from_round=from_round)


def _copy_training_set(dataset: Dataset) -> Dataset:
    fields = {name: getattr(dataset, name) for name in TRAINING}
    return replace(dataset, **{name: a.copy() for name, a in fields.items() if isinstance(a, np.ndarray)})

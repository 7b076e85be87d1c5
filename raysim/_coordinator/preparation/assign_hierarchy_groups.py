"""The group of each client, for rules whose clients report to the server of a group."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

import numpy as np

from raysim._clients.client_blocks import Shards
from raysim._core.files.read_on_driver import runs_on_driver
from raysim._core.files.tables.name_matching import normalise_spaces_and_accents
from raysim._core.interfaces import Data, Dataset
from raysim._core.plugin import ConfigError, DataError, shown
from raysim._exchange.channel.requests_and_replies import ROWS_LIMIT
from raysim._exchange.evaluation.choose_held_out_examples import training_client_mask
from raysim._exchange.evaluation.client_names import build_client_roster, client_names_from_owners
from raysim.rules.leader import groups_of

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation


def assign_client_groups(sim: Simulation, dataset: Dataset, shards: Shards, P: int) -> np.ndarray | None:
    """Return the group of each client that trains, numbered from 0 without gaps, [N]; None if the rule has none.

    Args:
        sim: the experiment.
        dataset: its data, sorted by client.
        shards: the clients' examples.
        P: numbers in a model.

    Raises:
        ConfigError: the groups do not fit the clients, or their models would take too much memory.
    """
    asked, field = sim.rule.two_level_groups, f"{type(sim.rule).__name__}.groups"
    if asked is None:
        return None
    trains_N = training_client_mask(sim.evaluation, shards, sim.seed)
    if isinstance(asked, int):
        given_N = groups_of(shards.number, asked)
    elif isinstance(asked, str):
        given_N = _groups_from_data_column(sim, dataset, shards, field, asked)
    elif isinstance(asked, Mapping):
        given_N = np.array(build_client_roster(dataset, shards, trains_N).in_order(asked, field))
    else:
        if len(asked) != len(trains_N):
            raise ConfigError(
                f"{field} lists the groups of {len(asked)} clients, but the partition has {len(trains_N)}. Give one "
                "group for each client."
            )
        given_N = np.array(asked)[trains_N]
    names_G, group_N = np.unique(given_N, return_inverse=True)
    if (need := 4 * P * len(names_G)) > ROWS_LIMIT:
        raise ConfigError(
            f"The models of {len(names_G):,} groups need {need / 1e9:.1f} GB in one place, above the limit of "
            f"{ROWS_LIMIT / 1e9:.1f} GB. Use fewer groups in {field}, or a smaller model."
        )
    return group_N.astype(np.int64)


def _groups_from_data_column(
    sim: Simulation, dataset: Dataset, shards: Shards, field: str, column: str
) -> np.ndarray:
    try:
        of_owner = {
            normalise_spaces_and_accents(name): value
            for name, value in _column_values_by_client(sim.data, column).items()
        }
    except (ConfigError, DataError) as error:
        raise type(error)(f"{field} is the column {shown(column)}: {error}") from None
    names_N = client_names_from_owners(dataset, shards)
    if names_N is None:
        raise ConfigError(
            f"{field} is the column {shown(column)}, but the partition {type(sim.partition).__name__} gives clients "
            "the examples of several owners. Use the partition ByGroup, or a number of groups."
        )
    return np.array([of_owner[normalise_spaces_and_accents(name)] for name in names_N], object)


@runs_on_driver
def _column_values_by_client(data: Data, column: str) -> Mapping[str, str]:
    return data.by_owner(column)

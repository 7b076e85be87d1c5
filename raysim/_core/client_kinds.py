"""Clients with different networks: the flat parameters of each kind are a subset of the server's."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

import numpy as np
from torch import Tensor, nn

from raysim._core import streams
from raysim._core.interfaces import Dataset, Model
from raysim._core.plugin import ConfigError
from raysim._core.traits import get_component_trait
from raysim._core.values_by_client_name import series_to_mapping

Assign = Literal["random", "speed"] | tuple[int, ...] | dict[str | int, int]
"""Who gets which network: by chance, the costliest to the fastest devices, or the number of each client's kind,
in a list or by the clients' names."""
InOrder = Callable[[Mapping[Any, int], str], list[int]]


@dataclass(frozen=True, eq=False)
class Kind:
    """The network of some clients.

    Args:
        name: for metrics and messages.
        module: the network. Its initial row is taken from the server's.
        columns_K: for each number in its row, the column of the server's row, int64 [K].
    """

    name: str
    module: nn.Module
    columns_K: Tensor


@dataclass(frozen=True, eq=False)
class Width(Kind):
    """A kind of client under ``Widths``.

    Args:
        rate: its share of the hidden units.
        hidden: its layers that keep only this share of their outputs.
        regrouped: its layers that normalise over other channels than in the server's network.
    """

    rate: float = 1.0
    hidden: tuple[str, ...] = ()
    regrouped: tuple[str, ...] = ()


class ModelWithKinds(Model):
    """A model whose clients have different networks. ``build`` returns the server's, which contains them all.

    Subclasses have two fields: ``shares``, the share of the clients for each kind or None for equal ones, and
    ``assign``.

    Write a rule as for one network. ``server.x_P`` holds the weights of all kinds, and a client function sees one kind
    at a time. Of a value [..., P], a client downloads and receives only the entries of its network. ``Clients.mean``
    and ``sum`` of results [C, ..., ``cohort.P``] take each weight over the sampled clients that have it, and give 0 if
    none has. Use ``Clients.participation`` in place of ``number / total``. Any other message must have the same shape
    for all kinds. Compressors treat each kind's weights as a whole model. ``Devices.step_seconds`` and
    ``example_seconds`` apply to the costliest network, and the others take ``Kinds.cost_G`` times as long.
    """

    shares: tuple[float, ...] | None
    assign: Assign

    def __post_init__(self) -> None:
        """Keep the names in the index of a Series, then check as usual."""
        object.__setattr__(self, "assign", series_to_mapping(self.assign))
        super().__post_init__()

    @abstractmethod
    def kinds(self, dataset: Dataset, module: nn.Module) -> Sequence[Kind]:
        """Return the clients' networks, given the server's."""

    def conflicts_in(self, experiment: Any) -> Iterator[str]:
        """Yield what needs all clients to have the same network."""
        for reason in (*_rule_conflicts(experiment.rule), *_experiment_conflicts(experiment)):
            yield (
                f"With {type(self).__name__} clients have different networks, but {reason}. Change that, or give all "
                "clients one network."
            )


def _rule_conflicts(rule: Any) -> Iterator[str]:
    name = type(rule).__name__
    if not rule.waits:
        yield f"{name} is asynchronous, and plans all tasks with messages of one length"
    if rule.everyone and rule.own_models:
        yield f"{name} keeps copies of one model close to each other"
    if rule.gathers and not rule.personal:
        yield f"{name} compares the messages of single clients"
    if rule.compresses or rule.own_downlink:
        yield f"{name} encodes the messages of one model itself"
    if get_component_trait(rule, "keeps_head"):
        yield f"{name} leaves the head of one network with the clients"
    if rule.two_level_groups is not None:
        yield f"{name} averages whole models in each group"


def _experiment_conflicts(experiment: Any) -> Iterator[str]:
    if experiment.keep:
        yield "Simulation.keep names the layers of one network"
    if experiment.devices and experiment.devices.collectives:
        yield "Devices.collectives adds rows of one length"
    if experiment.execution.form == "fastest":
        yield "Execution.backend 'fastest' times one network"
    for transform in experiment.uplink:
        if transform.covers:
            yield f"{type(transform).__name__} assumes that every weight is a mean over the whole cohort"
    for probe in experiment.probes:
        if type(probe).__module__.startswith("raysim.probes."):
            yield f"the probe {type(probe).__name__} measures distances between clients"


def assign_kinds(
    model: ModelWithKinds, cost_G: np.ndarray, speed_N: np.ndarray, seed: int, in_order: InOrder
) -> np.ndarray:
    """Return the kind of each client, int64 [N].

    Args:
        model: says how.
        cost_G: computation of each kind's network.
        speed_N: speed of each client's device.
        seed: the experiment's seed.
        in_order: returns each client's value in a mapping by name; it gets the field's name too.
    """
    name = type(model).__name__
    kinds = len(cost_G)
    clients = len(speed_N)
    if not isinstance(model.assign, str):
        given = in_order(model.assign, f"{name}.assign") if isinstance(model.assign, dict) else model.assign
        kind_N = np.array(given, np.int64)
        if len(kind_N) != clients or kind_N.min() < 0 or kind_N.max() >= kinds:
            raise ConfigError(
                f"{name}.assign needs a kind from 0 to {kinds - 1} for each of {clients} clients."
            )
        return kind_N
    chance_N = streams.uniform(streams.key(seed, "kinds"), clients).numpy()
    if model.assign == "random":
        return _assign_kinds_by_share(model, np.argsort(chance_N, kind="stable"), np.arange(kinds))
    by_cost_G = np.argsort(cost_G, kind="stable")
    speeds, tier_N = np.unique(speed_N, return_inverse=True)
    if len(speeds) == 1 and kinds > 1:
        raise ConfigError(
            f"{name}.assign is 'speed', but all devices are equally fast. Set Devices.speed, for example to Tiers."
        )
    if model.shares is None and len(speeds) == kinds:
        return by_cost_G[tier_N]
    return _assign_kinds_by_share(model, np.lexsort((chance_N, speed_N)), by_cost_G)


def _assign_kinds_by_share(model: ModelWithKinds, order_N: np.ndarray, order_G: np.ndarray) -> np.ndarray:
    """Return each client's kind. The kinds of ``order_G`` take their shares of ``order_N`` in turn."""
    share_G = np.ones(len(order_G)) if model.shares is None else np.array(model.shares)[order_G]
    end_G = np.rint(np.cumsum(share_G) / share_G.sum() * len(order_N)).astype(np.int64)
    kind_N = np.empty(len(order_N), np.int64)
    kind_N[order_N] = np.repeat(order_G, np.diff(end_G, prepend=0))
    return kind_N

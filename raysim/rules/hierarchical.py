"""Hierarchical averaging: servers of groups average in every round, and one above them less often."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import ClassVar, Literal

import numpy as np
import torch
from torch import Tensor

from raysim.parts import (
    ClientGroups,
    Clients,
    Cohort,
    Compressor,
    ConfigError,
    Count,
    CountOrZero,
    Experiment,
    Local,
    Optimizer,
    Positive,
    Rule,
    SecondsOrZero,
    Server,
    Table,
    TrainingWarning,
    auto,
)
from raysim.rules.averaging import Weighting, local_update
from raysim.rules.engine_internals import (
    GroupServerLink,
    contraction,
    mmap_tensor_pool,
    series_to_mapping,
    weighted_sum,
)


@dataclass(frozen=True)
class Hierarchical(Rule):
    """Hierarchical FedAvg: clients report to the server of their group, and these servers to one at the top.

    In each round:  y_i = local training from x_g, the model of i's group;  x_g ← x_g + Σ_{i in g} w_i (y_i - x_g).
    After every ``period`` rounds:  Δ = Σ_g W_g (x_g - x);  x ← x + Δ, or a step of the server optimiser;  all x_g ← x.

    W_g is the group's share of the examples, or of the clients, that took part in these rounds. A group without any
    sends nothing. With ``period=1`` this is ``Averaging``. The evaluated model is x, so rounds after the last whole
    period do not show in it. If the last round of a period is skipped, the top updates after the next that is not.
    Periods that end before any client has reported have no update.

    ``Simulation.uplink``, ``downlink`` and ``devices`` are for the clients' links, and ``bits_up`` and ``bits_down``
    count these. The fields below are for the links to the top, which ``top_bits_up`` and ``top_bits_down`` count. With
    compressors at both levels and uniform weights this is Hier-Local-QSGD.

    ``Simulation.cohort`` samples from all clients, whatever their group. ``Devices.server_up`` and ``server_down`` are
    the link of each group's server. All groups receive the top's new model; the initial one costs them no bits. A group
    waits for the others only when a period ends, unless cohorts depend on time or on earlier rounds: with ``waiting``,
    devices that fail or leave, or another selection than ``Uniform``, all groups begin each round together.

    A column for ``groups`` needs a data set whose ``clients`` define the clients. In a ``Table`` it is also a feature,
    unless ``features`` leaves it out. Differential privacy works only if the clients add the noise.

    Paper: Liu, Zhang, Song, Letaief, Client-Edge-Cloud Hierarchical Federated Learning, 2020,
    https://arxiv.org/abs/1905.06641; and Hierarchical Federated Learning with Quantization: Convergence Analysis and
    System Design, 2023, https://arxiv.org/abs/2103.14272.

    Args:
        groups: their number, for groups of consecutive clients that are equal in size to within one; or the column of
            a ``Table`` or ``HuggingFace`` data set that names each client's group; or a list with the number or name of
            each client's group; or a mapping from the clients' names to these.
        period: rounds between updates at the top.
        server: optimiser of the top on the pseudo-gradient -Δ; None adds Δ.
        weighting: weights proportional to the number of "examples", or "uniform".
        uplink: compressor of each group's x_g - x; None sends 32 bits a number.
        downlink: compressor of the top's messages, which acts as ``Simulation.downlink`` does.
        up: bits per second from each group's server to the top; None if messages take only the latency.
        down: bits per second from the top to each group's server; None if messages take only the latency.
        latency: seconds that each of these messages takes in addition.
        evaluated: the model between the top's updates: by default that of the "top"; or the "mean" x + Δ that
            convergence proofs follow, which no server has and for which nothing is sent.
    """

    kept_rows: ClassVar[int] = 0
    example_fields = (
        {"groups": 3, "period": 2},
        {
            "groups": 2,
            "period": 2,
            "server": {"name": "SGD", "lr": 0.7, "momentum": 0.9},
            "uplink": {
                "name": "Feedback",
                "compressor": {"name": "RandomK", "fraction": 0.5, "scaled": False},
            },
            "downlink": {"name": "RandomK", "fraction": 0.5, "scaled": False},
        },
    )

    groups: Count | str | tuple[CountOrZero | str, ...] | dict[str | int, CountOrZero | str] = field(
        hash=False
    )
    period: Count = 1
    server: Optimizer | None = None
    weighting: Weighting = auto("examples")
    uplink: Compressor | None = None
    downlink: Compressor | None = None
    up: Positive | None = None
    down: Positive | None = None
    latency: SecondsOrZero = 0.0
    evaluated: Literal["top", "mean"] = auto("mean")  # a Simulation chooses "top"

    def __post_init__(self) -> None:
        """Keep the names in the index of a Series, then check as usual."""
        object.__setattr__(self, "groups", series_to_mapping(self.groups))
        super().__post_init__()

    @property
    def two_level_groups(self) -> ClientGroups:
        """See ``Rule``."""
        return self.groups

    def check(self) -> None:
        """Refuse a downlink that would add its errors twice."""
        if self.downlink and self.downlink.remembers:
            raise ConfigError(
                "Hierarchical.downlink compresses the difference to the groups' copy, which already contains what "
                f"earlier messages left out. {type(self.downlink).__name__} would add it again. Use the compressor "
                "inside it instead."
            )

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Refuse empty groups."""
        if isinstance(self.groups, int) and self.groups > clients:
            raise ConfigError(
                f"Hierarchical.groups is {self.groups}, but there are only {clients} clients. Use at most {clients}."
            )

    def unused_fields(self, experiment: Experiment) -> Iterator[tuple[str, str]]:
        """Yield the links, if no time is simulated."""
        if not experiment.devices:
            for name in ("up", "down", "latency"):
                yield name, "no time is simulated without Simulation.devices"

    def round(self, clients: Clients, server: Server) -> Server:
        """Clients receive their group's model and send their update; at the end of a period, so do the groups."""
        groups = clients.groups
        link = GroupServerLink(self.up, self.down, self.latency)
        if not server.round:
            self._warn_of_compressors(clients.trained_shapes)
        kept = dict(server.state.rule) or self._period_start_state(server, server.x_P, groups.group_N)
        if not np.array_equal(kept["group"].numpy(), groups.group_N):
            raise ConfigError(
                f"The clients' groups by Hierarchical.groups={self.groups!r} are not those with which this run began. "
                "Restore the data, or begin a new run."
            )
        top_P = kept.get("top", server.x_P)  # within a period, x_P may be the mean of the groups
        start_P = kept.get("start", top_P)  # it differs if the downlink is compressed
        models_GP = kept["models"] if "models" in kept else start_P.repeat(groups.number, 1)
        found = groups.mean(local_update, groups.table(models_GP), uniform=self.weighting == "uniform")
        at_K = torch.from_numpy(found.group_K)
        models_GP = models_GP.index_add(0, at_K, found.mean_KP)
        weight_G = kept["weights"].index_add(0, at_K, torch.from_numpy(found.weight_K))
        share_G = (weight_G / weight_G.sum()).float()
        active_K = weight_G.nonzero()[:, 0]
        change_KP = models_GP[active_K].sub_(start_P)
        if server.round + 1 < kept["due"]:
            x_P = top_P
            if self.evaluated == "mean":
                x_P = mmap_tensor_pool.add(top_P, weighted_sum(change_KP, share_G[active_K]))
            return server.at(x_P, **kept | {"top": top_P, "models": models_GP, "weights": weight_G})
        change_KP = groups.send_up(change_KP, active_K.numpy(), link, self.uplink)
        gradient_P = mmap_tensor_pool.negative(weighted_sum(change_KP, share_G[active_K]))
        after = replace(server, x_P=top_P).step(self.server, gradient_P)
        start_P = groups.send_down(after.x_P, link, self.downlink)
        begun = self._period_start_state(replace(after, round=after.round + 1), start_P, groups.group_N)
        return replace(after, state=replace(after.state, rule=begun))

    def _period_start_state(self, server: Server, start_P: Tensor, group_N: np.ndarray) -> dict[str, Tensor]:
        """Return the state at the start of a period, in which all groups have the model ``start_P``."""
        due = (server.round // self.period + 1) * self.period
        weight_G = torch.zeros(int(group_N.max()) + 1, dtype=torch.float64)
        state = {"group": torch.from_numpy(group_N), "due": torch.tensor(due), "weights": weight_G}
        return state | ({"start": start_P} if self.downlink else {})

    def _warn_of_compressors(self, shapes: list[torch.Size]) -> None:
        texts = self.uplink.cautions(shapes) if self.uplink else []
        texts += contraction("Hierarchical.downlink", self.downlink, shapes) if self.downlink else []
        for text in texts:
            warnings.warn(text, TrainingWarning, stacklevel=2)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' models after local training from that of their group."""
        state = server.state
        if "models" in state:
            return cohort.train(cohort.of(Table(state["models"], state["group"].cpu().numpy())))
        return cohort.train(state.get("start", server.x_P))

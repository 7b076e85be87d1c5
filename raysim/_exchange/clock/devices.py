"""Client devices: their computing speed, link speeds and availability."""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Annotated, Any

import numpy as np
from pydantic import Field

from raysim._clients.hardware.global_random_generators import contains_user_code
from raysim._clients.match_client_names import ClientRoster
from raysim._core.common.name_hints import with_argument_hints
from raysim._core.plugin import ConfigError, Count, Plugin, Positive, Probability
from raysim._core.traits import get_component_trait
from raysim._core.warning_categories import DataWarning
from raysim._exchange.clock.base_classes import Availability, Distribution, Drawn, Seconds, SecondsDrawn

AT, UNITS = "sim_seconds_at_", ((1e12, "Tbit"), (1e9, "Gbit"), (1e6, "Mbit"), (1e3, "kbit"), (1.0, "bit"))


@with_argument_hints
@dataclass(frozen=True, kw_only=True)
class Devices(Plugin):
    """The clients' devices. They give every local step and every message a duration in simulated time.

    A client's round takes ``latency + bits down / down + steps · step_seconds / speed · jitter + latency + bits up /
    up`` seconds. The bits are those that the run counts, after compression. Simulated time is a function of the
    experiment: it is the same on every machine, for any number of actors and after any interruption.

    Clients that exchange rows, as in gossip, do so after their own steps. A client's copies of its row share its link
    up. The rows of its neighbours share its link down, each from the time at which both clients are ready. It continues
    when its own row is sent, and each neighbour's has passed both links, which work at the same time.

    With ``collectives`` there is no server. M clients form a ring in the order of their ids, and each computes the
    server's step itself. A sum of rows of S bits is an all-reduce: 2 (M - 1) (latency + S / (M B)) seconds over links
    of B bits per second, also if they are quantised. Sparse messages and low-rank ones without a shared factor are an
    all-gather, as are rows that a rule needs one by one: (M - 1) (latency + S / B). S is the longest message. Both
    begin when the last client is ready, and go at the pace of the slowest link. ``bits_up`` and ``bits_down`` then
    count what passes the ring.
    Under ``Cast`` and ``BlockFloat`` an all-reduce rounds the sum to their format again.

    With ``dropout`` or ``availability``, each round forms a ring of the clients that are online and take all their
    steps. One that joins first fetches the model and the optimisers' state from a peer, in 32 bits a number. That
    includes the peer's own model and optimiser state, if it keeps them: four vectors of the model's size under DiLoCo
    with AdamW or Muon. Clients that are there for round 1 fetch nothing.

    Peers take turns by their ids, and clients that fetch from the same peer share its link. Without a peer, the last
    ring's state is fetched at the same cost. The bits count in ``bits_up`` and ``bits_down``, and the others wait at
    their next exchange. A client that leaves after its steps finishes the round's exchanges. One that lost a round
    reads its batches again, or under ``Shared`` skips them. It keeps the memory of its compressors and the state of
    your own training code.

    Numbers are the same for all clients, or drawn for each (``LogNormal``, ``Pareto``, ``Tiers``, ...), or read from a
    table (``Column``). If ``Evaluation.unseen`` holds clients out, a table has one row for each client that trains, or
    one for each client of the partition, of which those held out are ignored.

    With ``flops``, a mixture of experts counts the experts that a token visits, and a sparse matrix its stored entries.
    A server that trains counts its work in examples; with ``step_seconds``, a step is the clients' mean batch size.
    With ``collectives``, each client does that work itself.

    Paper: for the collectives, Thakur, Rabenseifner, Gropp, Optimization of Collective Communication Operations in
    MPICH, 2005, https://doi.org/10.1177/1094342005051521.

    Args:
        step_seconds: duration of a local step on a device of speed 1; it is never measured. A step that takes several
            gradients (Adversarial, SequentialGradAlign) lasts as many times as long. A trial of a line search takes
            a third of a step.
        example_seconds: instead of step_seconds, the duration of one example, forward and backward.
        speed: speed of each device, relative to 1.
        jitter: factor for the computing time, drawn for every task; None for none.
        up: bits per second that each device sends; None if messages take only the latency.
        down: bits per second that each device receives; None if messages take only the latency.
        latency: seconds that each message takes in addition.
        availability: when devices are available; None for always. A client that leaves before its first answer in a
            round is lost to that round.
        dropout: probability that a task fails.
        server_up: bits per second that the server receives from all clients together; None for no limit. Messages in
            flight share it fairly: all get the same rate, except those whose client's link allows less. Those of late
            clients and of tasks that fail take their share too, until the round ends or the client leaves.
        server_down: bits per second that the server sends to all clients together, shared in the same way; None for no
            limit. Messages between clients, as in gossip, use neither link.
        flops: instead of step_seconds, the floating-point operations per second that a device of speed 1 sustains. An
            example takes three times the operations of the network's matrix products, convolutions and attention,
            or with frozen parameters those that are counted in both passes.
        collectives: clients exchange on a ring, without a server. All that are online take part in every round.
        overlap: share of its last step during which a client already sends in a collective, as data-parallel training
            does during the backward pass, which is about 2/3.
        bandwidths: also time the same run with each of these as ``up`` and ``down``, in columns such as
            ``sim_seconds_at_10Mbit``. Nothing is trained again.
        server_speed: speed of a server that computes with networks, as under ``FedDF``, relative to 1. Averages and
            steps of a server optimiser take no time.
        dropout_steps: ``dropout`` is the probability of a failure within so many local steps, so that methods with
            short and long rounds fail equally often in a step; None for a task of any length.
    """

    step_seconds: Seconds = 1.0
    example_seconds: Seconds | None = None
    speed: Drawn = 1.0
    jitter: Distribution | None = None
    up: Drawn | None = None
    down: Drawn | None = None
    latency: SecondsDrawn = 0.0
    availability: Availability | None = None
    dropout: Probability = 0.0
    server_up: Positive | None = None
    server_down: Positive | None = None
    flops: Positive | None = None
    collectives: bool = False
    overlap: Probability = 0.0
    bandwidths: Annotated[tuple[Positive, ...], Field(max_length=32)] = ()
    server_speed: Positive = 1.0
    dropout_steps: Count | None = None

    def check(self) -> None:
        """Refuse two units of work, fixed jitter, and tasks that always fail."""
        if self.example_seconds is not None and self.step_seconds != 1:
            raise ConfigError(
                f"Devices needs either step_seconds or example_seconds, got {self.step_seconds} and "
                f"{self.example_seconds}. Leave out one of them."
            )
        if self.flops is not None and (self.example_seconds is not None or self.step_seconds != 1):
            other = "step_seconds" if self.example_seconds is None else "example_seconds"
            raise ConfigError(f"Devices needs either flops or {other}. Leave out one of them.")
        if self.overlap and not self.collectives:
            raise ConfigError(
                "Devices.overlap is for collectives. Set collectives=True, or leave overlap out."
            )
        if self.collectives and self.queues:
            raise ConfigError(
                "With Devices.collectives there is no server. Leave out server_up and server_down."
            )
        if len(set(map(bandwidth_column_name, self.bandwidths))) < len(self.bandwidths):
            raise ConfigError(
                f"Devices.bandwidths has a value twice: {list(self.bandwidths)}. Give each once."
            )
        if self.jitter is not None and self.jitter.known:
            raise ConfigError(
                f"Devices.jitter is drawn for every task, but {type(self.jitter).__name__} has one number for "
                "each client. Use it as speed, and a distribution such as LogNormal(sigma=0.1) as jitter."
            )
        if self.dropout == 1:
            raise ConfigError("Devices.dropout is 1, so every task would fail. Use a share below 1.")

    def computing(self, flops: int) -> Devices:
        """Return these devices with the duration of an example that takes so many floating-point operations."""
        assert self.flops is not None
        if not flops:
            raise ConfigError(
                "Devices.flops counts matrix products, convolutions and attention, but the network has none. Use "
                "step_seconds or example_seconds."
            )
        return replace(self, flops=None, example_seconds=flops / self.flops)

    def failing(self, steps: int) -> Devices:
        """Return these devices with the probability that a task of so many local steps fails."""
        assert self.dropout_steps is not None
        return replace(
            self, dropout=1 - (1 - self.dropout) ** (steps / self.dropout_steps), dropout_steps=None
        )

    @property
    def ring_changes(self) -> bool:
        """True if clients fail, leave and join on a ring."""
        return self.collectives and self.loses

    @property
    def loses(self) -> bool:
        """True if a task may fail."""
        return self.availability is not None or self.dropout > 0

    @property
    def queues(self) -> bool:
        """True if the server's link may delay messages."""
        return self.server_up is not None or self.server_down is not None

    @property
    def named(self) -> bool:
        """True if a table has names of devices."""
        parts = (self.speed, self.up, self.down, self.latency, self.availability)
        return any(isinstance(part, (Distribution, Availability)) and part.names() for part in parts)

    def fit(self, clients: int, before: int = 0, names_N: np.ndarray | None = None) -> None:
        """Raise ConfigError if a component does not have a number for each client.

        Args:
            clients: number of clients that train.
            before: number before some were held out, all of which a table may list.
            names_N: names of the clients that train; None if they have none.
        """
        trains_M = np.arange(max(clients, before)) < clients if before or names_N is not None else None
        self.fit_roster(
            clients, None if trains_M is None else ClientRoster.from_training_clients(trains_M, names_N)
        )

    def fit_roster(self, clients: int, roster: ClientRoster | None) -> None:
        """Do the same with all that is known of the partition's clients; None if that is only their number."""
        roster = roster or ClientRoster(np.ones(0, bool))
        before = len(roster.trains_M)
        for part in (self.speed, self.jitter, self.up, self.down, self.latency, self.availability):
            if not isinstance(part, (Distribution, Availability)):
                continue
            row_N = device_table_indices(part, roster)
            if row_N is None:
                part.fit(before if part.rows() > clients and before else clients)
                if part.names() and roster.lists:
                    warnings.warn(
                        f"{part} names no client of the data, such as {roster.label(0)}. Its devices go to clients in "
                        "the order of their first rows.",
                        DataWarning,
                        stacklevel=2,
                    )
                continue
            part.fit_by_name()
            if isinstance(part, Distribution) and row_N.max() == part.rows():
                raise ConfigError(
                    f"{part} has no row for client {roster.label(int(row_N.argmax()))}. Add a row for every client."
                )

    def conflicts_in(self, experiment: Any) -> Iterator[str]:
        """Refuse failures by steps that are not known, and peers that would give away what is private."""
        local = experiment.local
        if self.dropout_steps and not local.steps:
            yield "Devices.dropout_steps needs a fixed number of local steps. Set Local.steps, or leave it out."
        private = {
            "the layers in Simulation.keep": experiment.keep,
            "Local.privacy": local.privacy,
            "the privacy mechanism in Simulation.uplink": any(part.covers for part in experiment.uplink),
        }
        for what, is_set in private.items():
            if is_set and self.ring_changes:
                yield (
                    f"On a ring whose clients fail or leave, one that joins copies a peer's state, which does not "
                    f"respect {what}. Leave out Devices.collectives."
                )

    def unused_fields(self, experiment: Any) -> Iterator[tuple[str, str]]:
        """Yield the settings of links and server that the rule does not use."""
        rule = experiment.rule
        clients = f"clients of {type(rule).__name__}"
        if not self.dropout:
            yield "dropout_steps", "Devices.dropout is 0"
        if self.collectives:
            yield "server_speed", "with collectives there is no server"
        elif not (get_component_trait(rule, "trains_at_server") or contains_user_code(rule)):
            yield "server_speed", f"under {type(rule).__name__} no server computes with a network"
        if not rule.exchanges:
            for name in ("up", "down", "latency", "server_up", "server_down", "collectives", "overlap"):
                yield name, f"{clients} send and receive nothing"
        elif get_component_trait(rule, "only_gossips", inherited=False):
            for name in ("server_up", "overlap"):
                yield name, f"{clients} send only to their neighbours"
        elif get_component_trait(rule, "sends_after_training"):
            yield "overlap", f"{clients} send only after their last step"


def bandwidth_column_name(bandwidth: float) -> str:
    """Return the name of the column with the simulated time at a bandwidth, such as ``sim_seconds_at_10Mbit``."""
    size, unit = next((u for u in UNITS if bandwidth >= u[0]), UNITS[-1])
    return f"{AT}{np.format_float_positional(bandwidth / size, 6, fractional=False, trim='-')}{unit}"


def parse_bandwidth_column(column: str) -> float | None:
    """Return the bits per second in the name of such a column; None for any other column."""
    found = re.fullmatch(rf"{AT}(\d+(?:\.\d+)?)([kMGT]?bit)", column)
    return float(found[1]) * next(size for size, unit in UNITS if unit == found[2]) if found else None


def device_table_indices(part: Distribution | Availability, roster: ClientRoster) -> np.ndarray | None:
    """Return the number of each client's device in a table, and ``part.rows()`` for clients without one, [N].

    None if the table names no client. One that numbers its devices from 0 does so if all names are such numbers.
    """
    if names := part.names():
        return roster.rows_in(names)
    return roster.names_as_row_indices(part.rows()) if part.rows() else None

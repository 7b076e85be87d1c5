"""The server: the global model, and the state that each component of a run keeps from round to round."""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor

from raysim._core.common.map_nested_tensors import copy_nested_tensors
from raysim._core.machine import mmap_tensor_pool
from raysim._core.optimizer_interface import Optimizer
from raysim._core.plugin import at_round
from raysim._core.server_step import current_stepper

_PLAIN = {
    "optimizer": "optimizer",
    "downlink": "downlink",
    "client selection": "selection",
    "example privacy": "privacy",
    "two levels": "groups",
    "client kinds": "kinds",
    "ring of workers": "ring",
    "before evaluation": "replaced",
}
"""The fields of ``ServerState`` that are flat mappings of tensors, by the prefix of their checkpoint entries."""

OWNERS = {*_PLAIN, "uplink", "clock", "flight", "start", "ahead", "told", "personal layers"}
"""Prefixes (up to the first dot) of stored entries that do not belong to a rule."""


@dataclass(frozen=True, eq=False)
class ClockState:
    """The state of the simulated clock.

    Args:
        now: start of the next round, in nanoseconds.
        ready_N: time at which each client is ready, int64; None if all begin a round together.
        skipped_bits: bits that the server has received in rounds that were skipped.
        computing: the mean seconds that a client has spent computing, and the total seconds of the rounds in which that
            was counted, float64 [2]; None before the first such round, and for asynchronous rules.
        others: one further clock for each of ``Devices.bandwidths``.
        groups_G: time at the server of each group, int64; None if all begin a round together.
    """

    now: int
    ready_N: Tensor | None = None
    skipped_bits: int = 0
    computing: Tensor | None = None
    others: tuple[ClockState, ...] = ()
    groups_G: Tensor | None = None

    def stored(self, prefix: str = "clock") -> dict[str, Tensor]:
        """Return the clock as named tensors for a checkpoint."""
        skipped = torch.tensor(self.skipped_bits) if self.skipped_bits else None
        values = {"now": torch.tensor(self.now), "clients": self.ready_N, "skipped_bits": skipped}
        values |= {"computing": self.computing, "groups": self.groups_G}
        entries = {f"{prefix}.{n}": v for n, v in values.items() if v is not None}
        for i, other in enumerate(self.others):
            entries |= other.stored(f"{prefix}.{i}")
        return entries

    @classmethod
    def taken(cls, stored: dict[str, Tensor], prefix: str = "clock") -> ClockState | None:
        """Pop a clock's entries from a checkpoint's tensors, and return the clock; None if there is none."""
        if f"{prefix}.now" not in stored:
            return None
        others: list[ClockState] = []
        while other := cls.taken(stored, f"{prefix}.{len(others)}"):
            others.append(other)
        now, skipped = int(stored.pop(f"{prefix}.now")), int(stored.pop(f"{prefix}.skipped_bits", 0))
        ready_N, computing = stored.pop(f"{prefix}.clients", None), stored.pop(f"{prefix}.computing", None)
        return cls(now, ready_N, skipped, computing, tuple(others), stored.pop(f"{prefix}.groups", None))


@dataclass(frozen=True, eq=False)
class FlightState:
    """The busy clients of an asynchronous rule. Each has a slot, 0 to K - 1.

    Args:
        message: the cost of a task (see ``_coordinator/rounds/asynchronous.py``), float64.
        tasks: one row for each slot (see ``clock/in_flight_clients.py``), int64 [K, 6]; None before the first round.
        count: number of tasks started so far.
        starts: models that tasks began from, by round.
        rows: by slot, the row that a client will send when it finishes, if it was trained ahead of time.
        reports: these clients' training reports, by name, float64 [K].
        queues: returns the messages on the server's link (see ``clock/server_link.py``); None if it has no limit.
        steps: the steps of each client's next task, then of each slot's task, int64 [N + K]; None if the rule has
            assigned none.
        wake: the time at which a round ends even without arrivals, in nanoseconds; None for none.
    """

    message: Tensor
    tasks: Tensor | None = None
    count: int = 0
    starts: Mapping[int, Tensor] = field(default_factory=dict)
    rows: Mapping[int, Tensor] = field(default_factory=dict)
    reports: Mapping[str, Tensor] = field(default_factory=dict)
    queues: Callable[[], Tensor] | None = None
    steps: Tensor | None = None
    wake: int | None = None


@dataclass(frozen=True, eq=False)
class PersonalState:
    """The server's summary of the personalised layers, which each client keeps for itself.

    Args:
        mean_K: mean of the clients' parameters.
        columns_K: their positions in a row of the whole model, int64.
    """

    mean_K: Tensor
    columns_K: Tensor


@dataclass(frozen=True, eq=False)
class ServerState(MutableMapping[str, Any]):
    """The server's state from round to round, with one field for each component that keeps some.

    To a rule it is a mapping with the rule's own entries: ``server.state["velocity"]``. The mapping also has the
    entries of all other components, under the names by which checkpoints store them.

    Args:
        rule: the rule's own tensors and plain values (see ``tensor_serialisation.py``).
        optimizer: state of the server optimiser.
        uplink: the server-side state of transforms, by their position in ``Simulation.uplink``.
        downlink: clients' copies of compressed messages, and the compressor's memory.
        clock: simulated time; None if time is not simulated.
        flight: the busy clients; None for synchronous rules.
        personal: mean of the layers that clients keep; None if all layers are shared.
        selection: the clients' history, and what the selection keeps (see ``selection/history.py``).
        privacy: what each client has spent under ``Local.privacy`` (see ``_coordinator/privacy/dpsgd_budgets.py``).
        groups: bits and compressors' memory of the links between the servers of groups and the top server.
        kinds: the kind of each client, and each kind's statistics and factors (see
            ``evaluation/global_model_per_client_kind.py``).
        ring: which workers are up to date, if they fail or leave (see
            ``_coordinator/rounds/ring_membership_changes.py``).
        replaced: what an evaluation has replaced in the model until the next round (see ``evaluate_models.py``).
    """

    rule: dict[str, Tensor] = field(default_factory=dict)
    optimizer: Mapping[str, Tensor] = field(default_factory=dict)
    uplink: Mapping[int, Mapping[str, Tensor]] = field(default_factory=dict)
    downlink: Mapping[str, Tensor] = field(default_factory=dict)
    clock: ClockState | None = None
    flight: FlightState | None = None
    personal: PersonalState | None = None
    selection: Mapping[str, Tensor] = field(default_factory=dict)
    privacy: Mapping[str, Tensor] = field(default_factory=dict)
    groups: Mapping[str, Tensor] = field(default_factory=dict)
    kinds: Mapping[str, Tensor] = field(default_factory=dict)
    ring: Mapping[str, Tensor] = field(default_factory=dict)
    replaced: Mapping[str, Tensor] = field(default_factory=dict)

    @property
    def now(self) -> int:
        """Simulated time at which the next round begins, in nanoseconds."""
        return self.clock.now if self.clock else 0

    @functools.cached_property
    def stored(self) -> dict[str, Tensor]:
        """Return all entries under their checkpoint names; ``from_stored`` reads them back."""
        stored = dict(self.rule)
        for owner, name in _PLAIN.items():
            stored |= {f"{owner}.{inner}": value for inner, value in getattr(self, name).items()}
        for position, entries in self.uplink.items():
            stored |= {f"uplink.{position}.{name}": value for name, value in entries.items()}
        if self.clock:
            stored |= self.clock.stored()
        if self.flight:
            stored["flight.message"] = self.flight.message
            if self.flight.tasks is not None:
                stored |= {"flight.tasks": self.flight.tasks, "flight.count": torch.tensor(self.flight.count)}
            if self.flight.queues is not None:
                stored["flight.queues"] = self.flight.queues()
            if self.flight.steps is not None:
                stored["flight.steps"] = self.flight.steps
            if self.flight.wake is not None:
                stored["flight.wake"] = torch.tensor(self.flight.wake)
            stored |= {f"start.{round}": x_P for round, x_P in self.flight.starts.items()}
            stored |= {f"ahead.{slot}": row_P for slot, row_P in self.flight.rows.items()}
            stored |= {f"told.{name}": value_K for name, value_K in self.flight.reports.items()}
        if self.personal:
            stored["personal layers.mean"] = self.personal.mean_K
            stored["personal layers.columns"] = self.personal.columns_K
        return stored

    @classmethod
    def from_stored(cls, stored: Mapping[str, Tensor]) -> ServerState:
        """Build the state from checkpoint entries. Those that belong to no other component are the rule's."""
        rule = dict(stored)

        def take(pattern: str) -> dict[str, Tensor]:
            """Move entries out of ``rule``; their names become what the pattern's group matches."""
            matches = [re.fullmatch(pattern, name) for name in rule if _has_reserved_prefix(name)]
            return {match[1]: rule.pop(match[0]) for match in matches if match}

        uplink: dict[int, dict[str, Tensor]] = {}
        for name, value in take(r"uplink\.(\d+\..+)").items():
            position, _, inner = name.partition(".")
            uplink.setdefault(int(position), {})[inner] = value
        clock, flight, personal = ClockState.taken(rule), None, None
        if "flight.message" in rule:
            queues = rule.pop("flight.queues", None)
            flight = FlightState(
                rule.pop("flight.message"),
                rule.pop("flight.tasks", None),
                int(rule.pop("flight.count", 0)),
                starts={int(round): x_P for round, x_P in take(r"start\.(\d+)").items()},
                rows={int(slot): row_P for slot, row_P in take(r"ahead\.(\d+)").items()},
                reports=take(r"told\.(.+)"),
                queues=None if queues is None else functools.partial(torch.clone, queues),
                steps=rule.pop("flight.steps", None),
                wake=int(rule.pop("flight.wake")) if "flight.wake" in rule else None,
            )
        if "personal layers.mean" in rule:
            personal = PersonalState(rule.pop("personal layers.mean"), rule.pop("personal layers.columns"))
        plain = {name: take(rf"{owner}\.(.*)") for owner, name in _PLAIN.items()}
        return cls(rule=rule, uplink=uplink, clock=clock, flight=flight, personal=personal, **plain)

    def updated(self, entries: Mapping[str, Tensor]) -> ServerState:
        """A copy with these entries added or replaced."""
        if any(map(_has_reserved_prefix, entries)):
            return ServerState.from_stored({**self.stored, **entries})
        return replace(self, rule={**self.rule, **entries})

    # ---- as a mapping ----------------------------------------------------------------------------------------

    def __getitem__(self, name: str) -> Any:
        return self.stored[name] if _has_reserved_prefix(name) else self.rule[name]

    def __setitem__(self, name: str, value: Any) -> None:
        self._overwrite_from(self.updated({name: value}))

    def __delitem__(self, name: str) -> None:
        self._overwrite_from(ServerState.from_stored({n: v for n, v in self.stored.items() if n != name}))

    def _overwrite_from(self, other: ServerState) -> None:
        vars(self).clear()
        vars(self).update(vars(other))

    def __iter__(self) -> Iterator[str]:
        return iter(self.stored)

    def __len__(self) -> int:
        return len(self.stored)

    def __or__(self, other: Mapping[str, Tensor]) -> dict[str, Tensor]:
        return {**self.stored, **other}

    def __ror__(self, other: Mapping[str, Tensor]) -> dict[str, Tensor]:
        return {**other, **self.stored}

    def copy(self) -> dict[str, Tensor]:
        """All entries, as a new dictionary."""
        return dict(self.stored)


def _has_reserved_prefix(name: str) -> bool:
    """Return whether a state entry's name has a prefix in ``OWNERS``, so that it may not be the rule's."""
    return name.partition(".")[0] in OWNERS and "." in name


class Deferred:
    """A model that is known to be finite, and is fetched from the clients' workers when it is first read.

    Args:
        fetch: returns it, float32 [P].
        P: number of parameters.
    """

    dtype = torch.float32

    def __init__(self, fetch: Callable[[], Tensor], P: int) -> None:
        self.shape = torch.Size([P])
        self._model: Tensor | Callable[[], Tensor] = fetch

    def read(self) -> Tensor:
        """Return the model."""
        if not isinstance(self._model, Tensor):
            self._model = self._model()
        return self._model


@dataclass(frozen=True, init=False)
class Server:
    """The global model and the server's state. A round returns a new server.

    Args:
        x_P: parameters of the global model, float32 [P]. If they are ``Deferred``, reading them fetches them.
        round: rounds done so far.
        state: named tensors and plain values that a rule keeps, or a whole ``ServerState``.
        statistics: number of trailing entries of ``x_P`` that are running statistics, which gradients do not change.
    """

    x_P: Tensor
    round: int = 0
    state: ServerState = field(default_factory=ServerState)
    statistics: int = 0

    def __init__(
        self,
        x_P: Tensor | Deferred,
        round: int = 0,
        state: Mapping[str, Tensor] | None = None,
        statistics: int = 0,
    ) -> None:
        if not isinstance(state, ServerState):
            state = ServerState.from_stored(state or {})
        name = "_deferred" if isinstance(x_P, Deferred) else "x_P"
        vars(self).update({name: x_P}, round=round, state=state, statistics=statistics)

    if not TYPE_CHECKING:  # type checkers would otherwise accept any attribute

        def __getattr__(self, name: str) -> Any:
            if name == "x_P":
                self.fetch_model()
            return object.__getattribute__(self, name)

    def fetch_model(self) -> None:
        """Fetch a deferred model into this process, so that the server no longer depends on the workers."""
        if deferred := vars(self).get("_deferred"):
            vars(self)["x_P"] = deferred.read()
            del vars(self)["_deferred"]

    @property
    def x_or_deferred(self) -> Tensor | Deferred:
        """The model or its ``Deferred`` handle, to pass to another ``Server`` without fetching it."""
        return vars(self).get("_deferred") or self.x_P

    def at(self, x_P: Tensor | Deferred, **state: Any) -> Server:
        """The server after a round that ended at ``x_P``, with these entries of its state replaced.

        Entries may be tensors, arrays, numbers, strings and None, also in lists, tuples, deques and dictionaries.
        To keep a network or an optimiser, store its ``state_dict()``, and load a deep copy of it in the next round.
        """
        return type(self)(x_P, self.round, self.state.updated(state), self.statistics)

    def step(self, optimizer: Optimizer | None, grad_P: Tensor, **state: Any) -> Server:
        """One step of a server optimiser along a pseudo-gradient; ``None`` is plain ``x <- x - grad``.

        The optimiser's state is kept from round to round. Its learning rate may be a schedule over rounds.
        """
        if optimizer is None:
            return self.at(mmap_tensor_pool.add(self.x_P, grad_P, -1), **state)
        lr = at_round(optimizer.lr, self.round)
        stepper = current_stepper()
        if stepper.with_layers:
            optimizer = stepper.with_layers(optimizer, self.x_P)
        x_P, kept = stepper.step(optimizer, self.x_P, grad_P, self.state.optimizer, lr)
        after = self.at(self.averaging(x_P, grad_P, -1), **state)
        return replace(after, state=replace(after.state, optimizer=kept))

    def averaging(self, x_P: Tensor, change_P: Tensor, times: float = 1) -> Tensor:
        """``x_P`` with running statistics moved by the clients' mean change, without learning rate or momentum.

        Args:
            x_P: parameters after the round; overwritten.
            change_P: sum of the clients' changes.
            times: factor that turns this sum into a mean.
        """
        if self.statistics:
            last = slice(-self.statistics, None)
            torch.add(self.x_P[last], change_P[last], alpha=times, out=x_P[last])
        return x_P

    def parts(self) -> tuple[Any, ...]:
        """The server as a flat tuple of arguments for a client function; ``of`` puts them together again.

        Tensors are transferred quickly, and moved to a GPU, only if they are separate values.
        """
        return self.round, tuple(self.state), self.x_P, *self.state.values()

    @classmethod
    def of(cls, round: int, names: tuple[str, ...], x_P: Tensor, *state: Tensor) -> Server:
        """Rebuild a server from the result of ``parts``."""
        return cls(x_P, round, dict(zip(names, state, strict=True)))

    @property
    def finite(self) -> bool:
        """True if every parameter is a finite number."""
        if isinstance(self.x_or_deferred, Deferred):
            return True
        # The sum is several times as fast, but it may overflow.
        return math.isfinite(self.x_P.sum().item()) or bool(self.x_P.isfinite().all())


def copy_server(server: Server, with_state: bool) -> Server:
    """Return a server that a user's rule may change in place. Its state can be large, and so is copied on request."""
    if any(isinstance(value, torch.optim.Optimizer) for value in server.state.rule.values()):
        return server  # it would go on stepping the originals
    x_P = server.x_or_deferred
    entries = copy_nested_tensors(server.state.rule) if with_state else dict(server.state.rule)
    state = replace(server.state, rule=entries)
    return Server(
        mmap_tensor_pool.copy(x_P) if isinstance(x_P, Tensor) else x_P, server.round, state, server.statistics
    )

"""The fields of a ``Simulation`` as a protocol, for stop rules, checks and reports, which cannot import that class."""

from __future__ import annotations

from typing import Protocol

from raysim._core.local_training_settings import Local
from raysim._exchange.channel.transform_base_classes import Attack, Compressor, Privacy
from raysim._exchange.clock.base_classes import Waiting
from raysim._exchange.clock.devices import Devices
from raysim._exchange.evaluation.evaluation_settings import Evaluation
from raysim._exchange.evaluation.probe_interface import Probe
from raysim._exchange.rule import Rule
from raysim.selection import Selection


class Experiment(Protocol):
    """The fields of a ``Simulation`` that say how clients train, communicate and are measured."""

    @property
    def local(self) -> Local:
        """Local training of a client in a round."""
        ...

    @property
    def keep(self) -> tuple[str, ...]:
        """Layers that stay with each client."""
        ...

    @property
    def rule(self) -> Rule:
        """The aggregation rule."""
        ...

    @property
    def uplink(self) -> tuple[Attack | Privacy | Compressor, ...]:
        """Transforms of each client's message."""
        ...

    @property
    def downlink(self) -> Compressor | None:
        """Compressor of the server's messages."""
        ...

    @property
    def cohort(self) -> int | float | None:
        """Clients per round, as a number or a fraction; None for all."""
        ...

    @property
    def selection(self) -> Selection:
        """How the clients of each round are chosen."""
        ...

    @property
    def devices(self) -> Devices | None:
        """Speed, links and availability of the clients."""
        ...

    @property
    def waiting(self) -> Waiting | None:
        """Which clients the server waits for."""
        ...

    @property
    def rounds(self) -> int:
        """Maximum number of rounds."""
        ...

    @property
    def seed(self) -> int:
        """The random seed."""
        ...

    @property
    def evaluation(self) -> Evaluation:
        """Held-out examples, and what is measured on them."""
        ...

    @property
    def probes(self) -> tuple[Probe, ...]:
        """Extra measurements on evaluated rounds."""
        ...

    def cohort_size(self, clients: int) -> int:
        """Return the number of clients per round, out of ``clients``."""
        ...

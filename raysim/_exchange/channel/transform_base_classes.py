"""Base classes of the plug-ins between a client and the server: attacks, privacy, compressors.

Shape letters as in ``_core/interfaces.py``, and H for the Byzantine clients of a block.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, ClassVar, Literal

import torch
from torch import Tensor

from raysim._clients.client_blocks import Shards
from raysim._core.common.ownership import is_built_in
from raysim._core.interfaces import Dataset, RuleTraits
from raysim._core.plugin import ConfigError, MissingMethod, Plugin
from raysim._core.traits import get_component_trait
from raysim._core.warning_categories import TrainingWarning
from raysim._exchange.channel.message_bit_packing import Code, bits_of
from raysim._exchange.channel.sender_state import MODEL, Sender
from raysim._exchange.channel.transform_server_context import ServerContext

ALL_ROUNDS = range(1 << 62)
OF_HONEST = ("mean", "std", "row", "rows", "count")
"""What an attack can watch of honest clients."""


class Transform(Plugin):
    """Changes rows on their way from clients to the server. Base class of attacks, privacy and compressors."""

    covers: ClassVar[bool] = False
    """True if everything that clients send must go through it."""
    adds_privacy_noise: ClassVar[bool] = False
    """True if its random numbers protect the clients, so that they must be secret unless a seed is given."""
    watches: ClassVar[tuple[str, ...]] = ()
    """What appears in ``Sender.known`` and costs no bits. "model" is the global model, also as ``Sender.x_P``.

    An attack can watch what honest clients are about to send: "rows" (all, by increasing id), "row" (the first), "mean"
    and "std". It then also gets "count": the number of honest clients and of all clients in the cohort. If none
    is honest, it sees one row of zeros.
    """

    @property
    def fills(self) -> bool:
        """True if it makes rows dense, so that it cannot follow a compressor."""
        return False

    @property
    def last(self) -> bool:
        """True if no other transform may follow it."""
        return False

    @property
    def lengths_vary(self) -> bool:
        """True if clients' messages may differ in length. Classes outside raysim may override it to return False."""
        inner = getattr(self, "compressor", None)
        own = not is_built_in(type(self))
        return own or (isinstance(inner, Transform) and inner.lengths_vary)

    on_data: ClassVar[bool] = False
    """True if it only changes the clients' data and not what they send."""

    poisons_data: ClassVar[bool] = True
    """False if its class defines ``poison``, but this instance leaves the data as they are."""

    active_rounds: ClassVar[range] = ALL_ROUNDS
    """The rounds, from 0, in which an attack acts. ``During`` sets them."""

    joins_cohort: ClassVar[bool] = False
    """True if its Byzantine clients take part in all of these rounds."""

    def fit(self, rule: RuleTraits, clients: int) -> None:
        """Raise ConfigError if it cannot be used with this rule or number of clients."""

    def poison(self, dataset: Dataset, shards: Shards, seed: int) -> Dataset:
        """The clients' data, changed if ``on_data``."""
        return dataset

    def told(self, context: ServerContext) -> dict[str, Tensor]:
        """Values that the server sends to every client before an exchange. They appear in ``Sender.known``."""
        return {}

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """The rows as the server receives them, [C, P], and the bits that each client sends.

        Args:
            rows_CP: the rows, which may be overwritten.
            sender: the clients, with their keys, their memory and the shapes of the parameters.

        Returns:
            The rows, and the bits: [C] float64, one number for all clients, or None if they do not change.
        """
        raise MissingMethod.of(self, "apply")

    def received(self, row_P: Tensor, share: float, context: ServerContext) -> Tensor:
        """Change the mean or sum of rows at the server. No client's weight in it is above ``share``."""
        return row_P

    def settle(self, context: ServerContext) -> None:
        """End a round at the server: update ``context.state`` and add metrics with ``context.note``."""

    def settle_skipped(self, context: ServerContext) -> None:
        """As ``settle``, for a round in which no client is counted. Late clients may have sent rows."""


class Compressor(Transform):
    """Encodes rows in fewer bits. The receiver decodes them."""

    unbiased: ClassVar[bool] = False
    """True if the expected value of the decoded row is the row that was encoded."""

    remembers: ClassVar[bool] = False
    """True if it adds the error of earlier messages to a row."""

    on_zero: ClassVar[Literal["abstain", "vote"] | None] = None
    """Default handling of zeros, if the compressor turns zero into ±1; None for other compressors."""

    quantises: ClassVar[bool] = False
    """True if its message has every number of a row, in fewer bits."""

    sends_every_number: ClassVar[bool] = False
    """True if it leaves no number of a row out, not even by rounding it to zero."""

    if not TYPE_CHECKING:  # which would not let a subclass write ``watches = (...)``

        @property
        def watches(self) -> tuple[str, ...]:
            """What the compressors inside it watch."""
            parts = self.branches if isinstance(self, SideBySide) else [getattr(self, "compressor", None)]
            return tuple(word for part in parts if isinstance(part, Compressor) for word in part.watches)

    @property
    def dense(self) -> bool:
        """True if a ring can add messages piece by piece: it quantises, or wraps a ``compressor`` that does."""
        inner = getattr(self, "compressor", None)
        return self.quantises or (isinstance(inner, Compressor) and inner.dense)

    def for_sums(self) -> Compressor | None:
        """The compressor, without memory, that rounds the sum of its messages on a ring; None if the sum is exact."""
        return None

    def bits_if_shared(self, shapes: list[torch.Size]) -> float | None:
        """Each client's bits if all share factors, so that it compresses only their mean; None if each has its own."""
        return None

    def cautions(self, shapes: list[torch.Size]) -> list[str]:
        """Warnings for the user about this compressor with this model."""
        return []

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """The clients' messages. It may update the memory in ``sender``, but not the rows."""
        raise MissingMethod.of(self, "encode")

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """The rows that the receiver decodes, [C, P], from the code, shapes and keys, without the senders' memory."""
        raise MissingMethod.of(self, "decode")

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Encode and decode the rows. The bits are those of the code."""
        code = self.encode(rows_CP, sender)
        return self.decode(code, sender), float(bits_of(code))

    def split(
        self, rows_CP: Tensor, spare_CP: Tensor, sender: Sender
    ) -> tuple[Tensor, Tensor | float | None]:
        """As ``apply``, but ``rows_CP`` becomes the error of the message. ``spare_CP`` is scratch memory."""
        sent_CP, bits = self.apply(spare_CP.copy_(rows_CP), sender)
        rows_CP.sub_(sent_CP)
        return sent_CP, bits

    def error(self, shapes: list[torch.Size]) -> float | None:
        """The smallest known c with E||C(x) - x||² <= c ||x||² for all x of these shapes; None if there is none."""
        return None


class InBasis(Compressor):
    """Applies the compressor in its field ``compressor`` to a row's coefficients in an orthonormal basis."""

    compressor: Compressor

    def turn(self, rows_CP: Tensor, shapes: list[torch.Size], back: bool = False) -> Tensor:
        """Replace rows by their coefficients, or with ``back`` coefficients by their rows, and return them."""
        raise MissingMethod.of(self, "turn")


class SideBySide(Compressor):
    """Gives different columns of a row to different compressors."""

    @property
    def branches(self) -> list[Compressor]:
        """These compressors."""
        raise NotImplementedError

    def mapped(self, change: Callable[[Compressor], Compressor | None]) -> Compressor | None:
        """The same with each compressor changed, where None sends 32 bits a number; None if no compressor is left."""
        raise NotImplementedError


class Attack(Transform):
    """Changes what Byzantine clients send, or the data that they train on.

    The field ``hostile`` selects the clients: a share of all, drawn once for the experiment, or their numbers. A
    field of the type ``Hostile`` also takes names, which a run replaces by numbers.
    """

    hostile: float | tuple[int | str, ...]

    def fit(self, rule: RuleTraits, clients: int) -> None:
        """Refuse unknown clients, and shares that select no client."""
        if set(self.watches) - {MODEL} and not rule.waits:
            warnings.warn(
                f"With {type(self).__name__} Byzantine clients know what honest ones send. {type(rule).__name__} does "
                "not wait for its clients, so they only know the updates that arrive together with theirs.",
                TrainingWarning,
                stacklevel=2,
            )
        listed = self.hostile if isinstance(self.hostile, tuple) else ()
        unknown = [i for i in listed if not isinstance(i, str) and i >= clients]
        if unknown:
            raise ConfigError(
                f"{type(self).__name__}.hostile names client {unknown[0]}, but the {clients} clients are numbered 0 to "
                f"{clients - 1}. Give numbers among them, names as text, or a fraction such as 0.1."
            )
        if isinstance(self.hostile, float) and 0 < self.hostile < 0.5 / clients:
            raise ConfigError(
                f"{type(self).__name__}.hostile is {self.hostile} of {clients} clients, which rounds to no client. Use "
                "a larger share, more clients, or a list of clients."
            )

    @property
    def fills(self) -> bool:
        """Byzantine rows are dense."""
        return not self.on_data

    def lie(self, rows_HP: Tensor, key_H: Tensor, known: Mapping[str, Tensor]) -> Tensor:
        """The rows that Byzantine clients send instead of theirs, [H, P]."""
        return rows_HP

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Replace the rows of Byzantine clients."""
        hostile_C = sender.hostile(self.hostile).to(rows_CP.device)
        if hostile_C.any():
            key_H = sender.key("attack")[hostile_C]
            rows_CP[hostile_C] = self.lie(rows_CP[hostile_C], key_H, sender.known)
        return rows_CP, None


class Privacy(Transform):
    """Limits what the server, or anyone who sees its model, can learn about a single client."""


def for_sums(compressor: Compressor) -> Compressor | None:
    """Return the compressor that rounds the sum of this one's messages on a ring, if any."""
    return get_component_trait(compressor, "for_sums")()


def check_watches(transform: Transform) -> None:
    """Raise ConfigError if a transform watches something that it cannot."""
    words = (MODEL, *OF_HONEST) if hasattr(transform, "hostile") else (MODEL,)
    if not set(transform.watches) <= set(words):
        raise ConfigError(
            f"{type(transform).__name__}.watches is {transform.watches!r}. It must be a tuple, such as ('model',), of "
            f"these words: {', '.join(words)}. Only attacks watch honest clients."
        )


def can_poison_data(transform: Transform) -> bool:
    """Return whether a transform may change the data."""
    return type(transform).poison is not Transform.poison and get_component_trait(transform, "poisons_data")


def activation_change_rounds(transforms: Iterable[Transform]) -> list[int]:
    """Return the rounds in which other transforms are active than in the round before, in order."""
    periods = [get_component_trait(transform, "active_rounds") for transform in transforms]
    ends = {end for rounds in periods for end in (rounds.start, rounds.stop)}
    return sorted(ends - {ALL_ROUNDS.start, ALL_ROUNDS.stop})


def contraction(outer: str, compressor: Compressor, shapes: list[torch.Size]) -> list[str]:
    """Warnings about a compressor whose errors are sent later: they only shrink if it is a contraction."""
    error = compressor.error(shapes)
    name = type(compressor).__name__
    if error is not None and error <= 1:
        return []
    promise = (
        "has no known bound on its error"
        if error is None
        else f"may have an error of {error**0.5:.3g} times a row's length"
    )
    return [
        f"{name} {promise} with this model, and {outer} adds the error to later messages, so the run may diverge. "
        "TopK, RandomK(scaled=False), Sign with a scale, Natural, and QSGD with many levels or small buckets are safe."
    ]

"""One compressor for some layers, and another for the rest."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Literal, NamedTuple

import torch
from torch import Tensor

from raysim._core.plugin import ConfigError
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.message_bit_packing import FLOAT, Code, Field
from raysim._exchange.channel.parameter_shapes import NamedShapes
from raysim._exchange.channel.sender_state import MODEL, Sender
from raysim._exchange.channel.sign_abstention import innermost_compressor
from raysim._exchange.channel.transform_base_classes import Compressor, SideBySide, for_sums
from raysim.compressors.layers import layer_widths

SHOWN = 12  # names in an error message


class _LayerGroup(NamedTuple):
    """The layers that one of the two compressors gets, and their columns in a row."""

    name: str
    compressor: Compressor | None
    shapes: NamedShapes
    columns: list[slice]

    def take_columns(self, rows_CP: Tensor) -> Tensor:
        return torch.cat([rows_CP[:, part] for part in self.columns], 1)

    def put(self, rows_CP: Tensor, own_CK: Tensor) -> None:
        for part, layer_Cn in zip(self.columns, own_CK.split(layer_widths(self.shapes), 1), strict=True):
            rows_CP[:, part] = layer_Cn

    def senders(self, sender: Sender) -> Sender:
        own = sender.within(self.name, self.shapes)
        if MODEL in sender.known:
            own.known = {**sender.known, MODEL: self.take_columns(sender.x_P[None])[0]}
        return own


@dataclass(frozen=True)
class ByLayer(SideBySide):
    """One compressor for the parameters with these names, and another for all others.

    Each compressor gets its parameters as one row, with its own memory and random numbers. So
    ``ByLayer("*.weight", TopK(0.01), Cast())`` sends the largest 1 % of all weights together, and the rest in 16 bits.
    For a third compressor, make ``others`` another ``ByLayer``. The bits are the sum of both.

    A pattern that matches none of the parameters that it is given is refused. These do not include layers in
    ``Simulation.keep`` or running statistics. With ``Devices.collectives`` the whole message takes an all-gather if
    one of the two compressors is sparse or of low rank.

    Paper: none.

    Args:
        names: patterns of parameters' names, with the wildcards of ``Simulation.keep``, such as ``head.*``.
        matching: compressor of the parameters that match a pattern; None sends 32 bits a number.
        others: compressor of all other parameters; None sends 32 bits a number.
    """

    example_fields = (
        {"names": "*weight", "matching": {"name": "BlockFloat", "format": "e2m1"}, "others": "Cast"},
        {"names": "*weight", "matching": {"name": "TopK", "fraction": 0.2}},
    )

    names: tuple[str, ...]
    matching: Compressor | None = None
    others: Compressor | None = None

    def check(self) -> None:
        """Require a pattern and a compressor."""
        if not self.names:
            raise ConfigError(
                "ByLayer.names is empty. Name some parameters of the network, such as 'head.*'."
            )
        if not self.branches:
            raise ConfigError("ByLayer compresses nothing. Give it a compressor as matching or as others.")

    @property
    def branches(self) -> list[Compressor]:
        """See ``SideBySide``."""
        return [branch for branch in (self.matching, self.others) if branch is not None]

    def mapped(self, change: Callable[[Compressor], Compressor | None]) -> Compressor | None:
        """See ``SideBySide``."""
        matching = self.matching and change(self.matching)
        others = self.others and change(self.others)
        if matching is None and others is None:
            return None
        return replace(self, matching=matching, others=others)

    @property
    def remembers(self) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride]
        """True if one of the compressors does."""
        return any(branch.remembers for branch in self.branches)

    @property
    def unbiased(self) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride]
        """True if both are."""
        return all(branch.unbiased for branch in self.branches)

    @property
    def sends_every_number(self) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride]
        """True if both do."""
        return all(get_component_trait(branch, "sends_every_number") for branch in self.branches)

    @property
    def on_zero(self) -> Literal["abstain", "vote"] | None:  # pyright: ignore[reportIncompatibleVariableOverride]
        """That of the signs among its compressors; "abstain" if they differ."""
        ways = [innermost_compressor(branch).on_zero for branch in self.branches]
        if "abstain" in ways:
            return "abstain"
        return "vote" if "vote" in ways else None

    @property
    def dense(self) -> bool:
        """True if both are."""
        return all(branch.dense for branch in self.branches)

    @property
    def lengths_vary(self) -> bool:
        """True if those of one compressor's messages do."""
        return super().lengths_vary or any(branch.lengths_vary for branch in self.branches)

    def for_sums(self) -> Compressor | None:
        """Each layer's sum travels as under its own compressor."""
        return self.mapped(for_sums)

    def cautions(self, shapes: list[torch.Size]) -> list[str]:
        """Those of both, and one if ``others`` has no layers."""
        sides = list(self._layer_groups(shapes))
        texts = [text for side in sides if side.compressor for text in side.compressor.cautions(side.shapes)]
        if self.others is not None and [side.name for side in sides] == ["matching"]:
            texts.append(f"ByLayer.others has no effect: all parameters match {', '.join(self.names)}.")
        return texts

    def error(self, shapes: list[torch.Size]) -> float | None:
        """The larger of the two."""
        errors = [
            side.compressor.error(side.shapes) for side in self._layer_groups(shapes) if side.compressor
        ]
        known = [error for error in errors if error is not None]
        return max(known, default=0.0) if len(known) == len(errors) else None

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return the fields of both messages."""
        code: Code = {}
        for side in self._layer_groups(sender.shapes):
            own_CK = side.take_columns(rows_CP)
            if side.compressor is None:
                fields = {"values": Field(own_CK)}
            else:
                fields = side.compressor.encode(own_CK, side.senders(sender))
            code |= {f"{side.name}.{name}": field for name, field in fields.items()}
        return code

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Decode both messages, and put each layer in its place."""
        some = next(iter(code.values())).values
        rows_CP = some.new_empty((len(some), sum(layer_widths(sender.shapes))), dtype=torch.float32)
        for side in self._layer_groups(sender.shapes):
            prefix = f"{side.name}."
            fields = {name.removeprefix(prefix): f for name, f in code.items() if name.startswith(prefix)}
            if side.compressor is None:
                side.put(rows_CP, fields["values"].values)
            else:
                side.put(rows_CP, side.compressor.decode(fields, side.senders(sender)))
        return rows_CP

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float]:
        """Let each compressor encode and decode its layers at once."""
        total: Tensor | float = 0.0
        for side in self._layer_groups(sender.shapes):
            bits = None
            if side.compressor is not None:
                sent_CK, bits = side.compressor.apply(side.take_columns(rows_CP), side.senders(sender))
                side.put(rows_CP, sent_CK)
            total = total + (FLOAT * sum(layer_widths(side.shapes)) if bits is None else bits)
        return rows_CP, total

    def _layer_groups(self, shapes: list[torch.Size]) -> Iterator[_LayerGroup]:
        """Yield the layers that match and the others, unless this row has none of them."""
        named = self._check_shapes(shapes)
        matches = {name: any(fnmatchcase(name, pattern) for pattern in self.names) for name in named.among}
        ends = itertools.accumulate(layer_widths(named), initial=0)
        columns = list(itertools.starmap(slice, itertools.pairwise(ends)))
        for side, compressor, wanted in (("matching", self.matching, True), ("others", self.others, False)):
            own = [i for i, name in enumerate(named.names) if matches[name] == wanted and named[i].numel()]
            if own:
                among = [name for name in named.among if matches[name] == wanted]
                own_shapes = NamedShapes([named[i] for i in own], [named.names[i] for i in own], among)
                yield _LayerGroup(side, compressor, own_shapes, [columns[i] for i in own])

    def _check_shapes(self, shapes: list[torch.Size]) -> NamedShapes:
        """Return the shapes if they have names, and every pattern matches one."""
        if not isinstance(shapes, NamedShapes) or len(shapes.names) != len(shapes):
            raise ConfigError(
                "ByLayer needs a row of whole parameters, but here it gets other numbers. Put it around TileTopK, not "
                "inside it, and give StreamingDiLoCo no more fragments than the network has layers."
            )
        names = shapes.among
        for pattern in self.names:
            if not any(fnmatchcase(name, pattern) for name in names):
                raise ConfigError(
                    f"ByLayer.names has {pattern!r}, which matches none of the parameters that it compresses. These "
                    f"are {', '.join(names[:SHOWN])}{' ...' if len(names) > SHOWN else ''}."
                )
        return shapes

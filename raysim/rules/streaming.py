"""Streaming DiLoCo: fragments of the model are synchronised in turn, while the clients go on training."""

from __future__ import annotations

import itertools
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

import torch
from pydantic import Field
from torch import Tensor

from raysim.parts import (
    BelowOne,
    Clients,
    Cohort,
    Compressor,
    ConfigError,
    Count,
    CountOrZero,
    Encoded,
    Local,
    Message,
    NamedShapes,
    Rate,
    Rule,
    Sender,
    Server,
    at_round,
)
from raysim.rules.client_models import begin, own
from raysim.rules.engine_internals import is_stateful_optimizer, mmap_tensor_pool

Fragment = Sequence[slice]
"""Its columns in a row, parameter by parameter."""


@dataclass(frozen=True)
class StreamingDiLoCo(Rule):
    """Streaming DiLoCo: DiLoCo on one fragment of the model at a time, which is averaged while training goes on.

    Each client keeps training its own model y_i. A round has H = ``Local.steps`` steps and F turns; turn f ends after
    ⌊f H / F⌋ steps. On the fragment whose turn it is:
    ``delay`` steps before the end, Δ = mean over the clients of x - y_i;
    at the end, v ← momentum v + Δ;  x ← x - lr (Δ + momentum v);  y_i ← (1 - mix) x + mix y_i.

    The global model x is evaluated. With one fragment, no delay and mix 0 this is ``DiLoCo``.

    Layers are dealt to the fragments in turn: with two, one has the first, third and fifth. A layer is a numbered block
    such as ``blocks.3``, or a module outside of them. With fewer layers than fragments, the row is cut evenly.

    The order of events and the defaults of delay and mix follow torchft (local_sgd.py), which is not the authors'
    code, and in which F must divide H. So by default nothing overlaps: the paper has ``delay=1`` and ``mix=0.5``. It
    also sends floats of four bits; for those, give ``compressor`` a ``BlockFloat``.

    Paper: Douillard, Donchev, Rush, Kale, Charles, Garrett, Teston, Lacey, McIlroy, Shen, Ramé, Szlam, Ranzato, Barham,
    Streaming DiLoCo with Overlapping Communication: Towards a Distributed Free Lunch, 2025,
    https://arxiv.org/abs/2501.18512.

    Args:
        fragments: F, at most H.
        delay: local steps during which a fragment travels, fewer than a turn has.
        mix: share of its own fragment that a client keeps, in [0, 1].
        lr: outer learning rate, above 0, or a schedule over rounds.
        momentum: decay of the outer velocity v, in [0, 1).
        compressor: of each client's x - y_i; None sends 32 bits a number.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"lr": "log", "momentum": "complement"}
    neutral_values: ClassVar[dict[str, Any]] = {"lr": 1.0}
    own_models: ClassVar[bool] = True
    everyone: ClassVar[bool] = True
    averages: ClassVar[bool] = False
    kept_rows: ClassVar[int] = 2
    fetched_rows: ClassVar[tuple[str, ...]] = ("optimizer", "model")
    local_needs: ClassVar[Mapping[str, Any]] = {"steps": 4, "keep_state": True}
    example_fields = ({"fragments": 2, "delay": 1, "mix": 0.5},)

    fragments: Count = 2
    delay: CountOrZero = 0
    mix: Annotated[float, Field(ge=0, le=1)] = 0.0
    lr: Rate = 0.7
    momentum: BelowOne = 0.9
    compressor: Compressor | None = None

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Require turns of the same steps for all clients, through which the optimiser runs on."""
        if local.train:
            raise ConfigError(
                "StreamingDiLoCo exchanges between local steps, but the function in Local.train takes them all at "
                "once. Use Local.optimizer, or DiLoCo."
            )
        if local.steps is None or local.work != "equal steps":
            raise ConfigError(
                "StreamingDiLoCo needs the same number of steps for all clients. Use Local.steps instead of epochs, "
                "and work: equal steps."
            )
        if local.steps // self.fragments <= self.delay:
            raise ConfigError(
                f"StreamingDiLoCo with fragments={self.fragments} and delay={self.delay} needs at least "
                f"{self.fragments * (self.delay + 1)} steps in a round, but Local.steps is {local.steps}. Use more "
                "steps, fewer fragments or a shorter delay."
            )
        interrupted = self.fragments > 1 or self.delay
        if interrupted and not local.keep_state and (local.is_own or is_stateful_optimizer(local.optimizer)):
            raise ConfigError(
                "In StreamingDiLoCo a client's optimiser runs on through all exchanges. Set Local.keep_state=True."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """For each fragment: clients send its change, and receive its new value."""
        begin(clients, server)
        x_P, lr = mmap_tensor_pool.copy(server.x_P), at_round(self.lr, server.round)
        velocity_P = (
            mmap_tensor_pool.copy(server.state["velocity"])
            if "velocity" in server.state
            else mmap_tensor_pool.zeros(x_P)
        )
        for turn, fragment in enumerate(assign_layers_to_fragments(clients.columns, self.fragments)):
            x_K = _take_fragment(x_P, fragment)
            known = Message(x_K, bits=0)  # clients have had it since its last turn
            encoded = self._fragment_encoding(clients, fragment)
            change_K = clients.mean(
                send, self, turn, fragment, known, uniform=True, wait=not self.delay, encoded=encoded
            )
            if self.delay:
                clients.run(train_on, self, turn)
            velocity_K = mmap_tensor_pool.add(change_K, _take_fragment(velocity_P, fragment), self.momentum)
            x_K = mmap_tensor_pool.add(x_K, mmap_tensor_pool.add(change_K, velocity_K, self.momentum), -lr)
            for row_P, value_K in ((x_P, x_K), (velocity_P, velocity_K)):
                for part, value in zip(fragment, _split_fragment(value_K, fragment), strict=True):
                    row_P[part] = value
            clients.run(merge, fragment, x_K, self.mix)
        return server.at(x_P, velocity=velocity_P)

    def _fragment_encoding(self, clients: Clients, fragment: Fragment) -> Encoded | None:
        """Return a fragment's encoding, which decides how a ring all-reduce adds it; None without a compressor."""
        if self.compressor is None:
            return None
        return Encoded(self.compressor, _shapes(fragment, list(clients.columns), clients.trained_shapes))

    def steps(self, turn: int, local: Local) -> range:
        """Return the round's local steps that belong to a turn."""
        assert local.steps is not None
        return range(turn * local.steps // self.fragments, (turn + 1) * local.steps // self.fragments)


def assign_layers_to_fragments(columns: Mapping[str, slice], fragments: int) -> list[Fragment]:
    """Deal a network's layers to fragments.

    Raises:
        ConfigError: it has fewer numbers than there are fragments.
    """
    layers: dict[str, list[slice]] = {}
    for name, part in columns.items():
        block = re.match(r"(?:.*?\.)??\d+(?=\.)", name)
        layers.setdefault(block[0] if block else name.rpartition(".")[0], []).append(part)
    units, P = list(layers.values()), max(part.stop for part in columns.values())
    if len(units) >= fragments:
        return [list(itertools.chain(*units[f::fragments])) for f in range(fragments)]
    if fragments > P:
        raise ConfigError(
            f"StreamingDiLoCo.fragments is {fragments}, but clients share only {P} numbers. Use at most {P}."
        )
    return [[slice(f * P // fragments, (f + 1) * P // fragments)] for f in range(fragments)]


def _shapes(fragment: Fragment, names: list[str], shapes: list[torch.Size]) -> list[torch.Size]:
    """Return the shapes in a fragment, given the model's. They have names unless it cuts through parameters."""
    ends = itertools.accumulate((shape.numel() for shape in shapes), initial=0)
    place = {span: i for i, span in enumerate(itertools.pairwise(ends))}
    spans = [(part.start, part.stop) for part in fragment]
    own = [shapes[place[a, b]] if (a, b) in place else torch.Size([b - a]) for a, b in spans]
    if all(span in place for span in spans):
        return NamedShapes(own, [names[place[span]] for span in spans], names)
    return own


def _take_fragment(rows: Tensor, fragment: Fragment) -> Tensor:
    return torch.cat([rows[..., part] for part in fragment], -1)


def _split_fragment(value_K: Tensor, fragment: Fragment) -> tuple[Tensor, ...]:
    return value_K.split([part.stop - part.start for part in fragment])


def send(cohort: Cohort, rule: StreamingDiLoCo, turn: int, fragment: Fragment, x_K: Tensor) -> Tensor:
    """Train until the fragment leaves, and return x - y_i on it, [C, K]."""
    steps = rule.steps(turn, cohort.local)
    y_CP = cohort.train(own(cohort), inplace=True, steps=steps[: len(steps) - rule.delay])
    change_CK = _take_fragment(y_CP, fragment).neg_().add_(x_K)
    if rule.compressor is None:
        return change_CK
    own_shapes = _shapes(fragment, cohort.names, cohort.shapes)
    sender = Sender.of(cohort, "fragment").within(str(turn), own_shapes)
    sent_CK, bits = rule.compressor.apply(change_CK, sender)
    cohort.bits_C = torch.as_tensor(bits, dtype=torch.float64).expand(len(cohort))
    return sent_CK


def train_on(cohort: Cohort, rule: StreamingDiLoCo, turn: int) -> None:
    """Take the steps during which the fragment travels."""
    cohort.train(own(cohort), inplace=True, steps=rule.steps(turn, cohort.local)[-rule.delay :])


def merge(cohort: Cohort, fragment: Fragment, x_K: Tensor, mix: float) -> None:
    """Set y_i ← (1 - mix) x + mix y_i on the fragment."""
    for part, value in zip(fragment, _split_fragment(x_K, fragment), strict=True):
        own(cohort)[:, part].lerp_(value, 1 - mix)

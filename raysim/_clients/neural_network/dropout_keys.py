"""Compute the random numbers of local steps on a GPU for several steps at once, with the bits of ``streams``.

A hash is a dozen small operations for each part of its key, and a GPU needs a launch for each. So the worker hashes the
keys and the few numbers of augmentations, and the GPU computes a layer's dropout masks for the next steps together.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.utils.weak import WeakTensorKeyDictionary

from raysim._core import streams

KEYS = 1 << 20
"""Keys, or numbers of augmentations, that are hashed and sent at once."""
Path = tuple[tuple[int | str, ...], ...]
"""The further parts of each call of ``streams.key`` that leads from a step's key to another."""
Draw = Callable[..., Tensor]
"""``draw(key, *arguments, size)`` returns ``[*key.shape, size]``; a smaller size gives the first of these numbers."""


class _MaskSpec(NamedTuple):
    """What tells the masks of a step apart: the parts of their key after the step's, and ``mask``'s arguments."""

    parts: tuple[int, ...]
    p: float
    values: tuple[float, ...]


class _DrawnAhead(NamedTuple):
    """Random numbers [K, C, n] of K steps and C clients, from a first step and a first client on."""

    step: int
    client: int
    values_KCn: Tensor

    def cut(self, step: int, clients: range, size: int) -> Tensor | None:
        """Return the first numbers of some clients in a step, [C, size]; None if not all are here."""
        K, C, n = self.values_KCn.shape
        k = step - self.step
        a = clients.start - self.client
        b = clients.stop - self.client
        if 0 <= k < K and a >= 0 and b <= C and size <= n:
            return self.values_KCn[k, a:b, :size]
        return None


class StepKeys:
    """Each client's key in each of its local steps, on a device.

    Args:
        key_C: the clients' keys for the round, on the CPU.
        steps_C: their numbers of steps, in decreasing order.
        device: where they train.
        room: numbers of masks that may be kept for later steps.
    """

    def __init__(self, key_C: Tensor, steps_C: Sequence[int], device: torch.device, room: int) -> None:
        self.key_C = key_C
        self._steps_C = steps_C
        self._device = device
        self._room = room
        self._sent = range(0)
        self._key_KC = torch.empty(0)
        self._masks: dict[_MaskSpec, _DrawnAhead] = {}
        self._drawn: dict[tuple[Any, ...], _DrawnAhead] = {}

    def keys_of_first_clients(self, step: int, clients: int) -> Tensor:
        """Return the keys of the first clients in a step, [clients]."""
        key_C = self._keys_of_all_clients(step)[:clients]
        _origins[key_C] = (self, step, range(clients), ())
        return key_C

    def of_client(self, step: int, c: int) -> Tensor:
        """Return the key of one client in a step."""
        key = self._keys_of_all_clients(step)[c]
        _origins[key] = (self, step, range(c, c + 1), ())
        return key

    def derive_keys(self, step: int, clients: range, path: Path) -> Tensor:
        """Return keys that follow from those of some clients in a step, [C]."""
        key_C = self.draw(step, clients, path, _as_column, (), 1)[:, 0]
        _origins[key_C] = (self, step, clients, path)
        return key_C

    def draw(
        self, step: int, clients: range, path: Path, draw: Draw, arguments: tuple[Any, ...], size: int
    ) -> Tensor:
        """Return what some clients draw from such keys, [C, size]. The host draws it for later steps too."""
        earlier = self._drawn.get((path, draw, arguments))
        if earlier and (values_Cn := earlier.cut(step, clients, size)) is not None:
            return values_Cn
        steps, everyone = self._steps_C[0], range(len(self.key_C))
        if step and not earlier:  # see ``masks``
            steps = step + 1
        elif steps * len(everyone) * size > KEYS:
            steps = min(self._steps_C[clients.start], step + max(1, KEYS // (len(clients) * size)))
            everyone = clients
        key_KC = self._hash(range(step, max(steps, step + 1)), self.key_C[everyone.start : everyone.stop])
        for parts in path:
            key_KC = streams.key(key_KC, *parts)
        values_KCn = draw(key_KC, *arguments, size).to(self._device, non_blocking=True)
        self._drawn[path, draw, arguments] = _DrawnAhead(step, everyone.start, values_KCn)
        return values_KCn[0, clients.start - everyone.start : clients.stop - everyone.start]

    def masks(self, draw: _MaskSpec, step: int, clients: range, size: int) -> Tensor:
        """Return some clients' flat masks in a step, [C, size].

        Positions count example by example, so the mask of a smaller batch is the beginning of a larger one's.
        """
        earlier = self._masks.get(draw)
        if earlier and (mask_Cn := earlier.cut(step, clients, size)) is not None:
            return mask_Cn
        # A rule that asks for the batches of single steps has new keys each time, and would not use later masks.
        goes_on = step == 0 or earlier is not None
        del earlier
        self._masks.pop(draw, None)
        free = self._room - sum(masks.values_KCn.numel() for masks in self._masks.values())
        fitting = free // 2 // max(1, len(clients) * size)  # half of the room is left to further layers
        ahead = min(fitting, self._steps_C[clients.start] - step) if goes_on else 1
        key_KC = self._hash(range(step, step + max(1, ahead)), self.key_C[clients.start : clients.stop])
        key_KC = streams.key(key_KC, *draw.parts).to(self._device, non_blocking=True)
        mask_KCn = streams.masks_of(key_KC, draw.p, draw.values, size)
        if ahead > 1:
            self._masks[draw] = _DrawnAhead(step, clients.start, mask_KCn)
        return mask_KCn[0]

    def _keys_of_all_clients(self, step: int) -> Tensor:
        if step not in self._sent:
            first = step - step % self._steps_per_transfer
            self._sent = range(first, min(first + self._steps_per_transfer, self._steps_C[0]))
            self._key_KC = self._hash(self._sent, self.key_C).to(self._device, non_blocking=True)
        return self._key_KC[step - self._sent.start]

    @property
    def _steps_per_transfer(self) -> int:
        return max(1, KEYS // len(self.key_C))

    @staticmethod
    def _hash(steps: range, key_C: Tensor) -> Tensor:
        """Return the keys of some steps on the CPU, [K, C]."""
        return streams.key(key_C[None], "step", torch.arange(steps.start, steps.stop, device="cpu")[:, None])


_origins = WeakTensorKeyDictionary()
"""For each key that ``StepKeys`` has returned: that object, the step, the clients and the ``Path``."""
_selections = WeakTensorKeyDictionary()
"""For each result of ``select_keys``: its arguments."""


def select_keys(key_C: Tensor, select: Callable[[Tensor], Tensor]) -> Tensor:
    """Return ``select(key_C)``, the keys of some clients. They get their rows of the masks of all."""
    key_A = select(key_C)
    if key_A is not key_C and not key_C.is_cpu and key_C in _origins:
        _selections[key_A] = (key_C, select)
    return key_A


def _as_column(key: Tensor, size: int) -> Tensor:
    return key.unsqueeze(-1)


def derive_key(key: Tensor, *parts: int | str) -> Tensor:
    """Return ``streams.key(key, *parts)``, without a launch if ``StepKeys`` made the key. One client's becomes [1]."""
    if key.is_cpu or key not in _origins:
        return streams.key(key if key.dim() else key[None], *parts)
    keys, step, clients, path = _origins[key]
    return keys.derive_keys(step, clients, (*path, parts))


def draw_ahead(draw: Draw, key_C: Tensor, *arguments: Any, size: int) -> Tensor:
    """Return ``draw(key_C, *arguments, size)``, without a launch if ``StepKeys`` made the key."""
    if key_C.is_cpu or key_C not in _origins:
        return draw(key_C, *arguments, size)
    keys, step, clients, path = _origins[key_C]
    return keys.draw(step, clients, path, draw, arguments, size)


def mask(parts: Sequence[int | str | Tensor], p: float, values: tuple[float, float], *shape: int) -> Tensor:
    """Return ``streams.mask`` of a key and further numbers or words, in few launches if ``StepKeys`` made the key."""
    key, *others = parts
    assert isinstance(key, Tensor)
    if key.is_cpu or torch.compiler.is_compiling():
        return streams.mask(parts, p, values, *shape)
    numbers = [zlib.crc32(part.encode()) if isinstance(part, str) else part for part in others]
    return torch.ops.raysim.step_mask(key, numbers, p, values, math.prod(shape)).view(shape)


def _flat_masks(key: Tensor, parts: list[int], p: float, values: list[float], size: int) -> Tensor:
    """Return a mask for each key, [*key.shape, size]."""
    if key in _selections:
        key_C, select = _selections[key]
        return select(_flat_masks(key_C, parts, p, values, size))
    keys, step, clients, path = _origins.get(key) or (None, 0, range(0), ())
    if keys is None or path:
        return streams.masks_of(streams.key(key, *parts), p, values, size)
    return keys.masks(_MaskSpec(tuple(parts), p, tuple(values)), step, clients, size).view(*key.shape, size)


def _flat_masks_vmap_rule(info: Any, axes: Sequence[int], key_C: Tensor, *others: Any) -> tuple[Tensor, int]:
    return _flat_masks(key_C, *others), axes[0]


# Under vmap a function sees one client's key. The batching rule of an operation gets the tensor with those of all.
_library = torch.library.Library("raysim", "FRAGMENT")
_library.define("step_mask(Tensor key, int[] parts, float p, float[] values, int size) -> Tensor")
_library.impl("step_mask", _flat_masks, "CompositeExplicitAutograd")
torch.library.register_vmap("raysim::step_mask", _flat_masks_vmap_rule, lib=_library)

"""Compute the random keys of local steps on a GPU, and dropout masks for several steps at once.

A hash is a dozen small operations for each part of its key, and a GPU needs a launch for each. So the worker hashes the
keys, and the GPU computes a layer's masks for the next steps together. They are the masks of ``streams.mask``.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.utils.weak import WeakTensorKeyDictionary

from raysim._core import streams

KEYS = 1 << 20
"""Keys that are hashed and sent at once."""


class _MaskSpec(NamedTuple):
    """What tells the masks of a step apart: the parts of their key after the step's, and ``mask``'s arguments."""

    parts: tuple[int, ...]
    p: float
    values: tuple[float, ...]


class _PrecomputedMasks(NamedTuple):
    """The flat masks [K, C, n] of K steps and C clients, from a first step and a first client on."""

    step: int
    client: int
    mask_KCn: Tensor

    def cut(self, step: int, clients: range, size: int) -> Tensor | None:
        """Return the first numbers of some clients' masks in a step, [C, size]; None if not all are here."""
        K, C, n = self.mask_KCn.shape
        k = step - self.step
        a = clients.start - self.client
        b = clients.stop - self.client
        if 0 <= k < K and a >= 0 and b <= C and size <= n:
            return self.mask_KCn[k, a:b, :size]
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
        self._masks: dict[_MaskSpec, _PrecomputedMasks] = {}

    def keys_of_first_clients(self, step: int, clients: int) -> Tensor:
        """Return the keys of the first clients in a step, [clients]."""
        key_C = self._keys_of_all_clients(step)[:clients]
        _origins[key_C] = (self, step, range(clients))
        return key_C

    def of_client(self, step: int, c: int) -> Tensor:
        """Return the key of one client in a step."""
        key = self._keys_of_all_clients(step)[c]
        _origins[key] = (self, step, range(c, c + 1))
        return key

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
        free = self._room - sum(masks.mask_KCn.numel() for masks in self._masks.values())
        fitting = free // 2 // max(1, len(clients) * size)  # half of the room is left to further layers
        ahead = min(fitting, self._steps_C[clients.start] - step) if goes_on else 1
        key_KC = self._hash(range(step, step + max(1, ahead)), self.key_C[clients.start : clients.stop])
        key_KC = streams.key(key_KC, *draw.parts).to(self._device, non_blocking=True)
        mask_KCn = streams.masks_of(key_KC, draw.p, draw.values, size)
        if ahead > 1:
            self._masks[draw] = _PrecomputedMasks(step, clients.start, mask_KCn)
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
"""For each key that ``StepKeys`` has returned: that object, the step and the clients."""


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
    if key not in _origins:
        return streams.masks_of(streams.key(key, *parts), p, values, size)
    keys, step, clients = _origins[key]
    return keys.masks(_MaskSpec(tuple(parts), p, tuple(values)), step, clients, size).view(*key.shape, size)


def _flat_masks_vmap_rule(info: Any, axes: Sequence[int], key_C: Tensor, *others: Any) -> tuple[Tensor, int]:
    return _flat_masks(key_C, *others), axes[0]


# Under vmap a function sees one client's key. The batching rule of an operation gets the tensor with those of all.
_library = torch.library.Library("raysim", "FRAGMENT")
_library.define("step_mask(Tensor key, int[] parts, float p, float[] values, int size) -> Tensor")
_library.impl("step_mask", _flat_masks, "CompositeExplicitAutograd")
torch.library.register_vmap("raysim::step_mask", _flat_masks_vmap_rule, lib=_library)

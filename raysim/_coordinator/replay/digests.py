"""What a run stores of its data and its models, so that a repetition can be compared with it."""

from __future__ import annotations

import copy
import dataclasses
import functools
import json
import zlib
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from torch import Tensor, nn

from raysim._clients.hardware import hardware_fingerprint, torch_settings
from raysim._clients.neural_network.buffers_and_frozen_weights import ExtraStateTensors
from raysim._coordinator.restart_on_changed_buffers import KEEPS_TORCH, NOTHING
from raysim._core.user_code.dataset_digests import DatasetDigests
from raysim._experiment import secret_noise
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import provenance

if TYPE_CHECKING:
    from raysim._coordinator.prepare import PreparedExperiment

KEY = "replay"
"""The name of the digests in every stored format."""
FIRST_ROUNDS = 2
LAST = "last"
FROZEN = "frozen"
INPUTS = "inputs"
SAMPLE = 4096  # numbers of an array that are looked at one by one
PIECES = 4

Digest = list[Any]
"""A checksum, which any other bit changes; for floats, then the norms of some pieces, which rounding hardly changes."""
Digests = dict[str, Any]
"""As JSON: ``machine``, ``data``, ``models`` by round, and perhaps
``frozen``, ``inputs``, ``state``, ``stack`` and ``noise_key``."""

_own_kernels = functools.cache(hardware_fingerprint.kernels)


class RunDigests:
    """Collects the digests of a run that begins now.

    Args:
        prepared: the experiment.
        initial_P: its initial model.
        kernels: those of the processes that train.
        way: all else that decides the rounding, such as the size of a stack.
    """

    def __init__(
        self,
        prepared: PreparedExperiment,
        initial_P: Tensor,
        kernels: Iterable[Mapping[str, str]],
        way: object = None,
    ) -> None:
        self._layout = prepared.layout
        self._inputs = prepared.setup.inputs
        self._is_continued = False
        self._initial_S = _sample(self._layout.trained(initial_P))
        dataset = prepared.setup.dataset
        # Sweeps and run folders have digests of all examples too. These few also show how they are split.
        arrays = {"shares": prepared.shards.start_N, "labels": dataset.y_train, "inputs": dataset.x_train}
        self._stored: Digests = {
            "machine": _digest_machine(prepared, kernels, way),
            "data": {
                name: _digest_rows(each) for name, each in arrays.items() if isinstance(each, np.ndarray)
            },
            "models": {"0": self._digest_model(initial_P, 0.0)},
            **secret_noise.key_entry(prepared.simulation),
        }
        self._stored |= _digest_frozen_weights(prepared.setup.module)
        if prepared.is_translated:
            self._stored["translated"] = True
        state = prepared.network.facts.state
        if state and (state.unfrozen or state.averaged or state.plain):  # a late round may have found them
            self._stored["state"] = json.loads(json.dumps(dataclasses.asdict(state)))

    def copy(self) -> RunDigests:
        """Return those of a run with the same data and the same models so far."""
        other = copy.copy(self)
        other._stored = self._stored | {"models": dict(self._stored["models"])}
        return other

    def continued_from(self, stored: Digests | None) -> RunDigests | None:
        """Return those of a checkpoint. Rounds on two kinds of machine cannot be repeated to the last bit."""
        if not stored:
            return None
        other = copy.copy(self)
        machine = stored["machine"] if stored["machine"] == self._stored["machine"] else ""
        other._stored = copy.deepcopy(stored) | {"machine": machine}
        other._is_continued = True
        return other

    def add_model(self, round: int, x_P: Tensor) -> None:
        """Note the global model after one of the first rounds."""
        self._stored["models"][str(round)] = self._digest_model(x_P, self._initial_S)

    def to_json(self, last_P: Tensor | None = None) -> Digests:
        """Return them for storing, with that of the latest global model if it is given."""
        last = {} if last_P is None else {LAST: self._digest_model(last_P, self._initial_S)}
        stored = self._stored | {"models": self._stored["models"] | last}
        if self._inputs and (
            INPUTS in stored or not self._is_continued
        ):  # else its earlier inputs stay unknown
            stored[INPUTS] = self._inputs.to_json(stored.get(INPUTS))
        return stored

    def has_same_start(self, stored: Digests) -> bool:
        """Return whether a checkpoint's run began with the same data and model, or on another kind of machine."""
        start = lambda each: (each["data"], each["models"]["0"], each.get(FROZEN, self._stored.get(FROZEN)))
        return stored["machine"] != self._stored["machine"] or start(stored) == start(self._stored)

    def _digest_model(self, x_P: Tensor, origin_S: np.ndarray | float) -> Digest:
        """The norms are those of the change, which the size of the weights would hide."""
        x_P = self._layout.trained(x_P).detach().contiguous()
        # The sum of all bits takes a tenth of the time of a checksum.
        bits = int(x_P.view(torch.int32).sum(dtype=torch.int32))
        sample_S = _sample(x_P)
        checksum = zlib.crc32(f"{len(x_P)} {bits}".encode(), zlib.crc32(sample_S.data))
        with np.errstate(invalid="ignore"):
            return [f"{checksum:08x}", *_norms(sample_S - origin_S)]


def shared_state(digests: Digests | None, simulation: Simulation) -> ExtraStateTensors:
    """Return the buffers and frozen weights that a run shared from its first round."""
    stays = simulation.local.is_own and not (digests or {}).get("translated")
    return ExtraStateTensors.from_json((digests or {}).get("state")) or (KEEPS_TORCH if stays else NOTHING)


def _sample(x_P: Tensor) -> np.ndarray:
    return x_P.detach()[:: (len(x_P) // SAMPLE) | 1].cpu().double().contiguous().numpy()


def _digest_frozen_weights(module: nn.Module) -> dict[str, Digest]:
    frozen = [each for each in module.parameters() if not each.requires_grad and each.is_floating_point()]
    if not frozen:
        return {}
    sums_K = np.array([float(each.sum(dtype=torch.float64)) for each in frozen])
    return {FROZEN: [f"{DatasetDigests().compute(frozen):08x}", *_norms(sums_K)]}


def _digest_rows(array: np.ndarray) -> Digest:
    rows = np.ascontiguousarray(array[:: max(1, min(array.size // SAMPLE, len(array) // 16))])
    content = ascii(rows.tolist()).encode() if rows.dtype.hasobject else rows.tobytes()
    checksum = zlib.crc32(content, zlib.crc32(str(array.shape).encode()))
    return [f"{checksum:08x}", *(_norms(rows.reshape(-1).astype(float)) if rows.dtype.kind == "f" else ())]


def _norms(values_S: np.ndarray) -> list[float]:
    """JSON has no NaN or infinities, so they count as 0."""
    pieces = values_S[len(values_S) % PIECES :].reshape(PIECES, -1) if len(values_S) > 64 else values_S[None]
    norms = np.sqrt(np.einsum("ij,ij->i", pieces, pieces)).tolist()
    return [float(f"{norm:.7g}") if norm < 1e300 else 0.0 for norm in norms]


def _digest_machine(prepared: PreparedExperiment, kernels: Iterable[Mapping[str, str]], way: object) -> str:
    """Two runs of an experiment have the same bits if this is equal."""
    simulation = prepared.simulation
    facts = [
        sorted({item for each in (_own_kernels(), *kernels) for item in each.items()}),
        provenance.version("raysim"),
        torch_settings.read_settings(),
        simulation.placement.threads,
        prepared.device,
        prepared.backend,
        prepared.block,
        prepared.network_checkpoint_metadata(),
        way,
    ]
    return f"{zlib.crc32(json.dumps(facts, sort_keys=True, default=str).encode()):08x}"

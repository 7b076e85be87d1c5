"""Runs one audit against plain PyTorch, in the process and on the device where clients train."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.datasets.evaluation_sets import TEST
from raysim._clients.hardware import global_random_generators
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._clients.neural_network.buffers_and_frozen_weights import StateChanged
from raysim._clients.neural_network.checks.explain_layer_errors import equal, error_summary_line
from raysim._clients.neural_network.checks.plain_pytorch_steps import PyTorchReference
from raysim._clients.neural_network.functional_call import HALF, perturbed_parameters
from raysim._clients.neural_network.train_eval_modes import overrides_train_or_eval
from raysim._clients.rows.personal_layers import PersonalLayers
from raysim._clients.worker import ClientWorker
from raysim._coordinator.audit.compare_with_pytorch import (
    NUDGE,
    SAME,
    SAME_IN_HALF,
    TrainingAudit,
    perturb_weights,
)
from raysim._core.gpu_precision_settings import gpu_arithmetic
from raysim._core.optimizer_interface import Velocity

TESTED = 8
"""Test examples to compare at most."""


class AuditRequest(NamedTuple):
    """A request for an audit.

    Args:
        round: the rounds that are done.
        ids_C: see ``TrainingAudit``.
        trains: whether local training is compared too, beside evaluation.
        like: see ``TrainingAudit``.
    """

    round: int
    ids_C: np.ndarray
    trains: bool
    like: Velocity | None


def find_fault(worker: ClientWorker, audit: AuditRequest, x: Tensor | np.ndarray) -> str:
    """Return a sentence on how a worker differs from PyTorch at the global model ``x``; "" if it does not."""
    try:
        x_P = worker.model_on_device(x)
        if worker.kinds:
            kind = int(worker.kinds.kind_N[audit.ids_C[-1]])
            x_P = worker.kinds.cut(x_P, kind)
            worker = worker.of_kind(kind)
        with _force_float32(worker), warnings.catch_warnings():
            warnings.simplefilter("ignore")  # the run itself gives them
            x_P = _weights_for_audit(worker, x_P, audit.round)
            return (
                audit.trains and _find_training_mismatch(worker, audit, x_P)
            ) or _find_evaluation_mismatch(worker, x_P)
    except Exception as error:
        if not is_out_of_memory(error):  # the run itself needs less
            raise
        return ""


@contextlib.contextmanager
def _force_float32(worker: ClientWorker) -> Iterator[None]:
    """Compute without autocast and TF32, which are too coarse to compare."""
    autocast = worker.network.autocast
    worker.network.autocast = False
    try:
        with gpu_arithmetic(worker.device, replace(worker.arithmetic, tf32=False, tf32_convolutions=False)):
            yield
    finally:
        worker.network.autocast = autocast


def _weights_for_audit(worker: ClientWorker, x_S: Tensor, round: int) -> Tensor:
    """Return the weights to compare at. Initial ones get some noise, since a layer of zeros hides those before it."""
    layout = worker.layout
    if not round:
        return perturbed_parameters(worker.network)
    if isinstance(layout, PersonalLayers):
        return perturbed_parameters(worker.network).index_copy_(0, layout.shared_S, x_S)
    return x_S


def _find_training_mismatch(worker: ClientWorker, audit: AuditRequest, x_P: Tensor) -> str:
    try:
        fault = TrainingAudit(worker, audit.ids_C, audit.round, audit.like).find_fault(x_P)
    except StateChanged as changed:
        return f"The model changes or unfreezes '{changed.name}' while it trains."
    return (
        fault and f"With the backend {worker.backend_name!r} the model does not train as in PyTorch: {fault}."
    )


@torch.no_grad()
def _find_evaluation_mismatch(worker: ClientWorker, x_P: Tensor) -> str:
    number = min(TESTED, worker.largest_batch())
    tested, _ = worker.measured.of(TEST)
    x_n = tested[:number] if len(tested) else worker.examples.at(torch.arange(number))[0]
    x_n = x_n.to(worker.device) if isinstance(x_n, Tensor) else as_tensor(x_n, worker.device)
    expected = _reference_outputs(worker, x_P, x_n)
    if expected is None:
        return ""
    said = "raysim's copy of the model does not compute what a plain copy does after eval()"
    try:
        found = _outputs_by_raysim(worker, x_P, x_n)
        if _depends_on_previous_model(worker, x_P, x_n, found):
            return "Outside training, the model stores something that it has computed from its weights."
    except Exception as error:  # a plain copy has computed them
        if is_out_of_memory(error):
            raise
        return f"{said}: {error_summary_line(error)}."
    # Masked scores may be infinite in both.
    distance = lambda other: float(torch.where(other == expected, 0, other - expected).norm())
    in_half = any(p.dtype in HALF for p in worker.module.parameters())
    limit = (SAME_IN_HALF if in_half else SAME) * float(expected.nan_to_num(0, 0, 0).norm()) + 1e-6
    if found.shape == expected.shape and distance(found) <= limit:
        return ""
    other = _reference_outputs(worker, perturb_weights(x_P, NUDGE), x_n)
    if other is None or (found.shape == expected.shape and distance(found) <= limit + 3 * distance(other)):
        return ""
    return f"{said}."


def _outputs_by_raysim(worker: ClientWorker, x_P: Tensor, x_n: Tensor) -> Tensor:
    with global_random_generators.seed_generators_inside("audit"):
        return worker.network.eval_outputs(x_P, x_n.clone())


def _depends_on_previous_model(worker: ClientWorker, x_P: Tensor, x_n: Tensor, found: Tensor) -> bool:
    """Return whether outputs differ if another model was measured just before, as among clients' own models."""
    if not any(
        map(overrides_train_or_eval, worker.network.module.modules())
    ):  # then a store is never emptied, which shows anyway
        return False
    worker.network.train(True)
    _outputs_by_raysim(worker, perturb_weights(x_P, 0.1), x_n)
    again = _outputs_by_raysim(worker, x_P, x_n)
    worker.network.train(True)
    return not equal([found], [again], 0 if worker.device.type == "cpu" else 1e-6)


def _reference_outputs(worker: ClientWorker, x_P: Tensor, x_n: Tensor) -> Tensor | None:
    """Return the outputs of a plain copy; None if it cannot compute them."""
    module, _ = worker.modules.new(x_P)
    worker.network.running.follow(module)
    try:
        with global_random_generators.seed_generators_inside("audit"):
            out = PyTorchReference(module.eval(), worker.network).eval_outputs(x_n)
    except Exception as error:  # a user's network may raise anything
        if is_out_of_memory(error):
            raise
        return None
    return None if bool(out.isnan().any()) else out

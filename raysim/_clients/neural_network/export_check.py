"""Compare what a saved network computes, once its real reader has loaded it, with the trained one."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._clients.neural_network.checks.explain_layer_errors import error_summary_line, nested_tensors
from raysim._clients.neural_network.pack_multiple_inputs import network_call_arguments
from raysim._core.plugin import ConfigError

Inputs = Mapping[str, Tensor]
"""A network's arguments by keyword, examples first; "" stands for its first argument."""

CLOSE = 1e-3
"""Largest difference of outputs, relative to the largest output: programs may compute in another order."""
_CLOSE_IN_HALF = 0.1  # numbers of 16 bits have two or three digits, and every layer rounds
_ZERO = 1e-5  # what rounding leaves of outputs that cancel


@torch.no_grad()
def outputs(module: Any, inputs: Inputs) -> list[Tensor]:
    """Return all tensors that a network returns. It gets copies of the inputs, since it may change them."""
    args, named = network_call_arguments({name: t.clone() for name, t in inputs.items()})
    return nested_tensors(module(*args, **named))


def export_tolerance(module: torch.nn.Module) -> float:
    """Return the relative difference of outputs that rounding explains in this network."""
    half = any(p.dtype in (torch.bfloat16, torch.float16) for p in module.parameters())
    return _CLOSE_IN_HALF if half else CLOSE


def are_outputs_close(wanted: Sequence[Tensor], got: Sequence[Tensor], close: float = CLOSE) -> bool:
    """Return whether outputs have the same shapes, and differ by at most ``close`` times the largest finite one."""
    if [t.shape for t in wanted] != [t.shape for t in got]:
        return False
    for a, b in zip(wanted, got, strict=True):
        largest = float(a.nan_to_num(0, 0, 0).abs().max()) if a.is_floating_point() and a.numel() else 0.0
        if not torch.allclose(b.double(), a.double(), 0.0, close * largest + _ZERO, equal_nan=True):
            return False
    return True


def are_tensors_identical(a: Tensor, b: Tensor) -> bool:
    """Return whether ``b``, in the precision of ``a``, has its shape and values. NaN equals NaN."""
    b = b.to(a.device, a.dtype)
    return torch.equal(a, b) or (a.shape == b.shape and bool(((a == b) | (a.isnan() & b.isnan())).all()))


def load_onnx_model(file: Path) -> tuple[list[str], Callable[[dict[str, np.ndarray]], list[Any]]]:
    """Load an ONNX file with onnxruntime or, if that is not installed, with onnx's reference evaluator.

    Returns:
        The names of its inputs, and a function from inputs by name to all outputs.
    """
    try:
        import onnxruntime
    except ImportError:
        from onnx.reference import ReferenceEvaluator

        reader: Any = ReferenceEvaluator(str(file))
        return list(reader.input_names), lambda feed: reader.run(None, feed)
    onnxruntime.disable_telemetry_events()
    options = onnxruntime.SessionOptions()
    options.log_severity_level = 4  # errors are raised, so they need not be printed
    options.intra_op_num_threads = torch.get_num_threads()
    reader = onnxruntime.InferenceSession(str(file), options, providers=["CPUExecutionProvider"])
    return [given.name for given in reader.get_inputs()], lambda feed: reader.run(None, feed)


@contextmanager
def explain_export_errors(
    what: str, advice: str = "Its weights can still be saved as .safetensors."
) -> Iterator[None]:
    """Turn errors of other packages' writers and readers into a ConfigError, and hide their warnings."""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            yield
    except (ConfigError, OSError):
        raise
    except Exception as error:  # network, writer and reader may raise anything
        raise ConfigError(f"{what}: {error_summary_line(error)}. {advice}") from error

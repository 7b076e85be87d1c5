"""Explain errors and differences in a user's network, naming the layer that causes them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor, nn

from raysim._core.plugin import ConfigError

INTEGERS = (torch.int64, torch.int32, torch.int16, torch.uint8, torch.bool)
OFFSET = "storage_offset"  # torch.view_as_complex mentions it if a parameter is part of a row
COMPLEX = (
    "Use torch.complex(w[..., 0], w[..., 1]) instead of torch.view_as_complex(w), which depends on the memory layout "
    "of w."
)
ON_TWO_DEVICES = re.compile(
    r"same device|should be the same$|input and weight tensors|expected device", re.I | re.M
)
"""torch's errors for an operation with tensors on the CPU and on a GPU."""


# ---- errors ------------------------------------------------------------------------------------------------------


def call_explaining_errors(module: nn.Module, call: Callable[[], Any], inputs: Mapping[str, Tensor]) -> Any:
    """Return ``call()``, which runs ``module`` on ``inputs`` for the first time.

    Raises:
        ConfigError: the call failed; the message gives the layer, the inputs' shapes and advice.
    """
    try:
        return call()
    except Exception as error:  # a user's network may raise anything
        where = find_failing_layer(module, call) or "its forward, the first time only"
        shown = "; ".join(
            f"{name} {str(t.dtype).removeprefix('torch.')} {list(t.shape)}".strip()
            for name, t in inputs.items()
        )
        raise ConfigError(
            f"The model fails on the data's inputs ({shown}, examples first) in {where}: {error_summary_line(error)}. "
            f"{_advice_for_error(module, inputs, str(error))}"
        ) from error


@contextmanager
def explain_gradient_errors() -> Iterator[None]:
    """Explain errors in computing a gradient with respect to the network's parameters.

    Raises:
        ConfigError: the computation failed; the message gives advice.
    """
    try:
        yield
    except ConfigError:
        raise
    except Exception as error:  # a user's network may raise anything
        if "does not require grad" in str(error):
            raise ConfigError(
                "The loss depends on no trainable parameter of the model, so nothing would be learned. Look in forward "
                "and in the loss for torch.no_grad(), detach(), .data, .item(), numpy or argmax, and remove them."
            ) from None
        advice = "Use operations that torch can differentiate, and change no tensor in place that the gradient needs."
        if OFFSET in str(error):
            advice = COMPLEX
        if "use_reentrant" in str(error):
            advice = "Call torch.utils.checkpoint with use_reentrant=False, or remove it."
        raise ConfigError(
            f"The gradient of the model's loss cannot be computed: {error_summary_line(error)}. {advice}"
        ) from error


def error_summary_line(error: BaseException) -> str:
    """Return the type and first line of an error, without a full stop."""
    lines = str(error).strip().splitlines()
    text = f"{type(error).__name__}: {lines[0]}" if lines else type(error).__name__
    return (text if len(text) <= 200 else text[:197] + "...").rstrip(".")


def find_failing_layer(module: nn.Module, call: Callable[[], Any]) -> str:
    """Return the innermost layer that is running when ``call`` fails, described; "" if none is, or if it succeeds."""
    running: list[str] = []
    hooks = []
    for name, layer in module.named_modules():
        shown = f"layer '{name}' ({type(layer).__name__})" if name else f"{type(layer).__name__}.forward"
        enter = lambda _layer, _inputs, shown=shown: running.append(shown)
        leave = lambda _layer, _inputs, _output: running.pop() and None
        hooks += [layer.register_forward_pre_hook(enter), layer.register_forward_hook(leave)]
    try:
        call()
    except Exception:
        return running[-1] if running else ""
    finally:
        for hook in hooks:
            hook.remove()
    return ""


def _advice_for_error(module: nn.Module, inputs: Mapping[str, Tensor], text: str) -> str:
    if OFFSET in text:
        return COMPLEX
    if ON_TWO_DEVICES.search(text):
        return "raysim chooses the device. In forward, remove .cuda() and .to('cuda'), or use the device of the inputs."
    tensors = [*module.named_parameters(), *module.named_buffers()]
    other = [f"'{n}' is {t.dtype}" for n, t in tensors if t.is_floating_point() and t.dtype != torch.float32]
    if other and "dtype" in text:
        other_text = other[0].replace("torch.", "")
        return f"The model's {other_text}, but raysim computes in float32: call .float() on the network."
    if "unexpected keyword argument" in text:
        given = ", ".join(name or "x" for name in inputs)
        return f"Inputs are passed by name: the network's forward must be forward(self, {given})."
    embeds = any(isinstance(layer, (nn.Embedding, nn.EmbeddingBag)) for layer in module.modules())
    tokens = {name: t for name, t in inputs.items() if t.dtype in INTEGERS and t.dtype != torch.bool}
    if embeds and tokens and "index out of range" in text:
        ranges = " and ".join(
            f"{name or 'tokens'} from {int(t.min())} to {int(t.max())}" for name, t in tokens.items()
        )
        most = max(int(t.max()) for t in tokens.values()) + 1
        return f"The inputs are {ranges}: an nn.Embedding for them needs {most} rows."
    if tokens and len(tokens) == len(inputs) and not embeds:
        return "The inputs are integers; unless they are tokens, convert them with np.asarray(x, np.float32)."
    if not tokens and embeds and "indices" in text:
        return "An nn.Embedding needs integers: convert tokens with np.asarray(x, np.int64)."
    if any(t.is_floating_point() and t.dtype != torch.float32 for t in inputs.values()):
        return "raysim computes in float32: convert the inputs with np.asarray(x, np.float32)."
    return "Change the model, or the shape or type of the inputs."


# ---- differences between two calls -------------------------------------------------------------------------------


Calls = list[tuple[str, list[Tensor], list[Tensor], Tensor]]
"""For each layer call, innermost first: name, inputs, outputs, and the state of torch's generator after it."""


def find_differing_layer(
    module: nn.Module,
    call: Callable[[], Any],
    again: Callable[[], Any],
    tolerance: float = 0.0,
    skip: int = 0,
) -> str:
    """Return the innermost layer that has equal inputs but different outputs in two calls, described.

    Args:
        module: the network.
        call: runs it.
        again: runs it again, possibly with more examples after those of the first call.
        tolerance: see ``equal``.
        skip: number of first examples that differ between the calls, and are not compared.
    """
    first, second = record_layer_calls(module, call), record_layer_calls(module, again)
    differing = [
        a[0]
        for a, b in zip(first, second, strict=False)
        if equal(drop_first_examples(a[1], skip), drop_first_examples(b[1], skip), tolerance)
        and not equal(drop_first_examples(a[2], skip), drop_first_examples(b[2], skip), tolerance)
    ]
    return describe_first_layer(differing)


def record_layer_calls(module: nn.Module, call: Callable[[], Any]) -> Calls:
    """Run ``call`` and return the inputs and outputs of every layer."""
    names = {layer: name for name, layer in module.named_modules()}
    calls: Calls = []

    def record(layer: nn.Module, args: Any, named: Any, out: Any) -> None:
        copies = lambda value: [t.clone() for t in nested_tensors(value)]
        calls.append((names[layer], copies([args, named]), copies(out), torch.get_rng_state()))

    hooks = [layer.register_forward_hook(record, with_kwargs=True) for layer in names]
    try:
        with torch.no_grad():
            call()
    finally:
        for hook in hooks:
            hook.remove()
    return calls


def describe_first_layer(names: list[str]) -> str:
    """Describe the first of some layers; "forward pass" for the network itself, or if there is none."""
    return f"layer '{names[0]}'" if names and names[0] else "forward pass"


def nested_tensors(value: Any) -> list[Tensor]:
    """Return every tensor in nested tuples, lists and dicts."""
    if isinstance(value, Tensor):
        return [value]
    if isinstance(value, dict):
        value = list(value.values())
    return [t for part in value for t in nested_tensors(part)] if isinstance(value, (tuple, list)) else []


def drop_first_examples(tensors: list[Tensor], examples: int) -> list[Tensor]:
    """Return tensors without their first examples."""
    return [t[examples:] for t in tensors if t.dim()] if examples else tensors


def equal(a: list[Tensor], b: list[Tensor], tolerance: float = 0.0) -> bool:
    """Return whether two lists of tensors are equal; NaN equals NaN.

    Args:
        a: tensors.
        b: tensors to compare them with; additional examples in them are ignored.
        tolerance: largest difference relative to the largest entry; 0 compares bits.
    """
    return len(a) == len(b) and all(
        _are_tensors_close(x, _crop_to_shape(y, x), tolerance) for x, y in zip(a, b, strict=True)
    )


def _crop_to_shape(longer: Tensor, like: Tensor) -> Tensor:
    """Cut a tensor to the shape of another, along whichever axis the examples are."""
    return longer[tuple(slice(n) for n in like.shape)] if longer.dim() == like.dim() else longer


def _are_tensors_close(x: Tensor, y: Tensor, tolerance: float) -> bool:
    if x.shape != y.shape or not x.numel():
        return x.shape == y.shape
    if torch.equal(x, y):  # without copies
        return True
    x, y = (t.nan_to_num() if t.is_floating_point() else t for t in (x, y))
    if tolerance == 0 or not x.is_floating_point():
        return torch.equal(x, y)
    return bool((x - y).abs().max() <= tolerance * x.abs().max())

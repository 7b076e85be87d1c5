"""Draw a network's random numbers from a client's key, an int64 seed, instead of torch's global generator.

A network may use dropout layers, ``F.dropout``, attention with dropout, ``torch.rand`` or ``x.bernoulli_()`` in its
forward pass. Torch draws all of these from one generator per process, so the numbers would depend on which clients
trained before; ``vmap`` does not support it either.

Instead, ``replace_dropout`` swaps ``nn.Dropout`` for layers with masks from the key, and inside ``KeyedRandomness``
torch's functions return hashes of (key, number of the draw, position). Positions count example by example, so an
example's numbers do not depend on the examples after it.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional as F

from raysim._clients.neural_network import dropout_keys
from raysim._clients.neural_network.layers.function_overrides import ReplacedFunctions
from raysim._clients.neural_network.layers.recurrent import is_packed_sequence_call
from raysim._core import streams
from raysim._core.plugin import ConfigError

ALPHA = 1.7580993408473766
"""Alpha dropout sets dropped units to -ALPHA, the limit of SELU (Klambauer et al. 2017, arXiv:1706.02515)."""


def draw_batch_axis_first(
    axis: int, shape: Sequence[int], draw: Callable[[tuple[int, ...]], Tensor]
) -> Tensor:
    """Return random numbers drawn with ``axis`` outermost, so that an example's do not depend on the batch size.

    Args:
        axis: the axis of the examples.
        shape: shape of the result.
        draw: returns random numbers of a given shape.
    """
    if axis == 0:
        return draw(tuple(shape))
    first = (shape[axis], *shape[:axis], *shape[axis + 1 :])
    return draw(first).movedim(0, axis)


# ---- dropout layers ----------------------------------------------------------------------------------------------


class StreamDropout(nn.Module):
    """Dropout with a mask that is a hash of (client's key, layer, position).

    Args:
        p: probability of dropping a unit.
        layer: number of the layer, so that layers drop independently.
    """

    key: Tensor

    def __init__(self, p: float, layer: int) -> None:
        super().__init__()
        self.p, self.layer = p, layer
        # The axis of the examples in each call of a forward pass, and the number of the next call:
        self.axes: tuple[int, ...] = (0,)
        self.use = 0
        self.register_buffer("key", torch.zeros((), dtype=torch.int64))

    def forward(self, x: Tensor) -> Tensor:
        """Drop units in training mode."""
        if not self.training or self.p == 0:
            return x
        parts, axis = (self.key, self.layer), self.axes[0]
        if len(self.axes) > 1:
            parts, axis = ((streams.key(*parts), self.use) if self.use else parts), self.axes[self.use]
            self.use = (self.use + 1) % len(self.axes)
        mask = lambda *values: draw_batch_axis_first(
            axis, x.shape, lambda s: dropout_keys.mask(parts, self.p, values, *s)
        )
        if self.p == 1:
            return x * 0
        if x.dtype == torch.float32:  # bit for bit the same as the last line, in one operation
            return x / mask(math.inf, 1 - self.p)
        return x * mask(0.0, 1.0).to(x.dtype) / (1 - self.p)

    def copy_with_key(self, key: Tensor) -> StreamDropout:
        """Return a new layer with the masks that this one has for a key."""
        layer = StreamDropout(self.p, self.layer)
        layer.axes, layer.key = self.axes, key
        return layer


def use_dropout_key(layers: Collection[StreamDropout], key: Tensor | None) -> AbstractContextManager[None]:
    """Return a context in which the layers draw from this key; with None they keep their present keys."""
    return _swap_dropout_keys(layers, key) if layers and key is not None else nullcontext()


@contextmanager
def _swap_dropout_keys(layers: Collection[StreamDropout], key: Tensor) -> Iterator[None]:
    before = [layer._buffers["key"] for layer in layers]
    for layer in layers:
        layer._buffers["key"] = key  # setting the attribute takes twenty times as long
    try:
        yield
    finally:
        for layer, previous in zip(layers, before, strict=True):
            layer._buffers["key"] = previous


def replace_dropout(module: nn.Module) -> dict[str, StreamDropout]:
    """Replace every ``nn.Dropout`` of a network, also where it is used under several names.

    Layers that override ``forward`` stay; they draw through torch's functions.

    Returns:
        The new layers by their first name.
    """
    plain = {
        name: layer
        for name, layer in module.named_modules()
        if isinstance(layer, nn.Dropout) and type(layer).forward is nn.Dropout.forward
    }
    ours: dict[nn.Module, StreamDropout] = {
        layer: StreamDropout(layer.p, number) for number, layer in enumerate(plain.values())
    }
    for old, new in ours.items():
        new.train(old.training)
        vars(new).update({name: held for name, held in vars(old).items() if "hook" in name})
    for parent in list(module.modules()):
        for name, child in parent._modules.items():
            if child in ours:
                parent._modules[name] = ours[child]
    return {name: ours[layer] for name, layer in plain.items()}


# ---- torch's functions -------------------------------------------------------------------------------------------


class KeyedRandomness(ReplacedFunctions):
    """A context in which torch's random functions draw from a key.

    Args:
        key: int64, a scalar (one per client under ``vmap``).
        axes: the axis of the examples in each draw, in order; 0 for further draws.
    """

    purpose = "network"
    caller = "The model calls torch.{} in its forward pass"

    def __init__(self, key: Tensor, axes: Sequence[int] = ()) -> None:
        super().__init__(_REPLACEMENTS)
        self.key, self.axes = key, axes
        self.shapes: list[tuple[int, ...]] = []

    def __torch_function__(self, func: Any, types_: Any, args: Any = (), kwargs: Any = None) -> Any:
        """Dispatch a torch call. Common deterministic functions skip the look-up, since every call passes here."""
        if func in _WITHOUT_DRAWS:
            return func(*args, **kwargs) if kwargs else func(*args)
        return super().__torch_function__(func, types_, args, kwargs)

    def replacement(self, function: Any) -> Callable[..., Any] | None:
        """Return a function that draws from the key.

        Raises:
            ConfigError: there is none for this random function.
        """
        if function in _REFUSED:
            raise ConfigError(
                f"{self.caller.format(function.__name__)}, which raysim cannot draw from a "
                "client's key, as it does for dropout, torch.rand, torch.randn and torch.bernoulli."
            )
        keyed = super().replacement(function)
        return None if keyed is None else functools.partial(keyed, self)

    def uniform(self, shape: Sequence[int]) -> Tensor:
        """Return uniform float32 numbers in [0, 1)."""
        return self._next(lambda parts, *sizes: streams.uniform(streams.key(*parts), *sizes), shape)

    def normal(self, shape: Sequence[int]) -> Tensor:
        """Return standard normal float32 numbers."""
        return self._next(lambda parts, *sizes: streams.normal(streams.key(*parts), *sizes), shape)

    def keeps(self, shape: Sequence[int], p: float, value: float = 1.0) -> Tensor:
        """Return a float32 dropout mask: 0 with probability ``p``, and ``value`` otherwise."""
        return self._next(lambda parts, *sizes: dropout_keys.mask(parts, p, (0.0, value), *sizes), shape)

    def _next(self, draw: Callable[..., Tensor], shape: Sequence[int]) -> Tensor:
        number, shape = len(self.shapes), tuple(int(n) for n in shape)
        self.shapes.append(shape)
        parts = (self.key, self.purpose, number)
        if not shape:
            return draw(parts, 1)[0]
        axis = self.axes[number] if number < len(self.axes) else 0
        return draw_batch_axis_first(axis, shape, lambda s: draw(parts, *s))


# Every replacement gets the KeyedRandomness first, then the arguments of torch's function.


def _size(size: tuple[Any, ...], named: dict[str, Any]) -> tuple[int, ...]:
    given = named.pop("size", None)
    size = (given,) if given is not None else size
    return tuple(size[0]) if len(size) == 1 and not isinstance(size[0], int) else tuple(size)


def _to_requested_dtype_device(values: Tensor, like: Tensor | None, named: dict[str, Any]) -> Tensor:
    """Convert numbers to the dtype and device that the caller requests."""
    dtype = named.get("dtype") or (torch.get_default_dtype() if like is None else like.dtype)
    device = named.get("device") or (like.device if like is not None else values.device)
    return values.to(device=device, dtype=dtype)


def _rand(draws: KeyedRandomness, *size: Any, **named: Any) -> Tensor:
    return _to_requested_dtype_device(draws.uniform(_size(size, named)), None, named)


def _randn(draws: KeyedRandomness, *size: Any, **named: Any) -> Tensor:
    return _to_requested_dtype_device(draws.normal(_size(size, named)), None, named)


def _rand_like(draws: KeyedRandomness, x: Tensor, **named: Any) -> Tensor:
    return _to_requested_dtype_device(draws.uniform(x.shape), x, named)


def _randn_like(draws: KeyedRandomness, x: Tensor, **named: Any) -> Tensor:
    return _to_requested_dtype_device(draws.normal(x.shape), x, named)


def _bernoulli(draws: KeyedRandomness, x: Tensor, p: float | None = None, *, generator: Any = None) -> Tensor:
    return (draws.uniform(x.shape) < (x if p is None else p)).to(x.dtype)


def _bernoulli_(draws: KeyedRandomness, x: Tensor, p: Any = 0.5, *, generator: Any = None) -> Tensor:
    return x.copy_((draws.uniform(x.shape) < p).to(x.dtype))


def _uniform_(draws: KeyedRandomness, x: Tensor, low: float = 0, high: float = 1, **named: Any) -> Tensor:
    low, high = named.get("from", low), named.get("to", high)
    return x.copy_(low + (high - low) * draws.uniform(x.shape))


def _normal_(
    draws: KeyedRandomness, x: Tensor, mean: float = 0, std: float = 1, *, generator: Any = None
) -> Tensor:
    return x.copy_(mean + std * draws.normal(x.shape))


def _normal(draws: KeyedRandomness, mean: Any, std: Any = 1.0, *size: Any, **named: Any) -> Tensor:
    given = _size(size, named) if size or "size" in named else None
    shape = given or torch.broadcast_shapes(*(v.shape for v in (mean, std) if isinstance(v, Tensor)))
    return mean + std * draws.normal(shape)


def _exponential_(draws: KeyedRandomness, x: Tensor, lambd: float = 1, *, generator: Any = None) -> Tensor:
    return x.copy_(-torch.log1p(-draws.uniform(x.shape)).clamp(max=-(2.0**-25)) / lambd)


def _randint(draws: KeyedRandomness, *bounds_and_size: Any, **named: Any) -> Tensor:
    *bounds, size = (*bounds_and_size, named["size"]) if "size" in named else bounds_and_size
    low, high = (named.get("low", 0), named["high"]) if not bounds else (0, *bounds)[-2:]
    whole = (low + draws.uniform(tuple(size)) * (high - low)).floor().clamp(max=high - 1)
    return whole.to(named.get("dtype") or torch.int64)


def _randperm(draws: KeyedRandomness, n: int, **named: Any) -> Tensor:
    return torch.argsort(draws.uniform((n,)), stable=True)


def _dropout(draws: KeyedRandomness, x: Tensor, p: float, train: bool) -> Tensor:
    return x if not train or p == 0 else x * _scaled_dropout_mask(draws, x.shape, p, x.dtype)


def _functional_dropout(
    draws: KeyedRandomness, input: Tensor, p: float = 0.5, training: bool = True, inplace: bool = False
) -> Tensor:
    if not 0 <= p <= 1:
        return F.dropout(input, p)  # raises torch's error
    return (_dropout_ if inplace else _dropout)(draws, input, p, training)


def _dropout_(draws: KeyedRandomness, x: Tensor, p: float, train: bool) -> Tensor:
    return x if not train or p == 0 else x.mul_(_scaled_dropout_mask(draws, x.shape, p, x.dtype))


def _scaled_dropout_mask(
    draws: KeyedRandomness, shape: Sequence[int], p: float, dtype: torch.dtype
) -> Tensor:
    """Return the factors of a dropout: 0 and 1 / (1 - p), divided in float32."""
    factors = draws.keeps(shape, p, _float32_reciprocal(1 - p) if p < 1 else 0.0)
    return factors if dtype == torch.float32 else factors.to(dtype)


@functools.lru_cache(maxsize=64)
def _float32_reciprocal(share: float) -> float:
    return float(np.float32(1) / np.float32(share))


def _channel_mask_shape(x: Tensor) -> tuple[int, ...]:
    return (*x.shape[:2], *[1] * (x.dim() - 2))


def _feature_dropout(draws: KeyedRandomness, x: Tensor, p: float, train: bool) -> Tensor:
    return x if not train or p == 0 else x * _scaled_dropout_mask(draws, _channel_mask_shape(x), p, x.dtype)


def _feature_dropout_(draws: KeyedRandomness, x: Tensor, p: float, train: bool) -> Tensor:
    return x.copy_(_feature_dropout(draws, x, p, train))


def _apply_alpha_dropout(draws: KeyedRandomness, x: Tensor, p: float, shape: Sequence[int]) -> Tensor:
    if p == 1:
        return x * 0
    keep = draws.keeps(shape, p).to(x.dtype)
    a = 1 / math.sqrt((1 - p) * (1 + p * ALPHA**2))
    return (x * keep + (keep - 1) * ALPHA) * a + a * ALPHA * p


def _alpha_dropout(draws: KeyedRandomness, x: Tensor, p: float, train: bool) -> Tensor:
    return x if not train or p == 0 else _apply_alpha_dropout(draws, x, p, x.shape)


def _feature_alpha_dropout(draws: KeyedRandomness, x: Tensor, p: float, train: bool) -> Tensor:
    return x if not train or p == 0 else _apply_alpha_dropout(draws, x, p, _channel_mask_shape(x))


def _alpha_dropout_(draws: KeyedRandomness, x: Tensor, p: float, train: bool) -> Tensor:
    return x.copy_(_alpha_dropout(draws, x, p, train))


def _feature_alpha_dropout_(draws: KeyedRandomness, x: Tensor, p: float, train: bool) -> Tensor:
    return x.copy_(_feature_alpha_dropout(draws, x, p, train))


def _native_dropout(draws: KeyedRandomness, x: Tensor, p: float, train: bool | None) -> tuple[Tensor, Tensor]:
    if not train or p == 0:
        return x, torch.ones_like(x, dtype=torch.bool)
    factors = _scaled_dropout_mask(draws, x.shape, p, x.dtype)
    return x * factors, factors > 0


def _rrelu(
    draws: KeyedRandomness,
    x: Tensor,
    lower: float = 1 / 8,
    upper: float = 1 / 3,
    training: bool = False,
    generator: Any = None,
) -> Tensor:
    if not training:
        return F.leaky_relu(x, (lower + upper) / 2)
    slope = (lower + (upper - lower) * draws.uniform(x.shape)).to(x.dtype)
    return torch.where(x <= 0, x * slope, x)


def _rrelu_(draws: KeyedRandomness, x: Tensor, *rest: Any, **named: Any) -> Tensor:
    return x.copy_(_rrelu(draws, x, *rest, **named))


def _attention_with_dropout(
    draws: KeyedRandomness,
    query: Tensor,
    key: Tensor,
    value: Tensor,
    attn_mask: Tensor | None = None,
    dropout_p: float = 0.0,
    is_causal: bool = False,
    scale: float | None = None,
    enable_gqa: bool = False,
) -> Tensor:
    """Return softmax(Q K^T / sqrt(d) + mask) V with dropout of the weights, as torch's documentation defines it."""
    if dropout_p == 0:
        return F.scaled_dot_product_attention(
            query, key, value, attn_mask, 0.0, is_causal, scale=scale, enable_gqa=enable_gqa
        )
    if enable_gqa:
        key, value = (t.repeat_interleave(query.shape[-3] // t.shape[-3], -3) for t in (key, value))
    factor = 1 / math.sqrt(query.shape[-1]) if scale is None else scale
    scores = (query * factor) @ key.transpose(-2, -1)
    if is_causal:
        attn_mask = torch.ones(scores.shape[-2:], dtype=torch.bool, device=scores.device).tril()
    if attn_mask is not None and attn_mask.dtype == torch.bool:
        scores = scores.masked_fill(~attn_mask, -torch.inf)
    elif attn_mask is not None:
        scores = scores + attn_mask
    # A query without any key, such as padding, gets 0 from torch:
    no_key = (scores == -torch.inf).all(-1, keepdim=True)
    weights = scores.masked_fill(no_key, 0).softmax(-1).masked_fill(no_key, 0)
    return _dropout(draws, weights, dropout_p, True) @ value


def _rnn_with_keyed_dropout(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a replacement for ``torch.lstm``, ``gru`` or ``rnn`` with dropout between its layers.

    Torch computes all layers in one call and draws the masks inside. The replacement calls torch layer by layer, with
    dropout in between.
    """

    def run(draws: KeyedRandomness, x: Tensor, *rest: Any) -> Any:
        packed = is_packed_sequence_call(rest)
        hx, weights, bias, layers, p, train, both = rest[1:] if packed else rest[:-1]
        if not train or p == 0 or layers == 1:
            return function(x, *rest)
        if packed:
            raise ConfigError(
                "The model uses dropout between the recurrent layers of packed sequences, whose order depends on all "
                "lengths in the batch (pack_padded_sequence)."
            )
        ends, per, rows = [], len(weights) // layers, 2 if both else 1
        for k in range(layers):
            if k > 0:
                x = x * (draws.keeps(x.shape, p) / (1 - p) if p < 1 else 0.0)
            begin = _layer_initial_states(hx, slice(k * rows, (k + 1) * rows))
            x, *end = function(x, begin, weights[k * per : (k + 1) * per], bias, 1, 0.0, True, both, rest[-1])
            ends.append(end)
        return x, *(torch.cat(parts) for parts in zip(*ends, strict=True))

    return run


def _layer_initial_states(hx: Any, rows: slice) -> Any:
    """Return the initial states of one layer; an LSTM has two."""
    return hx[rows] if isinstance(hx, Tensor) else tuple(part[rows] for part in hx)


_REPLACEMENTS: dict[Any, Callable[..., Any]] = {
    torch.rand: _rand,
    torch.randn: _randn,
    torch.rand_like: _rand_like,
    torch.randn_like: _randn_like,
    torch.bernoulli: _bernoulli,
    torch.normal: _normal,
    torch.randint: _randint,
    torch.randperm: _randperm,
    Tensor.bernoulli: _bernoulli,
    Tensor.bernoulli_: _bernoulli_,
    Tensor.uniform_: _uniform_,
    Tensor.normal_: _normal_,
    Tensor.exponential_: _exponential_,
    F.scaled_dot_product_attention: _attention_with_dropout,
    F.dropout: _functional_dropout,
    torch.dropout: _dropout,
    torch.dropout_: _dropout_,
    torch.feature_dropout: _feature_dropout,
    torch.feature_dropout_: _feature_dropout_,
    torch.alpha_dropout: _alpha_dropout,
    torch.alpha_dropout_: _alpha_dropout_,
    torch.feature_alpha_dropout: _feature_alpha_dropout,
    torch.feature_alpha_dropout_: _feature_alpha_dropout_,
    torch.native_dropout: _native_dropout,
    torch.rrelu: _rrelu,
    torch.rrelu_: _rrelu_,
    **{
        function: _rnn_with_keyed_dropout(function)
        for function in (torch.lstm, torch.gru, torch.rnn_tanh, torch.rnn_relu)
    },
}
_WITHOUT_DRAWS = {
    *(F.linear, F.conv2d, F.max_pool2d, F.avg_pool2d, F.batch_norm, F.group_norm, F.layer_norm),
    *(F.relu, F.leaky_relu, F.gelu, torch.tanh, torch.sigmoid, F.softmax, F.log_softmax),
}
_REFUSED = {
    *(torch.multinomial, torch.poisson, torch.binomial, torch.randint_like),
    *(Tensor.multinomial, Tensor.geometric_, Tensor.cauchy_, Tensor.log_normal_, Tensor.random_),
}

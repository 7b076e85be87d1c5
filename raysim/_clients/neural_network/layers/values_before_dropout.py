"""Finds what a tensor of a forward pass would be without the dropout that it has just passed."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F
from torch.overrides import TorchFunctionMode

from raysim._clients.neural_network.keyed_random_functions import StreamDropout
from raysim._core.machine.torch_internals import BatchNorm, tree_flatten, tree_unflatten

_DROPOUTS = {
    *(F.dropout, F.dropout1d, F.dropout2d, F.dropout3d, F.alpha_dropout, F.feature_alpha_dropout),
    *(torch.dropout, torch.feature_dropout, torch.alpha_dropout, torch.feature_alpha_dropout),
    *(torch.dropout_, torch.feature_dropout_, torch.alpha_dropout_, torch.feature_alpha_dropout_),
}
_JOINS = {torch.cat, torch.concat, torch.concatenate, torch.hstack, torch.stack}
_BY_UNIT = {F.layer_norm, F.group_norm, F.rms_norm, F.prelu}


class Undropped(TorchFunctionMode):
    """Follows the results of dropout through activations, normalisation, pooling, concatenation and changes of shape.

    Any other function of several tensors, such as a linear layer, ends the trail. The functions are called again only
    for the tensor that is asked for.
    """

    def __init__(self) -> None:
        super().__init__()
        # By id. The tensor itself is kept so that no other gets its id.
        self._trails: dict[int, tuple[Tensor, Callable[[], Tensor]]] = {}

    @contextlib.contextmanager
    def track_forward_calls(self, module: nn.Module) -> Iterator[None]:
        """Follow the calls of a network in this context."""
        # Hooks enter this mode last, so that it sees dropout before KeyedRandomness replaces it.
        enter = lambda *_: self.__enter__() and None
        leave = lambda *_: self.__exit__(None, None, None)
        root = module.module if isinstance(module, nn.DataParallel) else module
        with contextlib.ExitStack() as hooks:
            hooks.enter_context(root.register_forward_pre_hook(enter, prepend=True))
            hooks.enter_context(root.register_forward_hook(leave, always_call=True))
            for layer in module.modules():
                if isinstance(layer, StreamDropout):
                    hooks.enter_context(layer.register_forward_hook(self._after_dropout, with_kwargs=True))
                if isinstance(layer, BatchNorm):
                    hooks.enter_context(layer.register_forward_hook(self._after_batch_norm, with_kwargs=True))
            yield

    def source(self, x: Tensor) -> Callable[[], Tensor]:
        """Return a function that computes the tensor as it is now, but without dropout. Call it after the pass."""
        return self._trails[id(x)][1] if id(x) in self._trails else lambda: x

    def _after_dropout(self, layer: nn.Module, args: Any, named: dict[str, Any], out: Tensor) -> None:
        (x,) = (*args, *named.values())
        if out is not x:
            self._trails[id(out)] = out, self.source(x)

    def _after_batch_norm(self, layer: Any, args: Any, named: dict[str, Any], out: Tensor) -> None:
        """Normalise by the statistics of the dropped batch, since these are what evaluation uses."""
        (x,) = (*args, *named.values())
        self._trails.pop(id(out), None)
        if id(x) not in self._trails or (layer.training and x.numel() == x.shape[1]):
            return
        source = self.source(x)
        tensors = layer.running_mean, layer.running_var, layer.weight, layer.bias  # the client's only now
        by_batch = layer.training or layer.running_mean is None
        dropped = x.clone()

        def again() -> Tensor:
            mean_F, var_F, weight_F, bias_F = tensors
            undropped = source()
            if by_batch:
                var_F, mean_F = torch.var_mean(dropped.movedim(1, 0).flatten(1), 1, correction=0)
                # A unit that is rarely active may have been dropped wherever it is, and then has no variance.
                var_F = var_F.maximum(undropped.movedim(1, 0).flatten(1).var(1, correction=0))
            z_F = (undropped.movedim(1, -1) - mean_F) * (var_F + layer.eps).rsqrt()
            z_F = z_F if weight_F is None else z_F * weight_F
            return (z_F if bias_F is None else z_F + bias_F).movedim(-1, 1)

        self._trails[id(out)] = out, again

    def __torch_function__(self, func: Any, types_: Any, args: Any = (), kwargs: Any = None) -> Any:
        """Call the function, and note how to compute its result without dropout."""
        kwargs = kwargs or {}
        if func in _DROPOUTS:
            x = args[0] if args else kwargs["input"]
            before = self.source(x if id(x) in self._trails else x.clone())  # the dropout may be in place
            out = func(*args, **kwargs)
            self._trails[id(out)] = out, before
            return out
        out = func(*args, **kwargs)
        if not self._trails or not isinstance(out, Tensor):
            return out
        leaves, structure = tree_flatten((args, kwargs))
        tensors = {place: leaf for place, leaf in enumerate(leaves) if isinstance(leaf, Tensor)}
        if not any(id(x) in self._trails for x in tensors.values()):
            return out
        sources = {place: self.source(x) for place, x in tensors.items()}
        self._trails.pop(id(out), None)

        def again() -> Tensor:
            values = [sources[i]().clone() if i in sources else leaf for i, leaf in enumerate(leaves)]
            args, kwargs = tree_unflatten(values, structure)
            return func(*args, **kwargs)

        if len(tensors) == 1 or func in _JOINS or func in _BY_UNIT:
            self._trails[id(out)] = out, again
        return out

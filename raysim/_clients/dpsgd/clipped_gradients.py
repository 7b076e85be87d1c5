"""The sum of the gradients of single examples, each clipped, in the fastest of three ways that suits the network.

- by layer: one backward pass for the batch, and a formula for each layer (``neural_network/per_example_gradients.py``);
- stacked: each example passes the network alone, many at once by ``vmap``;
- in a loop: each example passes the network alone, one after the other.

The last suits every network. The others are compared with autograd on a few examples first.
"""

from __future__ import annotations

import functools
import warnings
from collections.abc import Callable, Iterable

import torch
from torch import Tensor
from torch.func import grad_and_value, vmap

from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.neural_network.functional_call import ClientLoss, NetworkFunction, perturbed_parameters
from raysim._clients.neural_network.layers.vmap_attention import disable_hf_mask_skipping
from raysim._clients.neural_network.layers.vmap_replacements import stackable
from raysim._clients.neural_network.per_example_gradients import (
    DenseGradients,
    Gradients,
    Unsuited,
    example_gradients,
)
from raysim._clients.rule_defined_loss import BlockLoss
from raysim._core import streams

NUMBERS = {"cpu": 1 << 22, "cuda": 1 << 26}
"""Numbers in the activations and gradients of the examples that are computed at once."""
TRIED = 3
CLOSE = 1e-2  # relative error that counts as rounding, which may be that of TF32

Found = tuple[Tensor, dict[str, Gradients]]
"""The sum of some examples' losses, and their gradients by parameter."""
Way = Callable[[Tensor, Tensor, Tensor, Tensor | None], Found]


class ClippedGradientSummer:
    """Adds up clipped gradients of a network.

    Args:
        network: the network and its loss.
        x_n: ``TRIED`` inputs.
        y_n: their targets.

    Attributes:
        way: computes the gradients of some examples.
        at_once: the number of examples that it should be given.
    """

    def __init__(self, network: NetworkFunction, x_n: Tensor, y_n: Tensor) -> None:
        self.network, self.way, self.at_once = network, self.in_a_loop, 1
        self._few = (x_n, y_n)
        disable_hf_mask_skipping()
        autocast, network.autocast = network.autocast, False  # bfloat16 is too coarse to compare
        try:
            x_P, activations = perturbed_parameters(network), int(network.activations())
            for way in () if network.hooked else (self.by_layer, self.by_vmap):
                if numbers := self._probe_gradient_method(way, x_P, x_n, y_n):
                    self.way = way
                    self.at_once = max(1, NUMBERS[network.device.type] // (activations + numbers))
                    break
        finally:
            network.autocast = autocast

    def add(
        self,
        total_P: Tensor,
        x_P: Tensor,
        x_B: Tensor,
        y_B: Tensor,
        key: Tensor | None,
        clip: float,
        scale: float,
    ) -> Tensor:
        """Add scale Σ_i g_i min(1, clip / ||g_i||) to ``total_P``, and return the sum of the examples' losses."""
        try:
            loss, found = self.way(x_P, x_B, y_B, key)
        except Unsuited:  # a branch that the trial did not take
            keys = _per_example_random_keys(key, len(y_B))
            each = lambda b: (x_B[b : b + 1], y_B[b : b + 1], None if keys is None else keys[b])
            losses = [
                self._clip_and_accumulate(total_P, self.in_a_loop(x_P, *each(b)), clip, scale)
                for b in range(len(y_B))
            ]
            return torch.stack(losses).sum()
        return self._clip_and_accumulate(total_P, (loss, found), clip, scale)

    def add_clipped_for_rule_loss(
        self,
        total_P: Tensor,
        x_P: Tensor,
        batch: tuple[Tensor, Tensor, Tensor],
        loss: BlockLoss,
        clip: float,
        scale: float,
    ) -> Tensor:
        """As ``add``, for one client's loss from a rule; ``batch`` has inputs, targets and key.

        Each example is a batch of its own, so the function cannot let one change the gradient of another.
        """
        x_B, y_B, key = batch
        at_once = max(1, NUMBERS[self.network.device.type] // self.network.P)
        stacks = self._can_vectorise
        total = x_P.new_zeros(())
        with loss.of_client(0) as loss_at:
            for number, (x_n, y_n) in enumerate(zip(x_B.split(at_once), y_B.split(at_once), strict=True)):
                own = streams.key(key, number)
                if stacks and loss.observed.stacks:
                    try:
                        found = self.by_vmap(x_P, x_n, y_n, own, loss_at)
                    except Exception as error:  # the loop raises it again if the function itself is wrong
                        if is_out_of_memory(error):
                            raise
                        loss.observed.stacks = False
                    else:
                        total += self._clip_and_accumulate(total_P, found, clip, scale)
                        continue
                for example in zip(x_n.split(1), y_n.split(1), streams.bits(own, len(y_n)), strict=True):
                    total += self._clip_and_accumulate(
                        total_P, self.in_a_loop(x_P, *example, loss_at), clip, scale
                    )
        return total

    @functools.cached_property
    def _can_vectorise(self) -> bool:
        network = self.network
        return not network.hooked and bool(
            self._probe_gradient_method(self.by_vmap, perturbed_parameters(network), *self._few)
        )

    def _clip_and_accumulate(self, total_P: Tensor, found: Found, clip: float, scale: float) -> Tensor:
        loss, gradients = found
        factor_B = (clip / _per_example_gradient_norms(gradients.values())).clamp_(max=1).mul_(scale)
        totals = self.network.unflatten_parameters(total_P)
        for name, of_examples in gradients.items():
            of_examples.add_to(totals[name], factor_B)
        return loss

    # ---- the ways ----------------------------------------------------------------------------------------------

    def by_layer(self, x_P: Tensor, x_B: Tensor, y_B: Tensor, key: Tensor | None) -> Found:
        """Return the gradients from one backward pass."""
        network = self.network
        if network.loss.of_network:  # its examples pass the network under vmap
            raise Unsuited
        network.train(True)
        network.on_cpu.active = not network.facts.replaced  # replaced functions have no formulas
        with network.parameters.at(network.unflatten_parameters(x_P), train=True) as state:
            loss = lambda: network.loss_at(state, x_B, y_B, None, key, by_example=True) * len(y_B)
            return network.strictly(example_gradients, loss, state, len(y_B))

    def by_vmap(
        self, x_P: Tensor, x_B: Tensor, y_B: Tensor, key: Tensor | None, loss_at: ClientLoss | None = None
    ) -> Found:
        """Return the summed loss and per-example gradients, by ``vmap`` over batches of one example."""
        network = self.network
        network.train(True)
        network.on_cpu.active = False
        of_batch = loss_at or network.loss_at
        loss = lambda state, x, y, key: of_batch(state, x.unsqueeze(0), y.unsqueeze(0), None, key)
        each = vmap(grad_and_value(loss), in_dims=(None, 0, 0, None if key is None else 0))
        # Torch's recurrent layers for CPUs cannot share their weights among the members of a stack.
        with stackable(network.device, network.autocast, "cuda" if network.recurrent else network.target):
            grads, loss_B = network.strictly(
                each, network.unflatten_parameters(x_P), x_B, y_B, _per_example_random_keys(key, len(y_B))
            )
        return loss_B.sum(), {name: DenseGradients(grad_B) for name, grad_B in grads.items()}

    def in_a_loop(
        self, x_P: Tensor, x_1: Tensor, y_1: Tensor, key: Tensor | None, loss_at: ClientLoss | None = None
    ) -> Found:
        """Return the gradient of a single example, by autograd."""
        network = self.network
        network.train(True)
        network.on_cpu.active = True
        with network.parameters.at(network.unflatten_parameters(x_P), train=True) as state:
            loss, grads, _ = network.gradients(state, x_1, y_1, key, loss_at=loss_at)
        return loss.detach(), {
            name: DenseGradients(g.unsqueeze(0)) for name, g in zip(state, grads, strict=True)
        }

    # ---- the trial ---------------------------------------------------------------------------------------------

    def _probe_gradient_method(self, way: Way, x_P: Tensor, x_n: Tensor, y_n: Tensor) -> int:
        """Return how many numbers a method stores per example's gradient; 0 if it fails or differs from autograd."""
        network = self.network
        key = streams.key(0, "clipped", device=network.device) if network.draws else None
        if way == self.by_vmap and NUMBERS[network.device.type] < 2 * network.P:
            return 0
        try:
            with warnings.catch_warnings():
                warnings.filterwarnings("error", ".*performance drop")  # vmap's loop is slower than ours
                way(
                    x_P, x_n[1:].clone(), y_n[1:], key
                )  # another axis may be as long as one of the two batches
                _, gradients = way(x_P, x_n.clone(), y_n, key)
            norm_n = _per_example_gradient_norms(gradients.values())
            for b, unit_n in enumerate(torch.eye(len(y_n), device=x_P.device)):
                apart_P = self._autograd_example_gradient(way, x_P, x_n, y_n, key, unit_n, b)
                norm = torch.linalg.vector_norm(apart_P)
                for name, of_examples in gradients.items():
                    of_examples.add_to(network.unflatten_parameters(apart_P)[name], -unit_n)
                if not torch.linalg.vector_norm(apart_P) + (norm_n[b] - norm).abs() <= CLOSE * norm:
                    return 0
        except Exception as error:  # the network passed its checks, so the way caused this error
            if is_out_of_memory(error):  # another way would draw other dropout masks
                raise
            return 0
        return sum(t.numel() for g in gradients.values() for t in g if isinstance(t, Tensor)) // len(y_n) + 1

    def _autograd_example_gradient(
        self, way: Way, x_P: Tensor, x_n: Tensor, y_n: Tensor, key: Tensor | None, unit_n: Tensor, b: int
    ) -> Tensor:
        """Return the gradient of example b, with the random numbers that it has in a way."""
        network, grad_P = self.network, torch.empty_like(x_P)
        network.on_cpu.active = False
        if way == self.by_layer:
            network.gradient(x_P, x_n.clone(), y_n, unit_n, key, grad_P)
        else:
            keys = _per_example_random_keys(key, len(y_n))
            own = None if keys is None else keys[b]
            network.gradient(x_P, x_n[b : b + 1].clone(), y_n[b : b + 1], None, own, grad_P)
        return grad_P


def _per_example_random_keys(key: Tensor | None, examples: int) -> Tensor | None:
    """Return a key for each example."""
    return None if key is None else streams.bits(key, examples)


def _per_example_gradient_norms(gradients: Iterable[Gradients]) -> Tensor:
    """Return the norm of each example's gradient of all parameters, [B]."""
    return functools.reduce(torch.add, (of_examples.squares() for of_examples in gradients)).sqrt()

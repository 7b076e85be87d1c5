"""Train chains of linear layers without autograd.

With z_l = h_{l-1} W_l^T + b_l and h_l = phi(z_l), the gradient of W_l is (dL/dz_l)^T h_{l-1}: one batched product per
layer for a whole batch of clients. ``baddbmm`` scales this product and adds it directly to the weights or the momentum,
so no gradient is stored and no graph is built. On a CPU this is the fastest way to train such networks. Frozen layers
only pass the gradient on.

A *row* is one client's flat parameter vector. Suffixes give shapes: C counts clients, P parameters, B or n examples,
I a layer's inputs, O or H its outputs, and T or V models.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import dataclass, replace

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.neural_network.tracing.layer_descriptions import NONE, Activation, LinearStage, Stage
from raysim._core.interfaces import Coefficient, Loss
from raysim._core.losses import clone_if_loss_may_mutate

ACTIVATIONS = {
    nn.ReLU: (torch.relu_, lambda grad, output: torch.ops.aten.threshold_backward(grad, output, 0)),
    nn.Tanh: (torch.tanh_, torch.ops.aten.tanh_backward),
    nn.Sigmoid: (torch.sigmoid_, torch.ops.aten.sigmoid_backward),
}
"""Activation -> (its in-place function, its backward pass from the output's gradient and the output)."""
SMALL = 4096
"""Layers with at most this many weights are faster with ``bmm`` and ``add_`` than with ``baddbmm_`` (measured)."""


@dataclass(frozen=True)
class Layer:
    """One linear layer and the activation after it.

    Args:
        inputs: number of inputs.
        outputs: number of outputs.
        bias: whether the layer has a bias.
        activation: class of the activation, or None.
        offset: position of the weight in a client's row; the bias follows it.
        frozen: weight and bias of a frozen layer, which are not in the row.
    """

    inputs: int
    outputs: int
    bias: bool
    activation: type[nn.Module] | None
    offset: int
    frozen: tuple[Tensor, ...] = ()

    def views(self, rows_CP: Tensor) -> tuple[Tensor, Tensor | None]:
        """Return views of the weight [C, out, in] and bias [C, out] of every row."""
        if self.frozen:
            weight, *bias = (p.expand(len(rows_CP), *p.shape) for p in self.frozen)
            return weight, bias[0] if bias else None
        size = self.inputs * self.outputs
        weight = rows_CP[:, self.offset : self.offset + size].view(len(rows_CP), self.outputs, self.inputs)
        start = self.offset + size
        return weight, rows_CP[:, start : start + self.outputs] if self.bias else None


class LinearChain:
    """Forward and backward pass of a chain of linear layers, for a batch of clients at once.

    Args:
        layers: from input to output.
        loss: a loss with ``with_gradient``.
    """

    def __init__(self, layers: list[Layer], loss: Loss) -> None:
        self.layers, self.loss = layers, loss

    def views(self, rows_CP: Tensor) -> list[tuple[Tensor, Tensor | None]]:
        """Return weights and biases of every layer."""
        return [layer.views(rows_CP) for layer in self.layers]

    def accumulate(
        self,
        weights: list[tuple[Tensor, Tensor | None]],
        targets: list[tuple[Tensor, Tensor | None]],
        beta: Coefficient,
        alpha: Coefficient,
        batch: Batch,
    ) -> Tensor:
        """Set target <- beta target + alpha gradient in every layer.

        Args:
            weights: weight and bias of each layer, at which the gradient is computed.
            targets: what to update, often the weights themselves.
            beta: a number, or a column [C, 1].
            alpha: a number, or a column [C, 1].
            batch: the examples.

        Returns:
            The loss at the weights before the update, [C].
        """
        return _mean(self.accumulate_with_example_losses(weights, targets, beta, alpha, batch), batch)

    def accumulate_with_example_losses(
        self,
        weights: list[tuple[Tensor, Tensor | None]],
        targets: list[tuple[Tensor, Tensor | None]],
        beta: Coefficient,
        alpha: Coefficient,
        batch: Batch,
    ) -> Tensor:
        """Do the same as ``accumulate``, and return the loss of each example, [C, B]."""
        inputs, out_COB = self._forward(weights, batch.x_CB)
        loss_CB, z_COB = loss_and_gradient(self.loss, out_COB, batch.y_CB)
        if batch.weight_CB is None:
            alpha = alpha / loss_CB.shape[1]  # the gradient is linear in z
        else:
            z_COB.mul_(batch.weight_CB.unsqueeze(1))
        if isinstance(alpha, Tensor):
            z_COB.mul_(alpha.view(-1, 1, 1))
        factor = None if isinstance(alpha, Tensor) else alpha
        for l in range(len(self.layers) - 1, -1, -1):
            weight, target = weights[l][0], targets[l]
            below_CBI = torch.bmm(z_COB.mT, weight) if l else None  # before the weight may change
            if not self.layers[l].frozen:
                _accumulate_layer_gradient(target, z_COB, inputs[l], beta, factor)
            if below_CBI is not None:
                z_COB = _activation_backward(self.layers[l - 1].activation, below_CBI, inputs[l]).mT
        return loss_CB

    def add_clipped_gradients(
        self,
        weights: list[tuple[Tensor, Tensor | None]],
        targets: list[tuple[Tensor, Tensor | None]],
        clip: float,
        batch: Batch,
    ) -> Tensor:
        """Add the weighted sum of the examples' gradients, each clipped to the norm ``clip``; return the loss [C].

        An example's gradient of a layer is z h^T, so its norm is |z| |h|.
        """
        assert batch.weight_CB is not None
        inputs, out_COB = self._forward(weights, batch.x_CB)
        loss_CB, z_COB = loss_and_gradient(self.loss, out_COB, batch.y_CB)
        trained, square_CB = [], torch.zeros_like(loss_CB)
        for l in range(len(self.layers) - 1, -1, -1):
            if not self.layers[l].frozen:
                trained.append((targets[l], z_COB, inputs[l]))
                input_CB = torch.linalg.vector_norm(inputs[l], dim=2).square_().add_(int(self.layers[l].bias))
                square_CB.addcmul_(z_COB.square().sum(1), input_CB)
            if l:
                z_COB = _activation_backward(
                    self.layers[l - 1].activation, torch.bmm(z_COB.mT, weights[l][0]), inputs[l]
                ).mT
        factor_C1B = (clip / square_CB.sqrt_()).clamp_(max=1).mul_(batch.weight_CB).unsqueeze(1)
        for target, z_COB, h_CBI in trained:
            _accumulate_layer_gradient(target, z_COB.mul_(factor_C1B), h_CBI, 1, None)
        return _mean(loss_CB, batch)

    def outputs(self, weights: list[tuple[Tensor, Tensor | None]], x_CB: Tensor) -> Tensor:
        """Return outputs [C, out, B] for inputs [C, B, ...]."""
        return self._forward(weights, x_CB)[1]

    def outputs_of_models(self, x_TP: Tensor, x_n: Tensor) -> Tensor:
        """Return outputs [T, out, n] of several models for the same inputs. Their first layers are a single product."""
        layers = self.views(x_TP)
        weight_THI = layers[0][0]
        h_THn = (weight_THI.flatten(0, 1) @ x_n.flatten(1).mT).view(*weight_THI.shape[:2], -1)
        return self.forward_from_first_layer(layers, h_THn)

    def forward_from_first_layer(self, layers: list[tuple[Tensor, Tensor | None]], h_THn: Tensor) -> Tensor:
        """Finish ``outputs_of_models``, given the first layer's outputs without bias, which are overwritten."""
        (_, bias_TH), *others = layers
        if bias_TH is not None:
            h_THn.add_(bias_TH.unsqueeze(2))
        for before, (weight, bias) in zip(self.layers, others, strict=False):
            if before.activation is not None:
                ACTIVATIONS[before.activation][0](h_THn)
            h_THn = (
                torch.bmm(weight, h_THn) if bias is None else torch.baddbmm(bias.unsqueeze(2), weight, h_THn)
            )
        return h_THn

    def value(self, weights: list[tuple[Tensor, Tensor | None]], batch: Batch) -> Tensor:
        """Return the loss [C] at the weights, with the same bits as from ``accumulate``."""
        out_COB = self._forward(weights, batch.x_CB)[1]
        return _mean(loss_and_gradient(self.loss, out_COB, batch.y_CB)[0], batch)

    def input_gradient(self, weights: list[tuple[Tensor, Tensor | None]], batch: Batch) -> Tensor:
        """Return the gradient of each example's loss with respect to its input, [C, B, ...]."""
        inputs, out_COB = self._forward(weights, batch.x_CB)
        z_COB = loss_and_gradient(self.loss, out_COB, batch.y_CB)[1]
        for l in range(len(self.layers) - 1, 0, -1):
            below_CBI = torch.bmm(z_COB.mT, weights[l][0])
            z_COB = _activation_backward(self.layers[l - 1].activation, below_CBI, inputs[l]).mT
        return torch.bmm(z_COB.mT, weights[0][0]).view_as(batch.x_CB)

    def _forward(
        self, weights: list[tuple[Tensor, Tensor | None]], x_CB: Tensor
    ) -> tuple[list[Tensor], Tensor]:
        """Return the inputs of every layer [C, B, in] and the last output [C, out, B]."""
        h, inputs = x_CB.flatten(2), []
        for layer, (weight, bias) in zip(self.layers[:-1], weights[:-1], strict=True):
            inputs.append(h)
            if weight.stride(0) == 0:  # one weight for all clients: one product
                h = F.linear(h, weight[0], None if bias is None else bias[0])
            elif bias is None:
                h = torch.bmm(h, weight.mT)
            else:
                h = torch.baddbmm(bias.unsqueeze(1), h, weight.mT)
            if layer.activation is not None:
                ACTIVATIONS[layer.activation][0](h)
        weight, bias = weights[-1]
        out_COB = torch.bmm(weight, h.mT) if bias is None else torch.baddbmm(bias.unsqueeze(2), weight, h.mT)
        return [*inputs, h], out_COB


def _mean(loss_CB: Tensor, batch: Batch) -> Tensor:
    """Return the loss of each client on its batch, [C]."""
    return loss_CB.mean(1) if batch.weight_CB is None else (loss_CB * batch.weight_CB).sum(1)


def _accumulate_layer_gradient(
    target: tuple[Tensor, Tensor | None],
    z_COB: Tensor,
    h_CBI: Tensor,
    beta: Coefficient,
    alpha: float | None,
) -> None:
    """Set target <- beta target + alpha gradient for the weight and bias of one layer with z = W h + b.

    If alpha is None, z already contains each row's alpha. Such batches may have hundreds of rows, and ``baddbmm_``
    makes one call per row if the rows are not contiguous, so gradients of small layers are computed separately and then
    added.
    """
    if isinstance(beta, Tensor):
        target[0].mul_(beta.view(-1, 1, 1))
        if target[1] is not None:
            target[1].mul_(beta)
        beta = 1.0
    small = alpha is None and beta == 1 and target[0][0].numel() <= SMALL
    alpha = 1.0 if alpha is None else alpha
    if small:
        target[0].add_(torch.bmm(z_COB, h_CBI))
    else:
        target[0].baddbmm_(z_COB, h_CBI, beta=beta, alpha=alpha)
    if target[1] is not None:
        _add_scaled(target[1], z_COB.sum(2), beta, alpha)


def _add_scaled(target: Tensor, value: Tensor, beta: float, alpha: float) -> None:
    """Set target <- beta target + alpha value. As in baddbmm, beta = 0 ignores the target, even NaN."""
    if beta == 0:
        torch.mul(value, alpha, out=target)
        return
    if beta != 1:
        target.mul_(beta)
    target.add_(value, alpha=alpha)


def _activation_backward(activation: type[nn.Module] | None, grad: Tensor, output: Tensor) -> Tensor:
    """Return the gradient with respect to an activation's input from the gradient with respect to its output."""
    return grad if activation is None else ACTIVATIONS[activation][1](grad, output)


def find_linear_chain(module: nn.Module, loss: Loss, x_n: Tensor | None = None) -> LinearChain | None:
    """Return a network as a chain, or None if it is not one.

    A chain is an ``nn.Sequential`` of an optional Flatten, Linear layers and simple activations, all of them torch's
    own classes without hooks. Each layer is used once, shares no parameters, and is trained or frozen as a whole.

    Args:
        module: the network.
        loss: it must have ``with_gradient``.
        x_n: a few inputs, [n, ...]; each must reach the first linear layer as one vector.
    """
    if not isinstance(module, nn.Sequential) or not is_plain(module, nn.Sequential):
        return None
    parts = list(module)
    if parts and is_plain(parts[0], nn.Flatten) and parts[0].start_dim == 1:
        x_n = x_n if x_n is None else parts[0](x_n)
        parts = parts[1:]
    return None if x_n is not None and x_n.dim() != 2 else _chain_from_modules(parts, loss)


def _chain_from_modules(parts: list[nn.Module], loss: Loss) -> LinearChain | None:
    """Return linear layers and the activations between them as a chain; None if there is anything else."""
    if not has_analytic_gradient(loss):
        return None
    layers: list[Layer] = []
    seen, offset = set(), 0
    for part in parts:
        if isinstance(part, nn.Linear) and is_plain(part, nn.Linear):
            parameters = _weights(part)
            trained = sum(p.requires_grad for p in parameters)
            if not parameters or 0 < trained < len(parameters) or seen & {id(p) for p in parameters}:
                return None
            seen |= {id(p) for p in parameters}
            frozen = () if trained else tuple(p.detach() for p in parameters)
            outputs, inputs = parameters[0].shape
            layers.append(Layer(inputs, outputs, len(parameters) == 2, None, offset, frozen))
            offset += sum(p.numel() for p in parameters if trained)
        elif (
            type(part) in ACTIVATIONS
            and is_plain(part, type(part))
            and layers
            and layers[-1].activation is None
        ):
            layers[-1] = replace(layers[-1], activation=type(part))
        else:
            return None
    if not layers or layers[-1].activation:
        return None
    return LinearChain(layers, loss)


def chain_from_stages(stages: Sequence[Stage], loss: Loss) -> LinearChain | None:
    """Return the traced stages of a network with a custom ``forward`` as a chain; None if they are not one."""
    kinds, layers = {Activation(kind.__name__.lower()): kind for kind in ACTIVATIONS}, list[Layer]()
    for stage in stages:
        if isinstance(stage, LinearStage) and stage.bias in (NONE, stage.weight + stage.products):
            layers.append(Layer(stage.inputs, stage.outputs, stage.bias != NONE, None, stage.weight))
        elif isinstance(stage, Activation) and stage in kinds and layers and layers[-1].activation is None:
            layers[-1] = replace(layers[-1], activation=kinds[stage])
        else:
            return None
    return LinearChain(layers, loss) if layers and not layers[-1].activation else None


def is_plain(module: nn.Module, kind: type[nn.Module]) -> bool:
    """Return whether calling the module only calls ``kind.forward``: it is not overridden and has no hooks."""
    same = type(module).forward is kind.forward and type(module).__call__ is nn.Module.__call__
    hooks = ("_forward_hooks", "_forward_pre_hooks", "_backward_hooks", "_backward_pre_hooks")
    return (
        isinstance(module, kind)
        and same
        and "forward" not in vars(module)
        and not any(getattr(module, hook) for hook in hooks)
    )


def _weights(layer: nn.Linear) -> list[nn.Parameter]:
    """Return weight and bias of a layer; [] if they are computed, or have another order or shape."""
    named = dict(layer.named_parameters())
    fits = list(named) in (["weight"], ["weight", "bias"]) and (layer.bias is None) == (len(named) == 1)
    if not fits or named["weight"].dim() != 2:
        return []
    if len(named) == 2 and named["bias"].shape != named["weight"].shape[:1]:
        return []
    return list(named.values())


def has_analytic_gradient(loss: Loss) -> bool:
    """Return whether a loss, and every loss in it, has a ``with_gradient`` that matches its ``per_example``.

    A user's subclass may override ``per_example`` and inherit the old gradient.
    """
    definer = lambda name: next((c for c in type(loss).__mro__ if name in vars(c)), object)
    gradient = definer("with_gradient")
    fits = all(issubclass(gradient, definer(name)) for name in ("per_example", "per_position"))
    inner = (part for part in vars(loss).values() if isinstance(part, Loss))
    return gradient is not Loss and fits and all(map(has_analytic_gradient, inner))


def loss_and_gradient(loss: Loss, out_COB: Tensor, y_CB: Tensor) -> tuple[Tensor, Tensor]:
    """Call ``loss.with_gradient``, with a copy of the targets if a user's loss may write to them."""
    return loss.with_gradient(out_COB, clone_if_loss_may_mutate(loss, y_CB))


def multi_model_gradient_sum(
    chain: LinearChain, models_VP: Tensor, ends: list[int], x_n: Tensor, y_n: Tensor, share_n: Tensor
) -> tuple[Tensor, Tensor]:
    """Return Σ_n s_n ∇f_n, [P], with the gradient of each example at its own model, and each example's loss, [n].

    Examples pass forward and backward through their own model. The gradient of a layer's weights, Σ_n s_n (dL_n/dz)
    h_n^T, is one product for all models.

    Args:
        chain: the network.
        models_VP: the models.
        ends: where the examples of each model end; they are sorted by model.
        x_n: inputs, [n, ...].
        y_n: labels or targets, [n, ...].
        share_n: weight s_n of each example.
    """
    views, pieces = chain.views(models_VP), [slice(a, b) for a, b in itertools.pairwise([0, *ends])]
    h_nI, inputs = x_n.flatten(1), list[Tensor]()
    for layer, (weight_VOI, bias_VO) in zip(chain.layers, views, strict=True):
        inputs.append(h_nI)
        h_nI = _multi_model_layer_forward(layer, weight_VOI, bias_VO, h_nI, pieces)
    loss_1n, z_1On = loss_and_gradient(chain.loss, h_nI.mT.unsqueeze(0), y_n.unsqueeze(0))
    z_On, total_1P = z_1On[0] * share_n, models_VP.new_empty(1, models_VP.shape[1])
    for l in range(len(chain.layers) - 1, -1, -1):
        if not chain.layers[l].frozen:
            weight_1OI, bias_1O = chain.layers[l].views(total_1P)
            torch.mm(z_On, inputs[l], out=weight_1OI[0])
            if bias_1O is not None:
                torch.sum(z_On, 1, out=bias_1O[0])
        if l:
            below_nI = torch.empty_like(inputs[l])
            for v, piece in enumerate(pieces):
                torch.mm(z_On[:, piece].mT, views[l][0][v], out=below_nI[piece])
            z_On = _activation_backward(chain.layers[l - 1].activation, below_nI, inputs[l]).mT
    return total_1P[0], loss_1n[0]


def _multi_model_layer_forward(
    layer: Layer, weight_VOI: Tensor, bias_VO: Tensor | None, h_nI: Tensor, pieces: list[slice]
) -> Tensor:
    """Return one layer's outputs, [n, out], where the examples in ``pieces[v]`` use the weights of model v."""
    out_nO = h_nI.new_empty(len(h_nI), layer.outputs)
    for v, piece in enumerate(pieces):
        if bias_VO is None:
            torch.mm(h_nI[piece], weight_VOI[v].mT, out=out_nO[piece])
        else:
            torch.addmm(bias_VO[v], h_nI[piece], weight_VOI[v].mT, out=out_nO[piece])
    if layer.activation is not None:
        ACTIVATIONS[layer.activation][0](out_nO)
    return out_nO

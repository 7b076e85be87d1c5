"""A torch module as a function of one vector, in float64: its parameters first, then its running statistics."""

import math

import torch


class Network:
    """A module's loss, gradient and running statistics at any vector of parameters.

    Args:
        module: whose parameters and statistics the vector has, in the order of ``names``.
        loss: (outputs, targets) -> the loss of each example.
    """

    def __init__(self, module, loss):
        self.module, self.loss = module.double(), loss
        weights = dict(module.named_parameters())
        running = {name: t for name, t in module.named_buffers() if t.is_floating_point()}
        self.names = [*weights, *running]
        self.trained, self.running = [*weights.values()], [*running.values()]
        self.shapes = [t.shape for t in self.trained + self.running]
        self.sizes = [math.prod(shape) for shape in self.shapes]
        self.initial = torch.cat([t.detach().flatten() for t in self.trained + self.running])
        self.weights = sum(t.numel() for t in weights.values())
        """So many of the vector's numbers are parameters."""
        self.loaded = self.initial.clone()
        """The memory of the module's tensors."""
        for tensor, part in zip(self.trained + self.running, self.parts(self.loaded).values(), strict=True):
            tensor.data = part

    def parts(self, x):
        """The vector as named tensors."""
        pieces = x.split(self.sizes)
        return {n: p.view(s) for n, p, s in zip(self.names, pieces, self.shapes, strict=True)}

    def outputs(self, x, inputs):
        """What the network makes of inputs in a test."""
        self.module.eval()
        with torch.no_grad():
            self.loaded.copy_(x)
            return self.module(inputs)

    def gradient(self, x, inputs, targets):
        """Mean loss of a training batch, its gradient (zero for statistics), and the statistics after it."""
        self.module.train()
        self.loaded.copy_(x)
        loss = self.loss(self.module(inputs), targets).mean()
        grads = [grad.flatten() for grad in torch.autograd.grad(loss, self.trained)]
        after = self.loaded[self.weights :].clone()
        return loss.item(), torch.cat([*grads, torch.zeros_like(after)]), after

    def with_statistics(self, x, inputs):
        """The vector with the mean and variance of all inputs of its only normalising layer."""
        seen = []
        (layer,) = (m for m in self.module.modules() if isinstance(m, torch.nn.BatchNorm1d))
        hook = layer.register_forward_pre_hook(lambda module, arguments: seen.append(arguments[0]))
        self.outputs(x, inputs)
        hook.remove()
        mean = seen[0].mean(0)
        return torch.cat([x[: self.weights], mean, (seen[0] - mean).square().mean(0)])

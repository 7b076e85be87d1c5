"""Several initial models of one experiment, for ``Clients.initial``."""

from __future__ import annotations

import torch
from torch import Tensor, nn

from raysim._clients.neural_network import buffers_and_frozen_weights, torch_generator
from raysim._clients.neural_network.copy_network import copy_network
from raysim._coordinator.prepare import PreparedExperiment
from raysim._core import streams
from raysim._core.plugin import ConfigError
from raysim._experiment.simulation import build_seeded_network


def initial_models(prepared: PreparedExperiment, number: int) -> Tensor:
    """Return distinct initial rows, [number, P], of which the first is the experiment's own."""
    if number < 1:
        raise ConfigError(f"Clients.initial needs at least 1 model, got {number}.")
    first_P = prepared.initial()
    return torch.stack([first_P, *(_draw_kth_initial_model(prepared, first_P, k) for k in range(1, number))])


def _draw_kth_initial_model(prepared: PreparedExperiment, first_P: Tensor, k: int) -> Tensor:
    sim = prepared.simulation
    key = streams.key(sim.seed, "initial model", k)
    built = build_seeded_network(sim.model, int(key), prepared.setup.dataset)
    module = copy_network(built).cpu()
    layers = [layer for layer in module.modules() if hasattr(layer, "reset_parameters")]
    # A network with given weights keeps as many of them as it can: they may be pretrained.
    while torch.equal(x_P := _flatten_module_weights(prepared, module), first_P):
        if not layers:
            raise ConfigError(
                f"{type(sim.rule).__name__} needs different initial models, but this network is the same for every "
                "seed. Give Simulation.model a function that draws its weights with torch."
            )
        with torch_generator.seeded(key):
            layers.pop().reset_parameters()  # type: ignore[operator]
    return x_P


def _flatten_module_weights(prepared: PreparedExperiment, module: nn.Module) -> Tensor:
    tensors = buffers_and_frozen_weights.parameters_and_buffers(module)
    parts = [prepared.network.part(name, tensors[name]) for name in prepared.layout.names]
    return torch.cat([part.float().reshape(-1) for part in parts])

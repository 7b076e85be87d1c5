"""Refuses a network whose warm-up would never end, because each local training starts its ``itertools.count`` again.

Other counters only get a warning: earlier releases saw them, and documented that they start again.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import TYPE_CHECKING

import torch
from torch import Tensor, nn

from raysim._clients.client_blocks import Shards
from raysim._clients.hardware import global_random_generators
from raysim._clients.neural_network.checks.explain_layer_errors import equal
from raysim._clients.neural_network.checks.plain_pytorch_steps import PyTorchReference, StepBatch
from raysim._clients.neural_network.checks.trial_training_step import sample_check_examples
from raysim._clients.neural_network.copy_network import deep_copy
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.train_eval_modes import enter_train_mode
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

MOST_SKIPPED = 10**7
"""The most steps by which a counter is advanced."""


@torch.no_grad()
def require_warm_up_ends(
    sim: Simulation, module: nn.Module, network: NetworkFunction, dataset: Dataset, shards: Shards
) -> None:
    """Refuse a counter that changes nothing during a local training, but would if it counted all steps of the run."""
    if (
        not network.facts.plain
        or sim.execution.form == "own"
        or sim.local.is_own
        or not _find_step_counters(module)
    ):
        return
    steps = int(sim.local.steps_of(shards.sizes_N).max())
    trainings = sim.rounds * sim.cohort_size(shards.number)
    if trainings < 2 or not steps:
        return
    copy = deep_copy(module)
    enter_train_mode(copy)
    batch = StepBatch(*sample_check_examples(dataset), None)

    def loss(model: nn.Module) -> list[Tensor]:
        with global_random_generators.seed_generators_inside("counters"):
            return [PyTorchReference(model, network).loss(batch)]

    first = loss(copy)
    if not all(equal(loss(copy), first) for _ in range(steps - 1)):
        return
    # New copies differ only in their counters; calls may also have changed buffers and generators.
    advanced = deep_copy(module)
    enter_train_mode(advanced)
    counters = _find_step_counters(advanced)
    skipped = min(steps * trainings - 1, MOST_SKIPPED)
    for counter in counters.values():
        next(itertools.islice(counter, skipped, skipped), None)
    try:
        last = loss(advanced)
    except LookupError:  # the counter indexes a table for the steps of one local training
        return
    if not equal(last, first):
        raise ConfigError(
            f"The model counts its calls in {' and '.join(map(repr, counters))}, and changes only after more than "
            f"{steps} of them. That would never happen: each local training counts from the start, and ends before. "
            "Set the count from client.round in a training function (Local.train), or set execution.backend to 'own' "
            "to train the model as it is."
        )


def _find_step_counters(module: nn.Module) -> dict[str, Iterator[float]]:
    return {
        f"{layer_name}.{name}".lstrip("."): value
        for layer_name, layer in module.named_modules()
        for name, value in vars(layer).items()
        if isinstance(value, itertools.count)
    }

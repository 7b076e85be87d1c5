"""What the releases up to format 4 got wrong in local training, in its time and bits, and in measuring it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from raysim._clients.hardware.gpu_or_cpu_choice import has_frozen_parameters
from raysim._clients.optimizer_formulas import has_variable_pass_count
from raysim._coordinator.measuring.guessed_loss_check import check_guessed_loss
from raysim._coordinator.prepare import PreparedExperiment
from raysim._core.layer_settings import resolve_parameter_groups
from raysim._exchange.channel.transform_base_classes import Compressor
from raysim._report.headline_metric import personalised_column_if_needed
from raysim.data.pytorch.original_items import has_drop_last_loader
from raysim.optimizers.muon import Muon, is_orthogonalised
from raysim.rules import AsyncDiLoCo, Averaging, Scaffnew

if TYPE_CHECKING:
    from raysim._coordinator.prepare import PreparedExperiment
    from raysim._experiment.simulation import Simulation

SAME_BATCHES = "clients without shuffling began with the same batches in every round"


def format_4_training_bugs(prepared: PreparedExperiment) -> Iterator[str]:
    """Yield the faults that a run had, or may have had in its user's code."""
    simulation, local, devices = prepared.simulation, prepared.simulation.local, prepared.simulation.devices
    if local.keeps_place:
        batches_N = -(-prepared.shards.sizes_N // (local.examples_per_step or 1))
        if (
            (local.steps_of(batches_N) % batches_N.clip(1)).any()
            or local.work != "equal steps"
            or isinstance(simulation.rule, (Scaffnew, AsyncDiLoCo))
        ):
            yield SAME_BATCHES
    if local.train and local.batch_size and has_drop_last_loader(prepared.setup.dataset):
        yield "a training function got the last, smaller batch of a DataLoader with drop_last"
    if prepared.network.is_loss_per_token and local.privacy is None:
        yield "sequences with labels of -100 all weighed alike in a step, whatever their number of tokens"
    if devices and devices.flops and has_frozen_parameters(prepared.network):
        yield "frozen layers took the simulated time of trained ones"
    if _has_muon_on_expert_weights(prepared):
        yield "Muon took the tensor of all experts for one matrix"
    yield from (fault for fault in bugs_known_from_config(simulation) if fault != SAME_BATCHES)


def _has_muon_on_expert_weights(prepared: PreparedExperiment) -> bool:
    """Return whether Muon, at the clients or at the server, makes the step of a tensor of experts orthogonal."""
    shapes = prepared.layout.parameters
    local = prepared.simulation.local
    groups = resolve_parameter_groups(
        local.optimizer, local.layers, {name: len(shape) for name, shape in shapes.items()}
    )
    return any(
        isinstance(part, Muon) and is_orthogonalised(name, shapes, part.matrices)
        for name, group in zip(shapes, groups, strict=True)
        if name in shapes.experts
        for part in (group.optimizer, *vars(prepared.simulation.rule).values())
    )


def bugs_known_from_config(simulation: Simulation) -> Iterator[str]:
    """Yield those faults that are known without data and network."""
    local, devices, rule = simulation.local, simulation.devices, simulation.rule
    if local.keeps_place:
        yield SAME_BATCHES
    if local.train:
        yield "the steps of a training function were the batches that it drew, and not its passes through the network"
        yield "weights that a training function returned, and numbers in a tuple or list, were ignored"
        if type(rule) is not Averaging:
            yield "a rule's term or shift went wrong if several optimisers of the function shared one backward pass"
            yield "a rule's term had no effect if the function used GradScaler with a fused optimiser"
    if devices is None:
        return
    planned = simulation.waiting or devices.loses or not rule.waits
    if has_variable_pass_count(local.optimizer) and not planned:
        yield "an optimiser's further passes in a step, as in a line search, took no simulated time"
    parts = (*simulation.uplink, *vars(rule).values())
    if devices.collectives and any(isinstance(part, Compressor) and part.dense for part in parts):
        yield "quantised messages on a ring had the time and bits of an all-gather"


def format_4_metric_bugs(prepared: PreparedExperiment) -> Iterator[str]:
    """Yield a clause for each fault in the metrics or the early stop of a run."""
    yield from early_stopping_bugs(prepared.simulation)
    yield from _loss_bugs(prepared)


def early_stopping_bugs(simulation: Simulation) -> Iterator[str]:
    """Yield the fault of the early stop, which is known without the data."""
    by_default = any(rule.patience and rule.metric is None for rule in simulation.stop)
    if by_default and personalised_column_if_needed("loss", [simulation]) != "loss":
        yield "patience watched the server's model instead of the clients' own"


def _loss_bugs(prepared: PreparedExperiment) -> Iterator[str]:
    if check_guessed_loss(prepared).left_out:
        yield "the column loss was a guess that may not fit the training function"

"""What the releases up to format 4 got wrong in local training, in its time and bits, and in measuring it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from raysim._clients.hardware.gpu_choice import has_frozen
from raysim._clients.optimizer_formulas import passes_vary
from raysim._coordinator.measuring.guessed_loss_check import check_guessed_loss
from raysim._coordinator.prepare import Prepared
from raysim._core.layer_settings import groups_of
from raysim._exchange.channel.transforms import Compressor
from raysim._report.headline_metric import intended_column
from raysim.data.pytorch.user_items import drops_last
from raysim.optimizers.muon import Muon, is_matrix
from raysim.rules import AsyncDiLoCo, Averaging, Scaffnew

if TYPE_CHECKING:
    from raysim._coordinator.prepare import Prepared
    from raysim._experiment.simulation import Simulation

SAME_BATCHES = "clients without shuffling began with the same batches in every round"


def wrong_costs_in_format_4(prepared: Prepared) -> Iterator[str]:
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
    if local.train and local.batch_size and drops_last(prepared.setup.dataset):
        yield "a training function got the last, smaller batch of a DataLoader with drop_last"
    if prepared.network.by_token and local.privacy is None:
        yield "sequences with labels of -100 all weighed alike in a step, whatever their number of tokens"
    if devices and devices.flops and has_frozen(prepared.network):
        yield "frozen layers took the simulated time of trained ones"
    if _muon_trains_experts(prepared):
        yield "Muon took the tensor of all experts for one matrix"
    yield from (fault for fault in wrong_in_experiment(simulation) if fault != SAME_BATCHES)


def _muon_trains_experts(prepared: Prepared) -> bool:
    """Return whether Muon, at the clients or at the server, makes the step of a tensor of experts orthogonal."""
    shapes = prepared.layout.parameters
    local = prepared.simulation.local
    groups = groups_of(local.optimizer, local.layers, {name: len(shape) for name, shape in shapes.items()})
    return any(
        isinstance(part, Muon) and is_matrix(name, shapes, part.matrices)
        for name, group in zip(shapes, groups, strict=True)
        if name in shapes.experts
        for part in (group.optimizer, *vars(prepared.simulation.rule).values())
    )


def wrong_in_experiment(simulation: Simulation) -> Iterator[str]:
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
    if passes_vary(local.optimizer) and not planned:
        yield "an optimiser's further passes in a step, as in a line search, took no simulated time"
    parts = (*simulation.uplink, *vars(rule).values())
    if devices.collectives and any(isinstance(part, Compressor) and part.dense for part in parts):
        yield "quantised messages on a ring had the time and bits of an all-gather"


def wrong_metrics_in_format_4(prepared: Prepared) -> Iterator[str]:
    """Yield a clause for each fault in the metrics or the early stop of a run."""
    yield from wrong_patience(prepared.simulation)
    yield from _wrong_loss(prepared)


def wrong_patience(simulation: Simulation) -> Iterator[str]:
    """Yield the fault of the early stop, which is known without the data."""
    by_default = any(rule.patience and rule.metric is None for rule in simulation.stop)
    if by_default and intended_column("loss", [simulation]) != "loss":
        yield "patience watched the server's model instead of the clients' own"


def _wrong_loss(prepared: Prepared) -> Iterator[str]:
    if check_guessed_loss(prepared).left_out:
        yield "the column loss was a guess that may not fit the training function"

"""Decides how raysim calls a network: functionally, as fast backends need, through plain copies, or not at all."""

from __future__ import annotations

import contextlib
import functools
import pickle
import warnings
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor, nn

from raysim._clients.hardware import global_random_generators
from raysim._clients.neural_network.buffers_and_frozen_weights import (
    ExtraStateTensors,
    NeedsPlainCopies,
    StateChanged,
)
from raysim._clients.neural_network.checks.auxiliary_loss import reject_auxiliary_loss
from raysim._clients.neural_network.checks.model_computes_loss import needs_whole_batches
from raysim._clients.neural_network.checks.trial_training_step import (
    CachedNetworkFacts,
    check_and_wrap_network,
)
from raysim._clients.neural_network.features_and_head import find_head
from raysim._clients.neural_network.functional_call import FEW, NetworkFacts, NetworkFunction
from raysim._clients.neural_network.layers.cuda_to_cpu import WithoutGpu
from raysim._clients.neural_network.loss_of_probabilities import applies_softmax, loss_for_scores
from raysim._clients.user_training import generator_seeding
from raysim._clients.user_training.detect_gpu_code import refers_to_gpu
from raysim._clients.user_training.stateful_networks import make_network_function
from raysim._core import streams
from raysim._core.client_kinds import ModelWithKinds
from raysim._core.common.placeholder_data import placeholder_reason
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError
from raysim._core.traits import get_component_trait
from raysim._core.warning_categories import PerformanceWarning
from raysim.models.custom import has_user_network

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

ASKED = "Execution.form is 'own'."
DRAWS = "The model draws from a generator of NumPy or Python, or from one of its own."


def initial_shared_state(
    sim: Simulation, module: nn.Module, found: ExtraStateTensors
) -> ExtraStateTensors | None:
    """Return ``NetworkFacts.state`` for a new run, from what the attempts before a restart have found."""
    if sim.execution.form == "own":
        found = found.merged_with(ExtraStateTensors(plain=ASKED))
    if not (sim.local.is_own or found.plain):
        return None
    return replace(found.with_per_client_tensors(module, sim.keep), drops_buffers=not sim.rule.averages)


@contextlib.contextmanager
def fall_back_to_plain_copies(
    sim: Simulation, state: ExtraStateTensors | None, is_proved: bool = False
) -> Iterator[None]:
    """Turn a refusal of a user's network for the fast backends into a request for plain copies.

    If the network cannot train at all, the same refusal follows for those.
    """
    try:
        yield
    except ConfigError as error:
        is_final = state is not None or is_proved or sim.local.is_own or not has_user_network(sim.model)
        if is_final or isinstance(error, StateChanged):
            raise
        raise NeedsPlainCopies.because(str(error), None) from error


@torch.no_grad()
def reject_uncontrolled_randomness(network: NetworkFunction, x_n: Tensor) -> None:
    """Refuse a network that draws numbers which keys do not replace, however seldom they have an effect."""
    held = [
        each
        for each in generator_seeding.find_generators(network.module).values()
        if generator_seeding.is_generator(each)
    ]
    states = lambda: (global_random_generators.state()[1:], list(map(_serialise_rng_state, held)))
    with global_random_generators.restore_generators_on_exit():
        before = states()
        for key in (streams.key(0, "draws"), None):
            network.train(key is not None)
            network.outputs(network.unflatten_parameters(network.initial()), x_n[:FEW].clone(), key)
        if states() != before:
            raise ConfigError(DRAWS)


def _serialise_rng_state(generator: Any) -> bytes:
    is_torch = isinstance(generator, torch.Generator)
    return pickle.dumps(generator.get_state().tolist() if is_torch else generator)


def report_plain_copy_fallback(sim: Simulation, network: NetworkFunction, is_resumed: bool) -> None:
    """Say why a new run takes plain copies.

    Raises:
        ConfigError: its training cannot.
    """
    reason = network.facts.plain
    if reason and sim.local.privacy is not None:
        raise ConfigError(
            f"{reason} So it trains only in plain copies, which give no gradients of single examples for Local.privacy "
            "to clip. Change the network, or protect whole clients with a mechanism in Simulation.uplink."
        )
    if reason and reason != ASKED and not is_resumed:
        how = "It is measured" if sim.local.train else "Clients train one after the other"
        warnings.warn(
            f"{reason} {how} on plain copies of the model, with the backend 'own'.",
            PerformanceWarning,
            stacklevel=3,
        )


_LEFT_TO_FUNCTIONS = (
    "With Local.train and Evaluation.function, raysim calls it only if Simulation.loss is set."
)


def network_of(
    sim: Simulation,
    module: nn.Module,
    dataset: Dataset,
    known: CachedNetworkFacts | None,
    state: ExtraStateTensors | None,
) -> NetworkFunction:
    """Return the checked network, with a loss that fits it; arguments as for ``check_and_wrap_network``."""
    # Noise can lift an observer's minimum above its maximum, and kinds have no columns for buffers.
    drops_unset = any(stage.covers for stage in sim.uplink) or isinstance(sim.model, ModelWithKinds)
    state = state and replace(state, drops_unset=drops_unset)

    def check(data: Dataset, facts: CachedNetworkFacts | None) -> NetworkFunction:
        # The checks run on the CPU.
        is_for_gpu = torch.cuda.is_available() and refers_to_gpu((module, data.loss))
        on_cpu = WithoutGpu() if is_for_gpu else contextlib.nullcontext()
        with fall_back_to_plain_copies(sim, state, is_proved=facts is not None), on_cpu:
            return check_and_wrap_network(
                module,
                data,
                facts,
                sim.model.output,
                not sim.local.is_own,
                state,
                make_network_function,
                reject_uncontrolled_randomness,
            )

    if known is None:
        network = _checked_or_uncalled(sim, module, dataset, state, functools.partial(check, dataset))
    else:
        network = check(dataset, known)
    if network.facts.uncalled or not has_user_network(sim.model):
        return network
    if known is None and sim.model.output is None and not sim.local.train:
        with global_random_generators.seed_generators_inside("other outputs"), WithoutGpu():
            reject_auxiliary_loss(network)
    # A resumed run is asked too, so that one of an earlier release is not continued with the wrong loss.
    if applies_softmax(network.loss):
        with global_random_generators.seed_generators_inside("last layer"):
            scores = find_head(network).scores
        if loss_for_scores(network.loss, scores) is not network.loss:
            network = check(dataset, CachedNetworkFacts(replace(network.facts, scores=scores.value)))
    if network.loss.of_network and not (network.loss.of_batch or network.facts.plain or sim.local.is_own):
        with global_random_generators.seed_generators_inside("whole batches"), WithoutGpu():
            on_batches = needs_whole_batches(module, network, dataset)
        if on_batches:  # it is checked again, since its random numbers are now drawn for a batch
            loss = replace(network.loss, on_batches=True)  # type: ignore[type-var]  # a ModelLoss
            network = check(replace(dataset, loss=loss), None)
            network.set_facts(replace(network.facts, on_batches=True))
    return network


def _checked_or_uncalled(
    sim: Simulation,
    module: nn.Module,
    dataset: Dataset,
    state: ExtraStateTensors | None,
    prove: Callable[[CachedNetworkFacts | None], NetworkFunction],
) -> NetworkFunction:
    """Return a new run's checked network, or one that refuses every call."""
    reason = placeholder_reason(dataset)
    if not (reason or (sim.local.train and has_user_network(sim.model))):
        return prove(None)
    evaluates = getattr(sim.evaluation, "function", None) is not None
    if not reason and evaluates and sim.loss is None and not _may_need_channel_axis(sim, module, dataset):
        reason = _LEFT_TO_FUNCTIONS
    if not reason:
        try:
            return prove(None)
        except ConfigError as error:
            if sim.loss is not None and not evaluates:  # the user has asked for this measurement
                raise
            reason = str(error)
    facts = NetworkFacts(inputs=dataset.inputs, channels_last=False, state=state, uncalled=reason)
    network = prove(CachedNetworkFacts(facts))
    asked = {
        "Devices.flops": sim.devices and sim.devices.flops,
        "Evaluation.metrics": sim.evaluation.metrics,
        "Evaluation.statistics": sim.evaluation.statistics == "reestimated",
    }
    for field, value in asked.items():
        if value:
            network.require_callable_network(field)
    return network


def _may_need_channel_axis(sim: Simulation, module: nn.Module, dataset: Dataset) -> bool:
    """Return whether only a call can tell if batches of the arrays need an axis for the channel."""
    shape = dataset.x_train.shape
    if (
        dataset.items is not None
        or len(shape) != 4
        or shape[1] != 1
        or get_component_trait(sim.data, "has_standard_labels")
    ):
        return False
    return not any(isinstance(layer, nn.Conv2d) for layer in module.modules())

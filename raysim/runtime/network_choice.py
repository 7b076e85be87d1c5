"""Decides between raysim's own copy of a network, which the fast forms need, and plain copies of it."""

from __future__ import annotations

import contextlib
import pickle
import warnings
from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor, nn

from raysim.core import streams
from raysim.core.plugin import ConfigError
from raysim.engine import global_generators
from raysim.engine.own import generators
from raysim.models.custom import is_users
from raysim.network.function import FEW, NetworkFunction
from raysim.network.shared_state import NeedsPlainCopies, SharedState, StateChanged

if TYPE_CHECKING:
    from raysim.simulation import Simulation

ASKED = "Execution.form is 'own'."
DRAWS = "The model draws from a generator of NumPy or Python, or from one of its own."


def state_of_rows(sim: Simulation, module: nn.Module, found: SharedState) -> SharedState | None:
    """Return ``NetworkFacts.state`` for a new run, from what earlier attempts have found (``restarts.py``)."""
    if sim.execution.form == "own":
        found = found.joined(SharedState(plain=ASKED))
    if not (sim.local.is_own or found.plain):
        return None
    return replace(found.keeping(module, sim.keep), drops_buffers=not sim.rule.averages)


@contextlib.contextmanager
def or_plain_copies(sim: Simulation, state: SharedState | None, is_proved: bool = False) -> Iterator[None]:
    """Turn a refusal of a user's network for the fast forms into a request for plain copies.

    If the network cannot train at all, the same refusal follows for those.
    """
    try:
        yield
    except ConfigError as error:
        is_final = state is not None or is_proved or sim.local.is_own or not is_users(sim.model)
        if is_final or isinstance(error, StateChanged):
            raise
        raise NeedsPlainCopies.because(str(error), None) from error


@torch.no_grad()
def require_keyed_draws(network: NetworkFunction, x_n: Tensor) -> None:
    """Refuse a network that draws numbers which keys do not replace, however seldom they have an effect."""
    held = [each for each in generators.found_in(network.module).values() if generators.is_generator(each)]
    states = lambda: (global_generators.state()[1:], list(map(_state_of, held)))
    with global_generators.restored():
        before = states()
        for key in (streams.key(0, "draws"), None):
            network.train(key is not None)
            network.outputs(network.named(network.initial()), x_n[:FEW].clone(), key)
        if states() != before:
            raise ConfigError(DRAWS)


def _state_of(generator: Any) -> bytes:
    is_torch = isinstance(generator, torch.Generator)
    return pickle.dumps(generator.get_state().tolist() if is_torch else generator)


def tell_of_plain_copies(sim: Simulation, network: NetworkFunction, is_resumed: bool) -> None:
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
        how = "It is measured" if sim.local.is_own else "Clients train one after the other"
        warnings.warn(f"{reason} {how} on plain copies of the model, in the form 'own'.", stacklevel=3)

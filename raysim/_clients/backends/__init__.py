"""Backends: one class for each way to compute local training. Their results agree within rounding.

backend.py                the interface, and the common path of training; gradient_backend.py has its base class
local_step.py             one local step; gradient_accumulation.py splits it into micro-batches
client_loop.py            one client after another, by autograd; batches_in_client_order.py has its batches,
                          per_tensor_step.py its steps
stacked_vmap.py           all clients at once, by ``vmap``; stacked_rule_loss.py does so for a rule's loss, and
                          stacked_autograd.py has the backward pass of both
inplace_linear.py         chains of linear layers, with gradients written directly into parameters or momentum
fused_numba.py            small networks, client by client, in the Numba loops of ``_clients/numba_kernels``;
                          fused_choice.py decides when it is fastest, fused_programs.py has the stages of its passes,
                          fused_calls.py calls the loops, fused_optimizer_arrays.py converts optimisers for them
fused_any_loss.py         the same loops around any loss, whose network is that of fused_net.py
rule_loss_choice.py       chooses which backend computes a rule's loss
torch_compiled.py         all clients at once, compiled by ``torch.compile``
dpsgd.py                  DP-SGD: noise, and clipped gradients of single examples (``_clients/dpsgd``)
user_training.py          one client after another, by the user's torch optimiser or training function
                          (``_clients/user_training``)
plain_module_training.py  the same backend for raysim's optimisers, if a network needs plain copies
block_size.py             chooses how many clients a block has
gradient_check.py checks before a run that a device can compute a network, and that vectorised gradients are right
gradient_cache.py caches per-client gradients for the next exchange

``_clients/backend_choice.py`` chooses the backend.
"""

from raysim._clients.backends.backend import Backend
from raysim._clients.backends.client_loop import Loop
from raysim._clients.backends.dpsgd import Private
from raysim._clients.backends.fused_numba import Fused
from raysim._clients.backends.inplace_linear import InPlace
from raysim._clients.backends.plain_module_training import Plain
from raysim._clients.backends.stacked_vmap import Stacked
from raysim._clients.backends.torch_compiled import Compiled
from raysim._clients.backends.user_training import Own

BACKENDS: dict[str, type[Backend]] = {
    "loop": Loop,
    "stacked": Stacked,
    "inplace": InPlace,
    "fused": Fused,
    "compiled": Compiled,
    "private": Private,
}
"""The backends by name. ``Local`` decides on ``Private``. "own" is ``Own`` or ``Plain``."""
CHANNELS_LAST = "_channels_last"


def backend_of(choice: str) -> str:
    """Return the backend in a *choice*: its name, followed by ``CHANNELS_LAST`` if a GPU convolves in that format."""
    return choice.removesuffix(CHANNELS_LAST)


__all__ = [
    "BACKENDS",
    "CHANNELS_LAST",
    "Backend",
    "Compiled",
    "Fused",
    "InPlace",
    "Loop",
    "Own",
    "Plain",
    "Private",
    "Stacked",
    "backend_of",
]

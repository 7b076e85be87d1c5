"""Choose how local training is computed: the backend and the number of clients in a block.

``choose_execution`` is the only place where a run decides both.
"""

from __future__ import annotations

import math
import warnings
from dataclasses import dataclass
from typing import Any, ClassVar, Literal

import numpy as np
from torch import nn

from raysim._clients.backends import BACKENDS, CHANNELS_LAST
from raysim._clients.backends.block_size import choose_block_size, count_work_shares
from raysim._clients.backends.dpsgd import require_independent_examples
from raysim._clients.backends.fused_choice import suits_fused
from raysim._clients.backends.gradient_check import can_stack
from raysim._clients.batches import ShardedTrainingSet
from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.examples_on_disk import load_training_set
from raysim._clients.hardware.memory_estimate import max_clients_at_once
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._core.common.name_hints import with_argument_hints
from raysim._core.gpu_precision_settings import Arithmetic
from raysim._core.interfaces import Dataset
from raysim._core.local_training_settings import Local
from raysim._core.machine.torch_internals import ConvNd
from raysim._core.optimizer_calls import state_size_per_client
from raysim._core.plugin import ConfigError, Count, Plugin, with_field_aliases
from raysim._core.warning_categories import PerformanceWarning


@with_field_aliases
@with_argument_hints
@dataclass(frozen=True)
class Execution(Plugin):
    """Settings for computing local training. They change the speed, and results only within rounding.

    On a CPU, ``auto`` depends on the network and the sizes alone, so the same experiment always runs the same way.
    Small networks of the usual layers run as ``fused``, also with residual connections or frozen layers, unless a round
    takes only milliseconds. Otherwise chains of linear layers run as ``inplace``, and other networks as ``loop``, or as
    ``stacked`` if they are small, train four clients or more in a block, and have no convolutions, recurrent layers or
    batch normalisation. The doctor names an experiment's backend, and the layer that rules out ``fused``.

    On a GPU chains run as ``inplace`` too. For other networks, a long run times ``loop`` against ``stacked``; see
    ``Placement.gpu_backend``. Without a timing they run as ``stacked``, or as ``loop`` if a convolution joins more than
    64 channels, or if a block is a single client with about a million parameters or more.

    ``fastest`` times all backends on the whole first block, on any device, and records its choice.
    With ``own``, each client trains a plain copy of your network. A run takes it by itself for a training
    function, for a torch optimiser that raysim's cannot replace, and for a network that the other backends would not
    train as PyTorch does. ``Local.privacy`` runs with the backend ``private``.

    ``fused`` trains client by client in loops compiled by Numba (about 15 seconds, once per machine), on
    ``Placement.threads`` threads. Its results are bit-identical on any number of threads. With cross-entropy or squared
    error they are so on any CPU too; torch computes other losses.

    A run ignores your program's autocast, grad mode, default dtype and device, threads, flushing of denormal numbers,
    TF32 and cuDNN's search, and restores them afterwards. It keeps your choice of kernels, and sends that to all
    processes. Anomaly detection and hooks that observe operations act only in your own process.

    Paper: none.

    Args:
        form: the backend: "auto", "fastest", "loop", "stacked", "inplace", "fused", "compiled" or "own". You may write
            ``backend`` for this field.
        block: clients per block, the unit of training and of summation; None chooses by the size of the model.
        precision: "auto" is PyTorch's default: float32, except that NVIDIA's GPUs since Ampere convolve in TF32, with
            11 significant bits. "float32" is strict everywhere. With "tf32" GPUs multiply matrices in TF32 too.
            "bfloat16" is torch's autocast: local training then computes the network with 8 significant bits, several
            times faster on recent GPUs; client rows, optimisers, sums and evaluation are as with "auto". Set
            ``torch.backends.fp32_precision`` before a GPU run with "float32": afterwards it no longer reaches your own
            convolutions.
        deterministic: whether GPUs use algorithms that give bit-identical results each time, where torch has them, and
            warn where it has none. False is faster for some networks. CPUs always give bit-identical results.
        cudnn_benchmark: whether cuDNN times its algorithms for each shape of batch and takes the fastest, as with
            ``torch.backends.cudnn.benchmark``. The last bits may then differ from run to run.
    """

    other_names: ClassVar[dict[str, str]] = {"backend": "form"}

    form: Literal["auto", "fastest", "loop", "stacked", "inplace", "fused", "compiled", "own"] = "auto"
    block: Count | None = None
    precision: Literal["auto", "float32", "bfloat16", "tf32"] = "auto"
    deterministic: bool = True
    cudnn_benchmark: bool = False

    def check(self) -> None:
        """Refuse autocast for backends that do not use torch's layers."""
        if self.precision == "bfloat16" and self.form in BACKENDS and not BACKENDS[self.form].autocasts:
            raise ConfigError(
                f"Execution.precision {self.precision!r} is torch's autocast, but the backend {self.form!r} computes "
                "without torch's layers, in float32. Use 'auto', 'stacked', 'loop' or 'compiled' with it."
            )

    @property
    def arithmetic(self) -> Arithmetic:
        """The GPU arithmetic settings outside autocast."""
        is_strict = self.precision == "float32"
        return Arithmetic(self.precision == "tf32", self.deterministic, not is_strict, self.cudnn_benchmark)


def choose_execution(
    execution: Execution,
    network: NetworkFunction,
    dataset: Dataset,
    shards: Shards,
    local: Local,
    cohort: int,
    device: str,
    backend: str | None = None,
    waits: bool = True,
    actors: int = 0,
) -> tuple[str, int]:
    """The backend and the clients per block that an experiment runs with.

    Args:
        execution: the user's choice.
        network: the network and its loss.
        dataset: the training set.
        shards: each client's examples.
        local: local training.
        cohort: clients in a round.
        device: "cpu" or "cuda".
        backend: the backend that a resumed run began with; None for a new run.
        waits: False if clients begin from different models, for which torch takes about twice as long.
        actors: client actors, among whose GPUs a round is divided.

    Returns:
        The backend, "fastest" if the backends are still to be timed, and the clients per block.
    """
    steps_N = local.steps_of(shards.sizes_N)
    batch_N = np.minimum(shards.sizes_N, local.examples_per_step or shards.sizes_N)

    if local.is_own:
        _check_user_training_settings(execution, local)
    if local.is_own or network.facts.plain:
        return "own", execution.block or choose_block_size(cohort, network.P, device, backend="own")

    def block_of(backend: str) -> int:
        if execution.block:
            return execution.block
        row = network.P + state_size_per_client(local.optimizer, network.initial())
        most = max_clients_at_once(dataset, local, shards.sizes_N, device)
        steps = int(steps_N.max(initial=0))
        batch = int(batch_N.max(initial=0))
        return choose_block_size(cohort, row, device, steps, initial_backend(backend), most, batch)

    if local.privacy is not None:
        _check_dpsgd_support(execution, network)
        backend = "private"
    if backend is None:
        passes = (1 if waits else 2) * cohort * float((steps_N * batch_N).mean())
        stack = min(
            math.ceil(cohort / count_work_shares(device, actors, execution.block)), block_of("stacked")
        )
        backend = choose_backend(
            execution, network, load_training_set(dataset, shards), device, local, passes, stack
        )
    return backend, block_of(backend)


def _check_user_training_settings(execution: Execution, local: Local) -> None:
    """Refuse settings that the user's own training code would not follow."""
    code = "the function in Local.train" if local.train else "this torch optimiser, on this network,"
    if execution.form not in ("auto", "fastest", "loop", "own"):
        raise ConfigError(
            f"Execution.backend is {execution.form!r}, but {code} trains one client after the other. Use 'auto', or "
            "one of raysim's optimisers."
        )
    if local.train and execution.precision == "bfloat16":
        raise ConfigError(
            f"Execution.precision is 'bfloat16', but {code} does all of the training. Use torch.autocast in it."
        )


def _check_dpsgd_support(execution: Execution, network: NetworkFunction) -> None:
    """Refuse backends and networks that have no gradients of single examples."""
    if execution.form not in ("auto", "fastest", "loop"):
        raise ConfigError(
            f"Execution.backend is {execution.form!r}, which cannot clip the gradients of single examples as "
            "Local.privacy needs. Use 'auto'."
        )
    require_independent_examples(network)


def initial_backend(backend: str) -> str:
    """Return the backend that workers start in; "fastest" is timed once they are running."""
    return "stacked" if backend == "fastest" else backend


# ---- backends ---------------------------------------------------------------------------------------------------

TIMED = ("loop", "stacked", "compiled", "inplace", "fused")

SLOW_STACKED = (nn.Conv1d, nn.Conv2d, nn.Conv3d, nn.RNNBase)
"""Layers that are no faster under vmap on a CPU (convolutions become grouped) or do not run at all (recurrent)."""


CACHED = 5 << 17
"""Parameters and activations of a client beyond which no stack pays on a CPU, however many rows it has."""

LARGE_CLIENT = 1 << 20
"""Parameters from which a client that is alone on a GPU trains in a loop: a stack of one saves no launches."""

WIDE = 64
"""Channels of a convolution beyond which one client keeps a GPU busy, while cuDNN may be slow for a grouped one."""

BREAK_EVEN = 3
SAVED = 1 << 15
FULL_STACK = 11
"""Where a stack is faster than a loop on a CPU (measured).

Its calls take as long as those of ``BREAK_EVEN`` clients in a loop. Every further client, up to ``FULL_STACK``, saves
the time that its slower arithmetic loses on ``SAVED`` parameters and activations of each client.
"""


def backends_to_time(network: NetworkFunction, device: str, precision: str) -> list[str]:
    """The backends that "fastest" chooses from."""
    if network.loss.of_batch:
        return ["loop"]
    backends = [name for name in TIMED if precision != "bfloat16" or BACKENDS[name].autocasts]
    return [name for name in backends if not BACKENDS[name].refusal(network, device)]


def with_memory_formats(backends: list[str], network: NetworkFunction) -> list[str]:
    """Return what a GPU times: these backends, and ``loop`` and ``stacked`` in channels last for images."""
    has_images = any(isinstance(layer, nn.Conv2d) for layer in network.module.modules())
    return backends + [
        name + CHANNELS_LAST for name in backends if has_images and name in ("loop", "stacked")
    ]


def has_wide_convolutions(network: NetworkFunction) -> bool:
    """Return whether a stack should be taken on a GPU only where a timing has found it faster."""
    convolutions: list[Any] = [layer for layer in network.module.modules() if isinstance(layer, ConvNd)]
    return any(min(layer.in_channels, layer.out_channels) > WIDE * layer.groups for layer in convolutions)


def feasible_backends(
    backends: list[str], network: NetworkFunction, dataset: Dataset, shards: Shards, device: str
) -> list[str]:
    """Return backends to time; only "loop", with a warning, if the network cannot train as a stack."""
    if backends == ["loop"] or can_stack(
        network, load_training_set(dataset, shards), BACKENDS["stacked"](network), device
    ):
        return backends
    return ["loop"]


def choose_backend(
    execution: Execution,
    network: NetworkFunction,
    examples: ShardedTrainingSet,
    device: str,
    local: Local,
    passes: float,
    stack: int = FULL_STACK,
) -> str:
    """The backend to run in. Falls back to "loop" with a warning if the network cannot train as a stack.

    Args:
        execution: the user's choice.
        network: the network and its loss.
        examples: the training set.
        device: "cpu" or "cuda".
        local: local training.
        passes: examples that pass through the network in a round.
        stack: clients in a block of the backend "stacked".

    Raises:
        ConfigError: the chosen backend does not support this network or device.
    """
    backend = execution.form
    if backend == "fastest":
        return backend
    refusal = "" if backend == "auto" else BACKENDS[backend].refusal(network, device)
    if refusal and not BACKENDS[backend].fallback:
        raise ConfigError(refusal)
    if backend == "auto":
        float32 = execution.precision != "bfloat16"
        batch = median_batch_size(examples.shards, local)
        backend = (
            "inplace" if float32 and network.chain else _choose_loop_or_stacked(network, device, batch, stack)
        )
        if device == "cpu" and float32 and suits_fused(network, local, batch, passes, backend):
            backend = "fused"
    check = lambda: can_stack(network, examples, BACKENDS[backend](network), device)
    if BACKENDS[backend].stacks and not network.checked_once(("stack", backend, device), check):
        return "loop"
    if refusal:
        backend = BACKENDS[backend].fallback
        warnings.warn(f"{refusal}: using {backend!r}.", PerformanceWarning, stacklevel=2)
    return backend


def median_batch_size(shards: Shards, local: Local) -> float:
    """Return the number of examples in a batch of the median client."""
    size = float(np.median(shards.sizes_N))
    return min(size, local.batch_size or size)


def _choose_loop_or_stacked(network: NetworkFunction, device: str, batch: float, stack: int) -> str:
    """Return the faster of the backends that call torch's layers."""
    if network.loss.of_batch:  # stacks pad batches
        return "loop"
    if device != "cpu":
        is_alone = stack == 1 and network.P >= LARGE_CLIENT
        return "loop" if is_alone or has_wide_convolutions(network) else "stacked"
    most = SAVED * (min(stack, FULL_STACK) - BREAK_EVEN)
    return (
        "stacked" if not network.statistics and is_worth_vectorising_on_cpu(network, batch, most) else "loop"
    )


def is_worth_vectorising_on_cpu(network: NetworkFunction, batch: float, most: int = CACHED) -> bool:
    """Return whether a CPU can gain from a stack, if a client may have ``most`` parameters and activations."""
    if network.loss.of_batch or any(isinstance(m, SLOW_STACKED) for m in network.module.modules()):
        return False
    return most >= network.P and most >= network.P + batch * network.activations()

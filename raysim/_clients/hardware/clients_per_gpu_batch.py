"""Choose how many clients a GPU computes at once, by measuring the memory and tensor sizes of a few of them."""

from __future__ import annotations

import contextlib
import functools
import gc
import warnings
from collections.abc import Callable, Hashable, Iterator
from typing import Any, NamedTuple

import numpy as np
from torch import Tensor, nn

from raysim._clients.client_blocks import PerClientOverrides, RoundPlan
from raysim._clients.client_state import ClientState
from raysim._clients.hardware import gpu_memory
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.worker import DRAW, ClientWorker

FEW = 4  # clients that are measured
ROOM = 0.8  # share of the usable memory to plan with; the rest is for gaps between tensors
ORDER = 48  # bytes for each example that a client sees in a round, while the order of batches is drawn
MOST_NUMBERS = 2**31 - 1  # in the output of a convolution: CUDA's depthwise kernel has 32-bit indices


class MemoryCost(NamedTuple):
    """The measured GPU memory per client for one kind of work.

    Args:
        free: bytes available to a batch of clients.
        sizes: numbers of examples of a typical and of a large client.
        bytes_each: bytes that each of these two clients needs.
        numbers_each: elements in the largest output of a convolution, for each of the two.
    """

    free: int
    sizes: tuple[int, int]
    bytes_each: tuple[float, float]
    numbers_each: tuple[int, int] = (0, 0)

    def most(self, size: int) -> int:
        """Return how many clients fit into one batch if the largest of them has ``size`` examples.

        The result is rounded down to 1, 2, 3, 4, 6, 8, 12 and so on, so that noise in measurements does not change it.
        """
        of_one = lambda each: max(1.0, float(np.interp(size, self.sizes, each)))
        fitting = min(self.free / of_one(self.bytes_each), MOST_NUMBERS / of_one(self.numbers_each))
        clients = max(1, int(fitting))
        power = 1 << (clients.bit_length() - 1)
        return power * 3 // 2 if 2 * clients >= 3 * power else power


def client_batch_size_limit(
    worker: ClientWorker, kind: Hashable, plan: RoundPlan, work: Callable[[RoundPlan], ClientState]
) -> Callable[[int, int], int] | None:
    """Return a function (a, b) -> how many of the round's clients a..b-1 fit into one batch; None without a limit.

    The limit depends neither on the round nor on the memory that happens to be free, so a resumed run has the same.

    Args:
        worker: the clients' data, network and memory.
        kind: identifies the work; each kind is measured once.
        plan: the round.
        work: computes the clients of a test plan, discards the result, and returns copies of their persistent state.
    """
    if gpu_memory.usable_bytes(worker.device) is None or np.diff(plan.bounds).max() <= FEW:
        return None
    if kind not in worker.costs:
        worker.costs[kind] = _measure_memory_cost(worker, plan, work)
    cost, size_C = worker.costs[kind], worker.examples.shards.sizes_N[plan.ids_C]
    return lambda a, b: cost.most(int(size_C[a:b].max()))


def _measure_memory_cost(
    worker: ClientWorker, plan: RoundPlan, work: Callable[[RoundPlan], ClientState]
) -> MemoryCost:
    """Measure the GPU memory of a few median-sized clients and of the largest ones, in two local steps."""
    usable = gpu_memory.usable_bytes(worker.device) or 0
    worker.release()
    baseline = worker.on_device
    by_size = np.argsort(-worker.examples.shards.sizes_N, kind="stable")
    sizes, bytes_each, numbers_each, kept = [], [], [], 0
    for first in (len(by_size) // 2, 0):
        few = _short_round_plan(worker, plan, by_size[first : first + FEW])
        gc.collect()  # memory freed during the work would reduce the measurement
        with (
            worker.suspend_compiling(),
            warnings.catch_warnings(),
            _record_conv_output_sizes(worker) as numbers,
        ):
            warnings.simplefilter("ignore")
            try:
                state, bytes_taken = gpu_memory.measure_peak_memory(
                    worker.device, functools.partial(work, few)
                )
                kept, each = max(kept, state.numbers // len(few.ids_C)), bytes_taken / len(few.ids_C)
                del state
            except Exception as error:  # any other error will recur with the clients that cause it
                each = usable / 2 if is_out_of_memory(error) else 0.0
        worker.release()
        numbers_each.append(max(numbers, default=0))
        sizes.append(int(few.weight_C.max()))
        bytes_each.append(each + ORDER * int(_examples_per_round(worker, few.ids_C).max()))
    # The order of examples is drawn in advance, also for clients that are computed later.
    drawn = ORDER * min(DRAW, int(_examples_per_round(worker, by_size).sum()))
    free = int(ROOM * usable) - baseline - drawn - worker.rows.bytes_on_device(kept)
    typical_and_large = ((each[0], each[1]) for each in (sizes, bytes_each, numbers_each))
    least = min(usable // 10, int(ROOM * (usable - baseline)))  # the program's own tensors may fill the rest
    return MemoryCost(max(free, least), *typical_and_large)


@contextlib.contextmanager
def _record_conv_output_sizes(worker: ClientWorker) -> Iterator[list[int]]:
    """Yield a list that collects the size of each convolution's output. Under ``vmap`` it is that of one client."""
    numbers: list[int] = []

    def note(layer: nn.Module, inputs: Any, out: Any) -> None:
        numbers.append(out.numel() if isinstance(out, Tensor) else 0)

    with contextlib.ExitStack() as hooks:
        for layer in worker.network.module.modules() if worker.backend.stacks else ():
            if isinstance(layer, (nn.Conv1d, nn.Conv2d, nn.Conv3d)):
                hooks.enter_context(layer.register_forward_hook(note))
        yield numbers


def _short_round_plan(worker: ClientWorker, plan: RoundPlan, ids_C: np.ndarray) -> RoundPlan:
    """Return a round plan in which the given clients take at most two local steps."""
    size_C = worker.examples.shards.sizes_N[ids_C]
    start_C = None if plan.tasks.start_C is None else np.zeros_like(ids_C)
    tasks = PerClientOverrides(np.minimum(worker.local.steps_of(size_C), 2), start_C=start_C)
    bounds = np.array([0, len(ids_C)])
    weight_C = size_C.astype(np.float64)
    return RoundPlan(plan.round, ids_C, weight_C, bounds, 0, 1, plan.lr, tasks, data_round=plan.began(0))


def _examples_per_round(worker: ClientWorker, ids_C: np.ndarray) -> np.ndarray:
    """The number of examples that each client sees in a round, [C]."""
    local, size_C = worker.local, worker.examples.shards.sizes_N[ids_C]
    return local.steps_of(size_C) * np.minimum(size_C, local.examples_per_step or size_C)

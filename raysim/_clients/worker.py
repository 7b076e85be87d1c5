"""A worker: the clients of one process, on one device. Each Ray actor has one; without Ray there is a single worker.

It holds their data, network, persistent state and training buffers. ``_exchange/channel/run_client_function.py`` runs
exchanges on it.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import warnings
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, TypeVar

import numpy as np
import torch
from torch import Tensor, nn

from raysim._clients.backends import BACKENDS, Backend, Own, Plain, backend_of
from raysim._clients.backends.gradient_check import can_stack, can_use_channels_last
from raysim._clients.batches import Batches
from raysim._clients.client_blocks import ALIKE, PerClientOverrides, RoundPlan, Shards
from raysim._clients.client_kinds import SERVER, Kinds
from raysim._clients.datasets.evaluation_sets import TEST, EvalResults, EvaluationSets
from raysim._clients.datasets.examples_on_disk import load_training_set
from raysim._clients.datasets.file_array import CorpusArray, FileArray
from raysim._clients.datasets.shared_partition_sampler import ExampleSequences, TrainingSetSharing
from raysim._clients.hardware import global_random_generators, gpu_memory, memory_estimate
from raysim._clients.hardware.hardware_fingerprint import describe_emulated_bfloat16
from raysim._clients.hardware.memory_alignment import align_tensor
from raysim._clients.hardware.out_of_memory_retry import AdaptiveBatcher, is_out_of_memory
from raysim._clients.hardware.server_on_device import ServerOnDevice
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._clients.neural_network.functional_call import (
    FEW,
    EvaluationSums,
    NetworkFacts,
    NetworkFunction,
    get_parameter_or_buffer,
)
from raysim._clients.public_examples import PublicExamples, public_examples
from raysim._clients.rows.client_kind_store import KindRows
from raysim._clients.rows.client_state_store import ClientRowStore
from raysim._clients.rows.gossip_mixing import Mixing, chunk_column_slice, mix
from raysim._clients.rows.personal_layers import make_row_layout
from raysim._clients.rows.recorded_updates import SentUpdates
from raysim._clients.user_training.client_modules import ClientModuleFactory
from raysim._clients.user_training.listed_rates import Equivalent
from raysim._clients.user_training.loaders_for_functions import ClientLoaders
from raysim._clients.user_training.move_to_function_device import FunctionDeviceFinder
from raysim._clients.user_training.stateful_networks import make_network_function
from raysim._core import streams
from raysim._core.gpu_precision_settings import Arithmetic, with_gpu_arithmetic
from raysim._core.interfaces import Dataset
from raysim._core.local_training_settings import Local
from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import ConfigError
from raysim._core.seeds import secret_seed
from raysim._core.user_code.run_inputs import RunInputs
from raysim._core.warning_categories import GpuMemoryWarning, PerformanceWarning

T = TypeVar("T")
DRAW = 1 << 20  # examples drawn at once: few calls, and a few megabytes
TOO_MUCH_DATA = (
    "The data would leave too little memory on the GPU, so every batch is sent from main memory, which is slower. Each "
    "actor on a GPU has its own copy of the data: fewer actors per GPU (a larger gpus_per_actor) have more room."
)


class ClientError(RuntimeError):
    """Code that ran for a client failed. The message names the client and the round, and has the original traceback."""

    is_about_input = True


@dataclass
class WorkerSetup:
    """Everything that a worker needs to run an experiment: loaded data, the network and all resolved settings.

    Args:
        dataset: arrays, the training ones stored client after client.
        shards: which of them belong to which client.
        module: the network, as initialised.
        local: local training.
        seed: the experiment's seed.
        backend: name of the backend (see ``backends``), with its memory format (see ``backend_of``).
        facts: results of the checks of the network.
        precision: see ``Execution``.
        keep: see ``Simulation``.
        visitors: number of clients that each worker will have trained when the run ends; 0 if unknown.
        arithmetic: how GPUs compute.
        kinds: the networks of the clients; None if all have ``module``.
        inputs: records the files and data that the user's code reads; None without such code.
        equivalent: of the experiment's torch optimiser, if it has one. It trains if ``local`` is not the user's.
    """

    dataset: Dataset
    shards: Shards
    module: nn.Module
    local: Local
    seed: int
    backend: str
    facts: NetworkFacts = field(default_factory=NetworkFacts)
    precision: str = "float32"
    keep: tuple[str, ...] = ()
    visitors: int = 0
    arithmetic: Arithmetic = field(default_factory=Arithmetic)
    kinds: Kinds | None = None
    inputs: RunInputs | None = None
    equivalent: Equivalent | None = None

    def __post_init__(self) -> None:
        """Reject a full-corpus batch that exceeds memory, and an objective that would perturb integer inputs."""
        if isinstance(self.dataset.x_train, CorpusArray) and self.local.batch_size is None:
            most = int(self.shards.sizes_N.max())
            what = f"Without Local.batch_size a step has all {most:,} windows of a worker, whose logits"
            memory_estimate.require_enough_memory(
                what, float(most) * memory_estimate.output_bytes_per_example(self.dataset), "Set batch_size."
            )
        dtype, objective = self.dataset.x_train.dtype, self.local.objective
        tokens = [given.name for given in self.dataset.inputs if given.dtype != "float32"]
        if objective is not None and tokens:
            raise ConfigError(
                f"Local.objective {type(objective).__name__} changes inputs by small amounts, but the input "
                f"{tokens[0]} of these data has integers or booleans. Leave the objective out."
            )
        if objective is not None and not np.issubdtype(dtype, np.floating):
            raise ConfigError(
                f"Local.objective {type(objective).__name__} changes inputs by small amounts, but the inputs of these "
                f"data are tokens ({dtype}). Use data with floating-point inputs, or leave the objective out."
            )


class DrawnBatches(NamedTuple):
    """Cached batches of clients first..end-1 of the plan whose clients are ``ids_C``."""

    ids_C: np.ndarray
    first: int
    end: int
    batches: Batches


def shared_sequences(
    sharing: TrainingSetSharing,
    local: Local,
    seed: int,
    round: int,
    ids_C: np.ndarray,
    steps_C: np.ndarray,
    purpose: str = "",
) -> ExampleSequences:
    """Return what clients that share the examples read in a round; see ``ClientWorker.sequences``."""
    key = int(streams.key(seed, "shared examples", purpose))
    return sharing.sequences(local, key, ids_C, round * sharing.examples_per_round(local, steps_C))


class ClientWorker:
    """Data, network and memory of the clients in one process, on one device.

    Args:
        setup: the experiment, ready to run.
        device: where to compute.
        parent: if clients are of several kinds, each kind has a worker. They share the data of this one, which has the
            server's network.
        kind: the number of that kind.
    """

    def __init__(
        self,
        setup: WorkerSetup,
        device: torch.device | str = "cpu",
        parent: ClientWorker | None = None,
        kind: int = 0,
    ) -> None:
        self._parent = parent
        self.kind = kind
        self.kinds: Kinds | None = parent.kinds if parent else setup.kinds
        self._of_kinds: list[ClientWorker] = []
        self.device, self._setup, data = torch.device(device), setup, setup.dataset
        self.arithmetic, self.seed, self.module = setup.arithmetic, setup.seed, setup.module
        few = as_tensor(data.x_train[:FEW])
        self.network = make_network_function(setup.module, data.loss, self.device, setup.facts, few)
        share_initial_parameters(self.network, setup.module)
        self.network.autocast = setup.precision != "float32"
        self.streamed = not _has_memory_for_dataset(data, self.device)
        """True if the data stay in CPU memory, and batches are sent to the GPU."""
        self._load_data()
        self.rows, self.sent = ClientRowStore(self.device, setup.visitors), SentUpdates()
        self.held: dict[int, Any] = {}
        """Sums that the server may still collect, by ticket (see ``means_kept_on_workers.py``)."""
        self.server = ServerOnDevice()
        self.layout = make_row_layout(self.network, setup.keep)
        self.local, self.equivalent = self.layout.local(setup.local), setup.equivalent
        self.loaders = ClientLoaders(data, setup.shards, self.local, self.network.inputs)
        self.evaluation_device = FunctionDeviceFinder(
            self.device, self.arithmetic, self.loaders.has_arrays, trains=False
        )
        owner = parent or self
        self.stacks = AdaptiveBatcher(self.device, owner.release, owner.leave_device)
        self.costs: dict[Hashable, Any] = {}
        """The memory that each kind of work takes on a GPU, as ``clients_per_gpu_batch.py`` has measured it."""
        self._buffer = torch.empty(0)
        self.try_backend(setup.backend)
        if setup.kinds:
            self._of_kinds = [self._build_worker_for_kind(setup.kinds, g) for g in range(len(setup.kinds))]
            self.rows = KindRows([worker.rows for worker in self._of_kinds], setup.kinds.kind_N)
        if self.device.type != "cpu":
            gc.collect()  # vectorised batch sizes must not depend on when garbage is collected
        self.on_device = gpu_memory.allocated_bytes(self.device)
        """Bytes of data and network on a GPU, before anything is computed."""
        self.own_code = global_random_generators.contains_user_code((setup.local, data.loss, data.augment))
        """True if local training runs code of the user's, which may draw from the global generators."""
        # Data in a file are always streamed, so they need no warning.
        self._must_warn = self.streamed and not isinstance(data.x_train, FileArray)
        self._emulation = (
            describe_emulated_bfloat16(self.device) if self.network.autocast and not parent else ""
        )

    def _build_worker_for_kind(self, kinds: Kinds, kind: int) -> ClientWorker:
        """Build the child worker that has the network of one kind of client and shares this worker's data."""
        checked = kinds.checked[kind]
        visitors = self._setup.visitors * int(kinds.clients_G[kind]) // len(kinds.kind_N)
        setup = replace(self._setup, module=kinds[kind].module, backend=checked.backend, facts=checked.facts)
        return ClientWorker(replace(setup, visitors=visitors, kinds=None), self.device, self, kind)

    def of_kind(self, kind: int | None) -> ClientWorker:
        """Return the worker with the network of a kind; this one for None or ``SERVER``."""
        return self if kind is None or kind == SERVER else self._of_kinds[kind]

    def _slice_model_for_kind(self, x: Tensor | np.ndarray, kind: int) -> Tensor:
        """Return the part of the server's flat model that belongs to the network of one kind of client."""
        assert self.kinds is not None
        return self.kinds.cut(x if isinstance(x, Tensor) else as_tensor(x), kind)

    @property
    def dataset(self) -> Dataset:
        """The experiment's data, on the CPU."""
        return self._setup.dataset

    @property
    def classes(self) -> int:
        """Number of classes, tokens or target columns of the data."""
        return self._setup.dataset.outputs

    def prepare_for_clients(self, ids_C: np.ndarray) -> None:
        """Tell the state store which clients the next exchange has, and warn once of what slows this worker."""
        self.rows.expected = ids_C
        if self._must_warn:
            self._must_warn = False
            warnings.warn(TOO_MUCH_DATA, GpuMemoryWarning, stacklevel=3)
        if text := self._emulation:
            self._emulation = ""
            warnings.warn(text, PerformanceWarning, stacklevel=3)

    # ---- rows that clients keep ------------------------------------------------------------------------------

    def pick(self, name: str, ids: np.ndarray, turn: tuple[int, int] | None = None) -> np.ndarray:
        """Return copies of some clients' state rows for another process; with ``turn``, one chunk of their columns."""
        if turn is None:
            return self.rows.pick(name, ids).cpu().numpy()
        self.rows.require_slots(ids, name)
        return self.rows.pick(name, ids, chunk_column_slice(turn, self.rows, name)).cpu().numpy()

    @with_gpu_arithmetic
    def mix(self, name: str, mixing: Mixing, halo_ids: Sequence[np.ndarray] = (), *halo: np.ndarray) -> int:
        """Replace rows ``name`` of the mixing's clients by weighted sums of their neighbours'; return their width.

        Args:
            name: name of the rows.
            mixing: rows of the matrix for clients of this worker.
            halo_ids: neighbours on other workers, by worker.
            halo: their rows, as ``pick`` gives them for the mixing's turn.
        """
        # Safe to retry: mix replaces the rows only at its end.
        self.stacks.alone(lambda: mix(self.rows, name, mixing, halo_ids, list(map(as_tensor, halo))))
        return self.rows.widths[name]

    # ---- evaluation ------------------------------------------------------------------------------------------

    @with_gpu_arithmetic
    def evaluate(
        self, x: Tensor | np.ndarray, chunks: list[int], part: str = TEST, kind: int | None = None
    ) -> list[EvaluationSums]:
        """The sums of losses and hits of each chunk of a set (see ``evaluation_sets.py``)."""
        if kind is not None:
            return self.of_kind(kind).evaluate(self._slice_model_for_kind(x, kind), chunks, part)
        x_P, network = self.model_on_device(x), self.network
        return self.map_evaluation_chunks(chunks, part, lambda x_n, y_n: network.evaluate(x_P, x_n, y_n))

    @with_gpu_arithmetic
    def scores(
        self, x: Tensor | np.ndarray, chunks: list[int], part: str, outputs: bool, kind: int | None = None
    ) -> list[EvalResults]:
        """Score the model on each example of some chunks.

        Args:
            x: the model.
            chunks: numbers of the chunks.
            part: name of the set.
            outputs: return the model's outputs too.
            kind: score only the network of this kind of client.
        """
        if kind is not None:
            return self.of_kind(kind).scores(self._slice_model_for_kind(x, kind), chunks, part, outputs)
        x_P, network = self.model_on_device(x), self.network

        def score(x_n: Tensor, y_n: Tensor) -> EvalResults:
            out_n = network.eval_outputs(x_P, x_n)
            loss_n, hits_n = network.loss_and_correctness(out_n, y_n)
            return EvalResults.of(
                loss_n, hits_n, out_n if outputs else None, network.weights_in_means(x_n, y_n)
            )

        return self.map_evaluation_chunks(chunks, part, score)

    @functools.cached_property
    def modules(self) -> ClientModuleFactory:
        """Makes ordinary modules for an evaluation function."""
        return ClientModuleFactory(self.module, self.network)

    def model_on_device(self, x: Tensor | np.ndarray) -> Tensor:
        """Return the coordinator's flat model as an aligned tensor on this worker's device, [P]."""
        x_P = self.server.device_copy_if_current(x) if isinstance(x, Tensor) else as_tensor(x)
        return self.stacks.alone(lambda: align_tensor(x_P.to(self.device)))

    def map_evaluation_chunks(
        self, chunks: list[int], part: str, measure: Callable[[Tensor, Tensor], T]
    ) -> list[T]:
        """Return ``measure(x_n, y_n)`` for each chunk of an evaluation set; chunks are split if memory runs out."""
        results = []
        for c in chunks:
            attempt = lambda a, b, c=c: measure(*(t[a:b] for t in self.measured.chunk(part, c)))
            seeded = global_random_generators.seed_generators_inside(self.seed, "evaluation", part, c)
            with seeded if self.own_code else contextlib.nullcontext():
                results += self.stacks.over(
                    "evaluation", 0, self.measured.size(part, c), attempt, unit="example"
                )
        return results

    # ---- backends -----------------------------------------------------------------------------------------------

    def set_backend(self, choice: str) -> None:
        """Switch to another backend, which may take more or less memory; see ``backend_of`` for choices."""
        self.stacks.most.clear()
        self.costs.clear()
        self.backend_name = choice
        backend = backend_of(choice)
        self.network.channels_last = backend != choice
        if (
            self._setup.kinds
        ):  # the server's network is not trained here, and the clients' backend may not support it
            backend = "loop"
        if backend == "own" and self.local.is_own:
            self.backend: Backend = Own(self.network, self.module, self.local, self.loaders, self.arithmetic)
        elif backend == "own":
            self.backend = Plain(self.network, self.local.objective)
        else:
            self.backend = BACKENDS[backend](self.network, self.local.objective)
        self.width = self.largest_batch() if self.backend.fixed_width else None
        self._drawn: DrawnBatches | None = None

    def try_backend(self, choice: str) -> bool:
        """Switch to a backend, or to the nearest one that can train the network here; return whether it is the same."""
        self.set_backend(choice)
        is_tested = self.device.type == "cpu" and not self.network.autocast  # before the run
        if self.network.channels_last and not can_use_channels_last(self.network, self.examples):
            self.set_backend(backend_of(choice))
        if self.backend.stacks and not (is_tested or can_stack(self.network, self.examples, self.backend)):
            self.set_backend("loop")
        return self.backend_name == choice

    # ---- data ------------------------------------------------------------------------------------------------

    @functools.cached_property
    def public(self) -> PublicExamples:
        """The public examples, which move to the device when clients first read them."""
        return public_examples(self._setup.dataset, self.device)

    def largest_batch(self) -> int:
        """Number of examples in the largest batch."""
        largest = int(self.examples.shards.sizes_N.max())
        return min(largest, self.local.examples_per_step or largest)

    def batches(self, plan: RoundPlan, begin: int, end: int) -> Batches:
        """This round's batches of clients begin..end-1 of the plan, drawn for many blocks at once."""
        if (
            self._drawn is None
            or self._drawn.ids_C is not plan.ids_C
            or not self._drawn.first <= begin < end <= self._drawn.end
        ):
            steps = plan.steps_C(self.local, self.examples.shards.sizes_N[plan.ids_C])
            last = end
            if end < len(plan.ids_C):
                last = max(end, begin + self._count_clients_per_draw(plan, begin, steps))
            ids, tasks = plan.ids_C[begin:last], plan.tasks.of(slice(begin, last))
            draws = self.network.draws or self.local.objective is not None
            if draws or self.local.shuffle or self.local.train or self.examples.augment:
                key_C = self.client_random_keys_on_cpu(plan.round, ids, tasks)
            else:  # nothing reads them
                key_C = torch.zeros(len(ids), dtype=torch.int64)
            keys = self.network.needs_rng_keys or draws
            steps_C = steps[begin:last]
            sequences = self.sequences(self.local, plan.round, ids, steps_C)
            drawn = Batches(
                self.local, self.examples, ids, key_C, self.width, keys, draws, steps_C, sequences
            )
            self._drawn = DrawnBatches(plan.ids_C, begin, last, drawn)
        return self._slice_drawn_batches(self._drawn, plan, begin, end)

    def sequences(
        self, local: Local, round: int, ids_C: np.ndarray, steps_C: np.ndarray, purpose: str = ""
    ) -> ExampleSequences | None:
        """Return what clients read in a round, if all rounds have these steps; None unless they share the examples.

        Each purpose counts its epochs separately.
        """
        sharing = self.examples.shards.sharing
        if sharing is None:
            return None
        return shared_sequences(sharing, local, self.seed, round, ids_C, steps_C, purpose)

    def _count_clients_per_draw(self, plan: RoundPlan, begin: int, steps_C: np.ndarray) -> int:
        """Return how many clients, from ``begin`` on, together process at most ``DRAW`` examples in the round."""
        sizes = self.examples.shards.sizes_N[plan.ids_C[begin:]]
        numbers = steps_C[begin:] * np.minimum(sizes, self.local.examples_per_step or sizes)
        return int(np.searchsorted(np.cumsum(numbers), DRAW))

    def _slice_drawn_batches(self, drawn: DrawnBatches, plan: RoundPlan, begin: int, end: int) -> Batches:
        """Return the batches of clients begin..end-1, linked to the next block's for prefetching if already drawn."""
        part = drawn.batches.part(begin - drawn.first, end - drawn.first, self.width)
        bound = int(plan.bounds.searchsorted(end, side="right"))
        if bound < len(plan.bounds) and plan.bounds[bound] <= drawn.end:
            part.next = lambda: self._slice_drawn_batches(drawn, plan, end, int(plan.bounds[bound]))
        return part

    def keys(self, round: int, ids_C: np.ndarray, tasks: PerClientOverrides, *purpose: str) -> Tensor:
        """A random key for each client in its round, [C]; with a purpose, for that purpose alone."""
        return self.client_random_keys_on_cpu(round, ids_C, tasks, *purpose).to(self.device)

    def client_random_keys_on_cpu(
        self, round: int, ids_C: np.ndarray, tasks: PerClientOverrides, *purpose: str
    ) -> Tensor:
        """Return the random keys of ``keys`` on the CPU, [C]."""
        round_C = round if tasks is ALIKE else torch.from_numpy(tasks.key_rounds(round, len(ids_C)))
        return streams.key(
            secret_seed(self.seed, "clients"), round_C, "client", torch.from_numpy(ids_C), *purpose
        )

    def switch_to_round_data(self, round: int) -> None:
        """Switch to the training data of a round, if attacks on data begin or end during the run."""
        dataset = self._setup.dataset
        if not dataset.from_round:
            return
        period = max(first for first in dataset.from_round if first <= round)
        if period == self._period:
            return
        changes = dataset.from_round[period]
        dataset = replace(dataset, **changes)
        self.examples = self.measured.examples
        if changes.keys() - {"items"}:
            streamed = self.streamed or self.device.type != "cpu"  # a second copy would cost a GPU's memory
            self.examples = load_training_set(dataset, self._setup.shards, self.device, streamed)
        self.loaders.use(dataset)
        self._period = period
        self._drawn = None

    def _load_data(self) -> None:
        """Load the training and evaluation sets onto the device, or stream them if its memory runs out."""
        self._period: int | None = None
        if self._parent:
            self.measured = self._parent.measured
            self.examples = self.measured.examples
            return
        dataset, shards = self._setup.dataset, self._setup.shards
        try:
            self.examples = load_training_set(dataset, shards, self.device, self.streamed)
            self.measured = EvaluationSets(dataset, self.examples, self.streamed)
        except Exception as error:
            if self.streamed or self.device.type == "cpu" or not is_out_of_memory(error):
                raise
        else:
            return
        self.streamed = True  # other programs use the GPU's memory
        self._load_data()

    # ---- memory ----------------------------------------------------------------------------------------------

    def buffer(self, rows: int) -> Tensor:
        """Memory to train in, [rows, P]; every call returns the same memory."""
        if len(self._buffer) < rows:
            self._buffer = torch.empty(0)  # before the larger one is allocated
            self._buffer = mmap_tensor_pool.empty(self._buffer.to(self.device), (rows, self.network.P))
        return self._buffer[:rows]

    @contextlib.contextmanager
    def suspend_compiling(self) -> Iterator[None]:
        """Train without ``torch.compile`` in this context, for work of other shapes than the run's."""
        backend, self.backend = self.backend, self.backend.eager_backend()
        try:
            yield
        finally:
            self.backend = backend

    def release(self) -> None:
        """Free memory that is kept from one block to the next."""
        self._buffer, self._drawn = torch.empty(0), None
        self.backend.release()
        self.examples.release()
        for worker in self._of_kinds:
            worker.release()

    def leave_device(self) -> bool:
        """Free GPU memory by moving one of these to CPU memory: server state, else client state, else the data.

        Returns:
            False if nothing is left to move.
        """
        if self.server.state is not None:
            self.server.leave()
            return True
        if self.rows.leave_device():
            return True
        if self.device.type == "cpu" or not self.measured.examples.in_memory:
            return False
        workers = [self, *self._of_kinds]
        for worker in workers:
            del worker.examples, worker.measured  # free all of them before any is loaded again
        for worker in workers:
            worker.streamed = True
            worker._load_data()
        return True


def share_initial_parameters(network: NetworkFunction, module: nn.Module) -> None:
    """Let a network use the initial parameters of the module that it was copied from, and free its own.

    Nothing writes to them: clients bring their own, and a network that changes its parameters has been rejected.
    """
    parameters = network.parameters
    for name in network.columns:
        copied, original = parameters.named[name], get_parameter_or_buffer(module, name)
        if copied.device == original.device and copied.stride() == original.stride():
            copied.data = original.data
    parameters.initial = [p.data for p in parameters.named.values()]


def _has_memory_for_dataset(dataset: Dataset, device: torch.device) -> bool:
    """Return whether the data leave at least half of the device's memory free."""
    most = gpu_memory.usable_bytes(device)
    arrays = (dataset.x_train, dataset.y_train, dataset.x_test, dataset.y_test)
    return most is None or sum(array.nbytes for array in arrays) <= most // 2

"""Resources shared by the clients of one process: data, network, stored rows, and training buffers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from raysim.core import streams
from raysim.core.gpu_arithmetic import Arithmetic
from raysim.core.interfaces import Dataset
from raysim.core.local import Local
from raysim.core.plugin import ConfigError
from raysim.engine import gpu_memory
from raysim.engine.agreement import can_stack
from raysim.engine.batches import Batches
from raysim.engine.examples_on_disk import examples_of
from raysim.engine.forms import FORMS
from raysim.engine.measured_sets import MeasuredSets
from raysim.engine.personal_layers import PersonalLayers
from raysim.engine.round_plan import RoundPlan, Shards, Tasks
from raysim.engine.row_store import RowStore
from raysim.engine.sent_updates import SentUpdates
from raysim.engine.stacks import Stacks, out_of_memory
from raysim.network.function import FEW, NetworkFacts, NetworkFunction
from raysim.network.tensors import as_tensor

DRAW = 1 << 20  # examples drawn at once: few calls, and a few megabytes


@dataclass
class Setup:
    """An experiment ready to run on a host, with its data loaded and every choice made.

    Args:
        dataset: arrays, the training ones stored client after client.
        shards: which of them belong to which client.
        module: the network, as initialised.
        local: local training.
        seed: the experiment's seed.
        form: execution form (see ``engine/forms``).
        facts: results of the checks of the network.
        precision: see ``Execution``.
        keep: see ``Simulation``.
        visitors: number of clients that each host will have trained when the run ends; 0 if unknown.
        arithmetic: how GPUs compute.
    """

    dataset: Dataset
    shards: Shards
    module: nn.Module
    local: Local
    seed: int
    form: str
    facts: NetworkFacts = field(default_factory=NetworkFacts)
    precision: str = "float32"
    keep: tuple[str, ...] = ()
    visitors: int = 0
    arithmetic: Arithmetic = field(default_factory=Arithmetic)

    def __post_init__(self) -> None:
        """Refuse an objective, which changes inputs along a gradient, for inputs without one."""
        kind, objective = self.dataset.x_train.dtype, self.local.objective
        tokens = [given.name for given in self.dataset.inputs if given.dtype != "float32"]
        if objective is not None and tokens:
            raise ConfigError(
                f"Local.objective {type(objective).__name__} changes inputs by small amounts, but the input "
                f"{tokens[0]} of these data has integers or booleans. Leave the objective out."
            )
        if objective is not None and not np.issubdtype(kind, np.floating):
            raise ConfigError(
                f"Local.objective {type(objective).__name__} changes inputs by small amounts, but the inputs of these "
                f"data are tokens ({kind}). Use data with floating-point inputs, or leave the objective out."
            )


class Drawn(NamedTuple):
    """Batches of clients first..end-1 of a plan with the clients ``ids_C``."""

    ids_C: np.ndarray
    first: int
    end: int
    batches: Batches


class Workspace:
    """Data, rows and memory of the clients in one process, on one device.

    Args:
        setup: the experiment, ready to run.
        device: where to compute.
        folds_columns: see ``Form``.
    """

    def __init__(self, setup: Setup, device: torch.device | str = "cpu", folds_columns: bool = False) -> None:
        self.device = torch.device(device)
        self.seed, self.local, self.module = setup.seed, setup.local, setup.module
        few = as_tensor(setup.dataset.x_train[:FEW])
        self.network = NetworkFunction(setup.module, setup.dataset.loss, self.device, setup.facts, few)
        self.network.autocast = setup.precision != "float32"
        self._setup = setup
        self.on_device = 0
        """Bytes of data and network on a GPU, before anything is computed."""
        self.streamed = not _fits(setup.dataset, self.device)
        """True if the data stay in the host's memory, and batches are sent to the GPU."""
        self._load()
        self.rows = RowStore(self.device, setup.visitors)
        self.sent = SentUpdates()
        self.personal = PersonalLayers.of(self.network, setup.keep)
        if self.personal and setup.local.head_steps:
            self.local = self.personal.head_first(setup.local)
        self.stacks = Stacks(self.device, self.release, self.leave_device)
        self._folds_columns = folds_columns
        self._buffer = torch.empty(0)
        self.set_form(setup.form)
        tested = self.device.type == "cpu" and not self.network.autocast  # before the run
        if self.form.stacks and not (tested or can_stack(self.network, self.examples, self.form)):
            self.set_form("loop")

    def set_form(self, form: str) -> None:
        """Switch to another execution form, which may take more or less memory."""
        self.stacks.most.clear()
        self.form_name = form
        self.form = FORMS[form](self.network, self.local.objective, self._folds_columns)
        self.width = self._widest() if self.form.fixed_width else None
        self._drawn: Drawn | None = None

    def _widest(self) -> int:
        """Number of examples in the largest batch."""
        largest = int(self.examples.shards.sizes_N.max())
        return largest if self.local.batch_size is None else min(self.local.batch_size, largest)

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
                last = max(end, begin + self._drawn_at_once(plan, begin, steps))
            ids, tasks = plan.ids_C[begin:last], plan.tasks.of(slice(begin, last))
            draws = self.network.draws or self.local.objective is not None
            if draws or self.local.shuffle or self.examples.augment:
                key_C = self.keys(plan.round, ids, tasks)
            else:  # nothing reads them
                key_C = torch.zeros(len(ids), dtype=torch.int64, device=self.device)
            keys = self.network.keyed or draws
            drawn = Batches(self.local, self.examples, ids, key_C, self.width, keys, draws, steps[begin:last])
            self._drawn = Drawn(plan.ids_C, begin, last, drawn)
        return self._part(self._drawn, plan, begin, end)

    def _drawn_at_once(self, plan: RoundPlan, begin: int, steps_C: np.ndarray) -> int:
        """Return how many clients, from ``begin`` on, see ``DRAW`` examples together."""
        sizes = self.examples.shards.sizes_N[plan.ids_C[begin:]]
        numbers = steps_C[begin:] * np.minimum(sizes, self.local.batch_size or sizes)
        return int(np.searchsorted(np.cumsum(numbers), DRAW))

    def _part(self, drawn: Drawn, plan: RoundPlan, begin: int, end: int) -> Batches:
        """Some clients' batches, linked to those of the next block if these have been drawn."""
        part = drawn.batches.part(begin - drawn.first, end - drawn.first, self.width)
        bound = int(plan.bounds.searchsorted(end, side="right"))
        if bound < len(plan.bounds) and plan.bounds[bound] <= drawn.end:
            part.next = lambda: self._part(drawn, plan, end, int(plan.bounds[bound]))
        return part

    def keys(self, round: int, ids_C: np.ndarray, tasks: Tasks, *purpose: str) -> Tensor:
        """A random key for each client in its round, [C]; with a purpose, for that purpose alone."""
        of = lambda array: torch.from_numpy(array).to(self.device)
        round_C = round if tasks.round_C is None else of(tasks.round_C)
        return streams.key(self.seed, round_C, "client", of(ids_C), *purpose)

    def _load(self) -> None:
        """Bring the data to the device, or to where their batches are read from."""
        dataset, shards = self._setup.dataset, self._setup.shards
        try:
            self.examples = examples_of(dataset, shards, self.device, self.streamed)
            self.measured = MeasuredSets(dataset, self.examples, self.streamed)
        except Exception as error:
            if self.streamed or self.device.type == "cpu" or not out_of_memory(error):
                raise
        else:
            return
        self.streamed = True  # other programs use the GPU's memory
        self._load()

    # ---- memory ----------------------------------------------------------------------------------------------

    def buffer(self, rows: int) -> Tensor:
        """Memory to train in, [rows, P]; every call returns the same memory."""
        if len(self._buffer) < rows:
            self._buffer = torch.empty(0)  # before the larger one is allocated
            self._buffer = torch.empty(rows, self.network.P, device=self.device)
        return self._buffer[:rows]

    @contextmanager
    def uncompiled(self) -> Iterator[None]:
        """Train without ``torch.compile`` in this context, for work of other shapes than the run's."""
        form, self.form = self.form, self.form.uncompiled()
        try:
            yield
        finally:
            self.form = form

    def release(self) -> None:
        """Free memory that is kept from one block to the next."""
        self._buffer, self._drawn = torch.empty(0), None
        self.form.release()
        self.examples.release()

    def leave_device(self) -> bool:
        """Move the clients' rows to the host's memory, then the data; return False if both have been moved already."""
        if self.rows.leave_device():
            return True
        if self.device.type == "cpu" or not self.examples.in_memory:
            return False
        del self.examples, self.measured  # first, to have room for the others
        self.streamed = True
        self._load()
        return True


def _fits(dataset: Dataset, device: torch.device) -> bool:
    """Return whether the data leave at least half of the device's memory free."""
    most = gpu_memory.usable(device)
    arrays = (dataset.x_train, dataset.y_train, dataset.x_test, dataset.y_test)
    return most is None or sum(array.nbytes for array in arrays) <= most // 2

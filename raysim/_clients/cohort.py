"""The API that a rule's client function uses to train, and to compute gradients, for a block of clients at once.

A rule's client function receives a ``Cohort`` and the shared values that the rule passed, and returns a row for each
client, [C, P], where C counts the block's clients and P the shared parameters. Built-in client functions do not write
to shared tensors; user-defined ones get copies.
"""

from __future__ import annotations

import functools
import math
import warnings
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional as F

from raysim._clients.backends import gradient_accumulation
from raysim._clients.backends.local_step import compute_step_gradient
from raysim._clients.backends.rule_loss_choice import backend_for_rule_loss
from raysim._clients.batch_norm_statistics import BlockStatistics
from raysim._clients.batches import Batches, per_client_example_indices, whole
from raysim._clients.broadcast_table import Table
from raysim._clients.client_blocks import RoundPlan, Shards, lr_of_round
from raysim._clients.client_kinds import Kinds
from raysim._clients.client_state import ClientState
from raysim._clients.datasets.epoch_position import advance_step_counters, epoch_shuffle_keys
from raysim._clients.datasets.evaluation_sets import VALIDATION
from raysim._clients.datasets.shared_partition_sampler import ExampleSequences
from raysim._clients.dpsgd.poisson_batch import GRADIENTS, Lots, PoissonBatchSampler
from raysim._clients.hardware.global_random_generators import contains_user_code
from raysim._clients.learning_rates import means_and_factors
from raysim._clients.neural_network import buffers_and_frozen_weights
from raysim._clients.neural_network.copy_network import copy_network, move_network
from raysim._clients.neural_network.features_and_head import find_head, head_names
from raysim._clients.neural_network.logits_detection import Scores
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.optimizer_formulas import needs_loss
from raysim._clients.public_examples import PublicExamples
from raysim._clients.regularisers import Pull, Term
from raysim._clients.row_layout import Layout
from raysim._clients.rows.neighbour_rows import Neighbours, SentRows
from raysim._clients.rule_defined_loss import RuleLoss, RuleLossArguments, bind_loss_to_block
from raysim._clients.skipped_work import IDLE, skip_mask_from_where
from raysim._clients.training.inference_passes import (
    label_counts,
    model_outputs_on_inputs,
    sums_over_examples,
)
from raysim._clients.training.per_layer_optimizer import ByLayer, bind_layer_shapes, find_per_layer_optimizer
from raysim._clients.training.per_trial_hyperparameters import slice_hyperparameters
from raysim._clients.training.phases import (
    Given,
    Phase,
    frozen_columns,
    require_synchronous_rule,
    validate_rule_inputs,
)
from raysim._clients.training.training_inputs_and_result import (
    LocalStep,
    LocalTraining,
    Models,
    optimizer_state_name,
    scalar_or_column,
    weighted_sum,
)
from raysim._clients.user_client_function_support import (
    UserFunctionCall,
    train_and_revert_skipped,
    zero_skipped_gradients,
)
from raysim._clients.work_counts import FORWARD, STEPS, ExtraWork, Work
from raysim._clients.worker import ClientWorker
from raysim._core import streams
from raysim._core.local_training_settings import Local
from raysim._core.machine import mmap_tensor_pool
from raysim._core.optimizer_calls import (
    init_persistent_state,
    is_user_optimizer,
)
from raysim._core.optimizer_interface import Optimizer
from raysim._core.plugin import ConfigError, Schedule, is_per_step_schedule
from raysim._core.user_training_components import UNKNOWN_STEP_SIZE
from raysim._core.warning_categories import TrainingWarning

ONE_STEP_SIZE = (
    "{} needs one learning rate for all layers, but Local.layers gives some their own. Set only weight_decay by "
    "layer, or use a rule that only needs the clients' updates, such as Averaging."
)
SEVERAL_RATES = "This rule needs one learning rate, but the groups of Local.optimizer have several."
NO_GRADIENT = "Some steps leave a parameter without a gradient, and torch's optimiser then skips it."
UNCOUNTED = (
    "This rule computes with Cohort.data or Cohort.module, which takes no simulated time and adds nothing to "
    "examples_seen. Say what clients compute, as in cohort.count(trainings=1) or cohort.count(passes=1 / 3)."
)
READS_VALIDATION = "reads_validation"
NO_VALIDATION = (
    "This rule reads each client's validation examples, but not all clients have some. Set Evaluation.validation, and "
    "use a partition that gives every client two or more examples of its own, which Shared does not."
)
UNPROTECTED = (
    "This rule or selection uses {}, which Local.privacy does not protect: only the gradients of local steps are "
    "private. Use a rule that needs nothing else, such as Averaging, FedProx or Scaffold with option 'II'."
)


class Cohort:
    """One block of this round's clients, as a client function receives it. ``Clients`` stands for all of them.

    Args:
        worker: their data, network and memory.
        plan: the worker's part of the round.
        begin: first of the block's clients in the plan.
        end: one past the last.
        measure: only measure, without changing the rows that clients keep.
        begun_S: the global model's running statistics; see ``Exchange.statistics_S``.
        state: the clients' persistent state; None for the worker's, looked up by their ids.
        exchange: see ``Exchange.number``. DP-SGD draws new noise in each exchange.
        latest_S: see ``Exchange.latest_S``.

    Attributes:
        round: this round, from 0.
        ids_C: the clients' numbers, [C].
        weight_C: their weights in this exchange, [C].
        state: the rows that these clients keep from round to round, a ``ClientState``.
        measure: True in an exchange that only measures.
    """

    def __init__(
        self,
        worker: ClientWorker,
        plan: RoundPlan,
        begin: int,
        end: int,
        measure: bool = False,
        begun_S: Tensor | None = None,
        state: ClientState | None = None,
        exchange: int = 0,
        latest_S: Tensor | None = None,
    ) -> None:
        self.worker = worker
        self.layout = worker.layout
        self.plan = plan
        self.begin = begin
        self.measure = measure
        self.round = plan.round
        self.ids_C = plan.ids_C[begin:end]
        self.weight_C = plan.weight_C[begin:end]
        repeats = plan.tasks.draw_C is not None
        self.state = ClientState(worker.rows, self.ids_C, measure, repeats) if state is None else state
        self.tasks = plan.tasks.of(slice(begin, end))
        self.work = Work()
        self._by_layer = find_per_layer_optimizer(worker.local.optimizer) if worker.local.layers else None
        self.step = self._build_local_step()
        self._begun_S = begun_S
        self._latest_S = latest_S
        self.exchange = exchange
        self.own: UserFunctionCall | None = None  # if the client function is the user's
        self._sampler: PoissonBatchSampler | None = None
        self.reports: dict[str, Tensor] = {}
        self.bits_C: Tensor | None = None  # set by client functions that encode their own messages
        self._step_losses: Tensor  # [2, C]: sum and count of losses in the steps given to ``gradient``
        self._steps_seen: set[int] = set()
        self._trains = self._declared = False
        self._part = ""  # suffix for random keys that names the current phase or later range of steps
        self._deliveries: list[Callable[[tuple[Tensor, ...]], Any]] = []

    def __len__(self) -> int:
        return len(self.ids_C)

    @functools.cached_property
    def running(self) -> BlockStatistics:
        """Tracks the running statistics of batch normalisation in this exchange."""
        return BlockStatistics(self.layout, self.state, self._begun_S, self._latest_S)

    @property
    def trains(self) -> bool:
        """True if these clients have trained locally, and not only computed gradients."""
        return self._trains

    @property
    def P(self) -> int:
        """Length of a row: the number of parameters that clients and server share."""
        return self.layout.P

    @property
    def kinds(self) -> Kinds | None:
        """The kinds of client; None if all have the same network."""
        return self.worker.kinds

    @property
    def kind(self) -> int:
        """The kind of all clients in this block, from 0. Rows, names and shapes are those of its network."""
        return self.worker.kind

    @property
    def layers(self) -> Layout | None:
        """The layout of rows if layers stay with each client (``Simulation.keep``); None if all are shared."""
        return self.layout if self.layout.personal else None

    @property
    def statistics(self) -> int:
        """Number of running statistics, which are the last columns of a row and have no gradient."""
        return self.layout.statistics

    @property
    def names(self) -> list[str]:
        """Names of the shared parameters as in the network's ``state_dict``, in the order in which a row holds them."""
        return self.layout.names

    @property
    def shapes(self) -> list[torch.Size]:
        """Shapes of the shared parameters, in the order of ``names``."""
        return self.layout.shapes

    @property
    def trained_shapes(self) -> list[torch.Size]:
        """Shapes of the shared parameters that have a gradient."""
        return self.layout.trained_shapes

    @property
    def head_names(self) -> list[str]:
        """Names of the parameters of the head, which is the last ``nn.Linear`` that the network calls."""
        return head_names(self.worker.network)

    @property
    def scores(self) -> Scores:
        """What the network's outputs are, as for ``Net.scores``."""
        return find_head(self.worker.network).scores

    @property
    def kept_names(self) -> list[str]:
        """Names of the parameters that stay with each client (``Simulation.keep``)."""
        return [name for name in self.worker.network.names if name not in self.names]

    @property
    def classes(self) -> int:
        """Number of classes, tokens or target columns of the data."""
        return self.worker.classes

    def split(self, rows: Tensor) -> dict[str, Tensor]:
        """Views [..., *shape] of each parameter in a row [P] or in rows [C, P], by name. They may be written."""
        return self.layout.split(rows)

    def module(self, x_P: Tensor, client: int = 0) -> nn.Module:
        """A new copy of the network with these parameters, in evaluation mode. Frozen parameters are not copied.

        Args:
            x_P: the shared parameters.
            client: position in the block of the client whose own layers it has, with ``Simulation.keep``.
        """
        self._flag_uncounted_work()
        module = move_network(copy_network(self.worker.module, share_frozen=True), self.device)
        whole_P = self.layout.whole(x_P, self.state).expand(len(self), -1)[client]
        buffers_and_frozen_weights.load(module, self.worker.network.unflatten_parameters(whole_P))
        return module.eval()

    def trained(self, rows: Tensor) -> Tensor:
        """A view of rows without running statistics, for lengths, angles and distances."""
        return self.layout.trained(rows)

    @property
    def total(self) -> int:
        """Number of clients in the experiment."""
        return self.worker.examples.shards.number

    @property
    def sizes_N(self) -> np.ndarray:
        """Number of training examples of every client in the experiment, by id. Do not change it."""
        return self.worker.examples.shards.sizes_N

    @property
    def seed(self) -> int:
        """Seed of the experiment."""
        return self.worker.seed

    @property
    def device(self) -> torch.device:
        """The device that holds the rows."""
        return self.worker.device

    @property
    def local(self) -> Local:
        """The settings of local training."""
        return self.worker.local

    @property
    def optimizers(self) -> list[Optimizer]:
        """The local optimiser, or under ``Local.layers`` that of each group of layers."""
        whole = self.local.optimizer
        if self.local.is_own and (equivalent := self.worker.equivalent):
            return [equivalent.local.optimizer, *filter(None, (e.optimizer for e in equivalent.local.layers))]
        return [group.optimizer for group in whole.groups] if isinstance(whole, ByLayer) else [whole]

    @property
    def lr(self) -> Any:
        """Learning rate of local training in this round: a number, or a column [C, 1].

        Under a schedule by step or a torch scheduler it is the mean of each client's learning rates.

        Raises:
            ConfigError: layers have learning rates of their own, or only the user's code knows them.
        """
        self.require_one_step_size()
        return self.scheduled_step.lr

    def require_one_step_size(self) -> None:
        """Raise ConfigError if layers have learning rates of their own, or only the user's code knows them."""
        local, equivalent = self.worker.local, self.worker.equivalent
        is_known = equivalent and equivalent.has_one_rate and not equivalent.counts_steps
        if local.is_own and (local.train or (local.scheduler and not is_known) or math.isnan(self.plan.lr)):
            raise ConfigError(UNKNOWN_STEP_SIZE)
        if self._by_layer and not self._by_layer.one_step_size:
            if equivalent:  # where torch trains, the rule gets the parameter lr of the user's function
                raise buffers_and_frozen_weights.NeedsPlainCopies.because(SEVERAL_RATES, None)
            raise ConfigError(ONE_STEP_SIZE.format("This rule"))

    @functools.cached_property
    def scheduled_step(self) -> LocalStep:
        """The round's local step at the rates of ``Local.scheduler``, or of the optimiser that a function creates."""
        step, equivalent = self.step, self.worker.equivalent
        if equivalent is None or (not equivalent.has_one_rate and self.worker.local.is_own):
            return step
        if self.worker.local.is_own and not isinstance(equivalent.local.optimizer.lr, Schedule):
            step = replace(step, lr=equivalent.local.optimizer.lr)
        return self._with_listed_rates(step, self.steps_C)

    def _with_listed_rates(self, step: LocalStep, steps_C: np.ndarray) -> LocalStep:
        """Return a step with the rates of a torch scheduler. A rate that the rule gave replaces their mean."""
        if self.worker.equivalent is None or self.worker.equivalent.rates is None:
            return step
        done_C = np.zeros_like(steps_C)
        if self.worker.equivalent.counts_steps:
            done_C = self._scheduler_steps(step).cpu().numpy()[:, 0]
        lr_CKG = self._listed_rates(self.tasks.rounds(self.round, len(self)), steps_C, done_C)
        if self._by_layer and not self._by_layer.one_step_size:
            return replace(step, factor_CKG=lr_CKG * [g.lr_factor for g in self._by_layer.groups])
        mean_C, factor_CK1 = means_and_factors(lr_CKG[:, :, :1], steps_C)
        is_given = step.lr is not self.step.lr and not self.worker.local.is_own
        return replace(
            step, lr=step.lr if is_given else scalar_or_column(mean_C, self.device), factor_CKG=factor_CK1
        )

    def _listed_rates(self, round_C: np.ndarray, steps_C: np.ndarray, done_C: np.ndarray) -> np.ndarray:
        """Return the rate of each client, step and group of layers, [C, K, G]."""
        equivalent = self.worker.equivalent
        assert equivalent is not None
        assert equivalent.rates is not None
        initial: list[Any] = [each.lr for each in self.optimizers]
        return equivalent.rates.of_clients(initial, round_C, steps_C, done_C)

    def _scheduler_steps(self, step: LocalStep) -> Tensor:
        """Return the steps that each client's kept scheduler has taken, [C, 1]."""
        name = f"steps of the scheduler of {optimizer_state_name(step.frozen)}"
        return self.state.rows(name, torch.zeros(1, dtype=torch.int64, device=self.device))

    def _note_torch_steps(
        self, step: LocalStep, steps_C: np.ndarray, skips_C: np.ndarray | None
    ) -> dict[str, Tensor]:
        """Count and report the steps that raysim's optimiser has taken in the place of torch's."""
        equivalent = self.worker.equivalent
        if equivalent is None or self.worker.local.is_own:
            return {}
        if equivalent.needs_all_gradients and self.worker.network.has_had_unused:
            raise buffers_and_frozen_weights.NeedsPlainCopies.because(NO_GRADIENT, None)
        taken_C = torch.from_numpy(steps_C if skips_C is None else steps_C * ~skips_C).to(self.device)
        if equivalent.counts_steps:
            _ = self.scheduled_step  # which holds for the whole exchange
            self._scheduler_steps(step).add_(taken_C.unsqueeze(1))
        return {STEPS: taken_C.float()}

    def _build_local_step(self, phase: Phase | None = None) -> LocalStep:
        """Build the local step that ``Local`` describes, with these clients' learning rates for the round or phase."""
        local = self.worker.local
        plan = self.plan
        version_C = self.tasks.version_C
        rate = local.optimizer.lr
        layers = self._by_layer
        lr = plan.lr
        if self.worker.equivalent and (local.is_own or math.isnan(lr)):  # the plan has the rate for rules
            lr = lr_of_round(local, self.worker.examples.shards, plan.round, plan.pace)
        step = LocalStep.of(local, lr, self.device)
        has_layer_lrs = layers is not None and not layers.one_step_size
        by_version = version_C is not None and isinstance(rate, Schedule)
        if not len(self) or not (has_layer_lrs or by_version or is_per_step_schedule(rate)):
            return step
        steps_C = self.steps_C if phase is None else phase.steps_of(self.worker, self.ids_C)
        stretch = self.worker.examples.shards.stretch(local, plan.pace)
        round_C = np.full(len(self), self.round) if version_C is None else version_C
        if (
            layers and has_layer_lrs
        ):  # the factors are the learning rates themselves, since any of these may be 0
            lr_CKG = stretch.of_clients([g.optimizer.lr for g in layers.groups], round_C, steps_C)
            return replace(step, lr=1.0, factor_CKG=lr_CKG * [g.lr_factor for g in layers.groups])
        if version_C is not None:
            means = {round: stretch.mean(rate, round) for round in set(version_C.tolist())}
            step = replace(step, lr=scalar_or_column(np.array([means[r] for r in version_C]), self.device))
        if is_per_step_schedule(rate) and steps_C.max() > 1:
            step = replace(step, factor_CKG=stretch.factors(rate, round_C, steps_C))
        return step

    @property
    def _extra_objective_gradients(self) -> int:
        """Gradients that the objective computes for a batch, in addition to that of its loss."""
        objective = self.worker.local.objective
        return objective.gradients if objective else 0

    @property
    def steps_C(self) -> np.ndarray:
        """Number of local steps of each client in this round."""
        if self.tasks.steps_C is not None:
            return self.tasks.steps_C
        return self.worker.local.steps_of(self.worker.examples.shards.sizes_N[self.ids_C])

    @property
    def relative_size_C(self) -> np.ndarray:
        """Each client's number of examples or tokens, relative to the mean over all clients of the experiment."""
        sizes_N = self.worker.examples.shards.weights_N
        return sizes_N[self.ids_C] / sizes_N.mean()

    def key(self, purpose: str) -> Tensor:
        """A random key for each client, [C], for one purpose in this round. ``streams`` draws numbers from keys."""
        return self._random_keys_on_cpu(purpose).to(self.device)

    def _random_keys_on_cpu(self, purpose: str) -> Tensor:
        """As ``key``, but on the CPU. Each phase or later range of steps has other keys."""
        purpose = f"{purpose}{self._part}" if self._part else purpose
        return self.worker.client_random_keys_on_cpu(self.round, self.ids_C, self.tasks, purpose)

    # ---- what clients compute --------------------------------------------------------------------------------

    def train(
        self,
        start: Tensor,
        *,
        term: Term | None = None,
        pull: Pull | None = None,
        inplace: bool = False,
        lr: float | None = None,
        optimizer: Optimizer | None = None,
        steps: int | range | None = None,
        only: str | Sequence[str] | None = None,
        epochs: int | None = None,
        on: Given | None = None,
        loss: RuleLoss | None = None,
        where: Tensor | np.ndarray | None = None,
    ) -> Tensor:
        """Train locally and return the trained rows, [C, P], which may be changed.

        A client function may train in several phases. Each takes simulated time, and a step of some layers costs as
        much as a step of all. Running statistics change in frozen layers too. ``train_loss`` is that of the last phase.

        Args:
            start: where clients start, one row [P] for all or rows [C, P].
            term: a ``Term`` that is added to every client's loss.
            pull: a move towards a point after every step.
            inplace: train in the rows ``start`` themselves.
            lr: learning rate, or its mean under a schedule by step; None for ``self.lr``.
            optimizer: replaces the local optimiser, but not its learning rate. Its fields may be rows [C, ...].
            steps: take only these of the round's steps, with their batches and learning rates. The optimiser continues
                from the steps before only with ``Local.keep_state``. A number takes so many steps on new batches.
            only: names or patterns, such as ``head.*``, of the parameters that move; None for all.
            epochs: train for so many epochs on new batches, whatever the length of ``Local``.
            on: inputs [N, ...] and targets [N, ...] on which all clients train, in place of their own examples. They
                are not augmented. With ``loss``, the targets may be any tensor, such as logits, or None.
            loss: a ``parts.loss`` in place of the experiment's. Its passes through networks take simulated time.
            where: the clients that train, bool [C]. The others stay as they are, and their work is not counted.
                They still send what the client function returns. Under deadlines and devices that fail, their work
                still takes time, and the run warns.
        """
        part = Phase.of(self.worker, self.tasks, epochs, steps, on)
        step = self._step_for_phase(self._step(optimizer, lr, term, pull), part, only)
        step = self._step_with_rule_loss(step, loss)
        before_CS = self.running.before(start)
        start = self.running.continue_from(start, inplace)
        begin = self.layout.whole(start, self.state)
        x_CP = self._train(begin, step, into=begin if inplace else None, part=part, where=where)
        x_CP = self.layout.store(x_CP, self.state)
        if not inplace or before_CS is not None:
            self.running.trained(start, x_CP, before_CS)
        return start.copy_(x_CP) if inplace and x_CP is not start else x_CP

    def update(
        self,
        start: Tensor | Table,
        *,
        term: Term | None = None,
        lr: float | None = None,
        optimizer: Optimizer | None = None,
        weight_C: Tensor | None = None,
        steps: int | None = None,
        only: str | Sequence[str] | None = None,
        epochs: int | None = None,
        on: Given | None = None,
        loss: RuleLoss | None = None,
        where: Tensor | np.ndarray | None = None,
    ) -> Tensor:
        """Train locally and return the change, ``train(start) - start``, which takes fewer passes over memory.

        The change of running statistics is zero, except in models that clients keep.

        Args:
            start: where clients start: one row [P] for all, rows [C, P], or a table with a row for each.
            term: as for ``train``.
            lr: as for ``train``.
            optimizer: as for ``train``.
            weight_C: return the sum of the rows with these weights, [P]. raysim passes them to client functions
                that have this keyword too.
            steps: as for ``train``.
            only: as for ``train``.
            epochs: as for ``train``.
            on: as for ``train``.
            loss: as for ``train``.
            where: as for ``train``.
        """
        part = Phase.of(self.worker, self.tasks, epochs, steps, on)
        step = self._step_for_phase(self._step(optimizer, lr, term), part, only)
        step = self._step_with_rule_loss(step, loss)
        if (
            self._trains
            and isinstance(start, Tensor)
            and start.data_ptr() == self.worker.buffer(1).data_ptr()
        ):
            start = start.clone()  # the result of the last training, which this one overwrites
        if weight_C is not None and self.layout.plain and where is None:
            if part is None and not self.steps_C[0]:  # the first client has the most steps
                return weight_C.new_zeros(self.P)
            models = Models(start, self._table_row_indices(start)) if isinstance(start, Table) else start
            return self._train(models, step, change=True, weight_C=weight_C, part=part)
        train = functools.partial(self._train, step=step, part=part, where=where)
        start = self.of(start) if isinstance(start, Table) else start
        change_CP = self.running.update(start, lambda begin: self.layout.change(train, begin, self.state))
        return change_CP if weight_C is None else weighted_sum(change_CP, weight_C)

    @torch.no_grad()
    def _train(
        self,
        start: Tensor | Models,
        step: LocalStep,
        into: Tensor | None = None,
        change: bool = False,
        weight_C: Tensor | None = None,
        part: Phase | range | None = None,
        where: Tensor | np.ndarray | None = None,
    ) -> Tensor:
        """Train full models in the worker's buffer or in ``into``, and record work and metrics.

        ``LocalTraining`` describes the arguments.
        """
        worker = self.worker
        local = self.worker.local
        optimizer = step.optimizer
        skips_C = self._find_skipping_clients(where)
        kept = self._persistent_optimizer_state(step, start) if local.keep_state else None
        x_CP = self._training_buffer(is_summed=weight_C is not None) if into is None else into
        phase = part if isinstance(part, Phase) else None
        steps = part if isinstance(part, range) else None
        if phase:
            phase.check_given_targets(worker, has_loss=step.loss is not None)
            self._part = f" in phase {len(self.work.extra)} of exchange {self.exchange}"
        batches = self._batches_for_phase(phase) if phase else self.batches(0, len(self))
        if step.loss or (
            needs_loss(optimizer) and contains_user_code(optimizer)
        ):  # these may need random keys
            batches.key_C = (
                batches.key_C
                if phase
                else worker.client_random_keys_on_cpu(self.round, self.ids_C, self.tasks)
            )
            batches.keys = batches.draws = True
        if steps is not None:
            self._check_step_range(steps)
            batches = batches.during(steps)
            step = step.during(steps)
            self._part = f" from step {steps.start}" if steps.start else ""
        step = step if local.is_own else self._with_listed_rates(step, batches.steps_C)
        training = LocalTraining(
            x_CP=x_CP,
            start=start,
            batches=batches,
            step=step,
            kept=kept,
            change=change,
            weight_C=weight_C,
            clients=self,
        )
        backend = (
            worker.backend
            if optimizer is self.step.optimizer and not phase
            else worker.backend.eager_backend()
        )
        if step.loss:
            step.loss.values.clone_if_aliasing(x_CP)
            backend = backend_for_rule_loss(backend, len(self))
        reports, total_P = (
            backend.train(training)
            if skips_C is None
            else train_and_revert_skipped(backend, training, skips_C)
        )
        idle_CK = reports.pop(IDLE, None)
        reports |= self._note_torch_steps(step, batches.steps_C, skips_C)
        self._trains = True
        self._part = ""
        gradients = (
            optimizer.gradients * (step.loss.passes if step.loss else 1) + self._extra_objective_gradients
        )
        if phase:
            self.work.extra += (phase.work(self.worker, gradients),)
        elif steps is None:
            self.work.rounds += gradients
        else:
            self.work.train(steps, gradients)
        if (phase.local if phase else local).steps != 0:
            moved = self.round > 0 or all(reports[name].any() for name in optimizer.reported)
            if not moved and local.privacy is None and (text := self._no_progress_reason(training)):
                warnings.warn(text, TrainingWarning, stacklevel=2)
            if self.own:
                done = self.work.extra[-1] if phase else steps
                self.own.count_skipped_training(done, gradients, skips_C, idle_CK, reports, self.reports)
            self.reports |= reports
        return x_CP if total_P is None else total_P

    def _training_buffer(self, is_summed: bool) -> Tensor:
        """Return memory to train in, [C, P]: the worker's reused buffer, unless the result must outlive the call.

        It must if a user-defined client function may keep it, or if a single row becomes the weighted sum in place.
        """
        if self.own or (is_summed and len(self) == 1):
            return mmap_tensor_pool.empty(
                torch.empty(0, device=self.device), (len(self), self.worker.network.P)
            )
        return self.worker.buffer(len(self))

    def _find_skipping_clients(self, where: Tensor | np.ndarray | None) -> np.ndarray | None:
        """Return the clients that ``where`` leaves out, bool [C]; None without it. Asynchronous rules are rejected."""
        if where is not None:
            require_synchronous_rule(self.tasks)
        return skip_mask_from_where(where, len(self))

    def _step_with_rule_loss(self, step: LocalStep, loss: RuleLoss | None) -> LocalStep:
        """Return the step with the rule's loss bound to this block; unchanged if ``loss`` is None."""
        if loss is None:
            return step
        self.work.evaluates = True
        whole = functools.partial(self.layout.whole, state=self.state)
        return replace(
            step,
            loss=bind_loss_to_block(
                loss, self.worker.network, self.worker.module, (len(self), self.P), whole
            ),
        )

    def _step_for_phase(
        self, step: LocalStep, part: Phase | range | None, only: str | Sequence[str] | None
    ) -> LocalStep:
        """Return a step with a phase's learning rates and frozen layers."""
        if isinstance(part, Phase):
            step = replace(step, factor_CKG=self._build_local_step(part).factor_CKG)
        elif only is None:
            return step
        self.running.in_phases = True
        return replace(step, frozen=frozen_columns(self.worker.network, self.worker.local, only))

    def _batches_for_phase(self, phase: Phase) -> Batches:
        """Return the batches of a training phase; under DP-SGD, Poisson batches unless the rule gave the examples."""
        steps_C = phase.steps_of(self.worker, self.ids_C)
        key_C = self._random_keys_on_cpu("batches")
        if phase.given is None and (sequences := self.sequences(self._part, phase.local, steps_C)):
            return phase.batches(self.worker, self.ids_C, key_C, sequences=sequences)
        if (
            self.worker.local.privacy is None or phase.given is not None
        ):  # examples that the rule gave are not private
            return phase.batches(self.worker, self.ids_C, key_C, self._phase_resume_position(phase, steps_C))
        lots = self.batches(0, len(self))
        assert isinstance(lots, Lots)
        return Lots(lots.sampler, lots.place_C, steps_C, key_C)

    def _phase_resume_position(self, phase: Phase, steps_C: np.ndarray) -> tuple[np.ndarray, Tensor | None]:
        """Return how many batches each client has already had in a phase, and its shuffle key; see ``from_batch``."""
        if not phase.local.shuffles_across_rounds:
            return self.round * steps_C, None
        first_C = advance_step_counters(
            self.state, np.full(len(self), self.round), steps_C, self.device, self._part
        )
        return first_C, epoch_shuffle_keys(self.seed, self.ids_C, self._part)

    def _check_step_range(self, steps: range) -> None:
        """Raise ConfigError unless this range of the round's steps can be taken separately by all clients."""
        if self.local.train or self.local.head_steps:
            field = "train" if self.local.train else "head_steps"
            raise ConfigError(
                f"This rule takes a round's steps in parts, but Local.{field} needs them all at once."
            )
        if steps.step != 1 or not 0 <= steps.start < steps.stop <= self.steps_C.min():
            raise ConfigError(
                f"Cohort.train needs consecutive steps that all clients take, got {steps}; some clients take "
                f"{self.steps_C.min()} in a round."
            )

    def _no_progress_reason(self, training: LocalTraining) -> str:
        """Return the reason why the optimiser moved no client, for a warning; "" if all gradients are zero."""
        batch = training.batches.at(0)
        start_CP = training.begin.expand(len(self), -1)[: len(batch.y_CB)].contiguous()
        _, grad_CP = gradient_accumulation.gradient(self.worker.backend, start_CP, batch)
        self.worker.network.without_statistics(grad_CP)
        return training.step.optimizer.still(grad_CP)

    def _step(
        self, optimizer: Optimizer | None, lr: float | None, term: Term | None, pull: Pull | None = None
    ) -> LocalStep:
        """Return the round's local step, with the optimiser, learning rate, term and pull that the rule gives."""
        if optimizer is None and lr is None and term is None and pull is None:
            return self.step
        term, pull = self.layout.spread(optimizer, term, pull)
        if lr is not None:
            self.require_one_step_size()
            if self.worker.local.is_own and (self.worker.local.scheduler or math.isnan(self.step.lr)):
                raise ConfigError(UNKNOWN_STEP_SIZE)  # torch would not train at this rate
        if optimizer is not None and self._by_layer and not find_per_layer_optimizer(optimizer):
            raise ConfigError(
                f"This rule trains with its own optimiser, {type(optimizer).__name__}, which would ignore "
                "Local.layers. Leave layers out, or use another rule."
            )
        step = self.step
        if self.own and optimizer is not None and optimizer is not step.optimizer:
            optimizer = self.own.adopt_optimizer(optimizer, step if lr is None else None, self.P)
        optimizer = (
            step.optimizer if optimizer is None else bind_layer_shapes(optimizer, self.layout.parameters)
        )
        lr = step.lr if lr is None else lr
        return replace(step, optimizer=optimizer, lr=lr, term=term, pull=pull)

    def batches(self, a: int, b: int) -> Batches:
        """This round's batches of the block's clients a..b-1."""
        worker = self.worker
        if worker.local.privacy is None:
            return self._resume_batches(worker.batches(self.plan, self.begin + a, self.begin + b), a, b)
        key_C = worker.client_random_keys_on_cpu(self.round, self.ids_C, self.tasks)
        if self._sampler is None:
            noise_key_C = streams.key(key_C, "private", self.exchange)
            self._sampler = PoissonBatchSampler(worker.local, worker.examples, self.ids_C, noise_key_C)
            # The report shares its memory with the count.
            self.report(f"{GRADIENTS} {self.exchange}", torch.from_numpy(self._sampler.drawn_C))
        return Lots(self._sampler, np.arange(a, b), self.steps_C[a:b], key_C[a:b])

    def _resume_batches(self, batches: Batches, a: int, b: int) -> Batches:
        """Return the batches of clients a..b-1, resumed where each one stopped if ``Local.keeps_place`` holds."""
        worker = self.worker
        if batches.sequences is not None:
            if self._has_regular_rounds:
                return batches
            return batches.reading(cast("ExampleSequences", self.sequences()).of(slice(a, b)))
        if not worker.local.keeps_place:
            return batches
        round_C = self.tasks.rounds(self.round, len(self))
        first_C = advance_step_counters(self.state, round_C, self.steps_C, self.device)
        ids_C = self.ids_C[a:b]
        order_C = epoch_shuffle_keys(self.seed, ids_C) if batches.filled else None
        return batches.from_batch(worker.local, worker.examples.shards.start_N[ids_C], first_C[a:b], order_C)

    @property
    def _has_regular_rounds(self) -> bool:
        """True if the round number alone determines how many examples these clients have read."""
        return self.tasks.steps_C is None and self.tasks.round_C is None

    def sequences(
        self, purpose: str = "", local: Local | None = None, steps_C: np.ndarray | None = None
    ) -> ExampleSequences | None:
        """What these clients read from the start of the round; None unless they share the training set.

        Args:
            purpose: names a training phase, which counts its epochs separately.
            local: its settings, if not those of the experiment.
            steps_C: its steps, if not those of the round.
        """
        if self.worker.examples.shards.sharing is None:
            return None
        local = local or self.local
        steps_C = self.steps_C if steps_C is None else steps_C
        sequences = self.worker.sequences(local, self.round, self.ids_C, steps_C, purpose)
        if sequences is None or self._has_regular_rounds:
            return sequences
        read_C = sequences.sharing.examples_per_round(local, steps_C)
        round_C = self.tasks.rounds(self.round, len(self))
        return replace(
            sequences, first_C=advance_step_counters(self.state, round_C, read_C, self.device, purpose)
        )

    def optimizer_state(self) -> dict[str, Tensor]:
        """The rows that the local optimiser keeps with ``Local.keep_state``, by name. They may be written.

        Those with a number for each weight are [C, P]; ``trained`` gives the columns that your optimiser sees.
        """
        return self._persistent_optimizer_state(self.step, None)

    def _persistent_optimizer_state(
        self, step: LocalStep, start: Tensor | Models | None
    ) -> dict[str, Tensor]:
        """Return the persistent optimiser state; a new client's is initialised at ``start`` or the initial model."""
        network = self.worker.network
        optimizers = (
            [self.step.optimizer]
            if step.optimizer is self.step.optimizer
            else [self.step.optimizer, step.optimizer]
        )
        if self.worker.own_code or is_user_optimizer(step.optimizer):
            start = start.of_clients() if isinstance(start, Models) else start
            start = network.initial().to(self.device) if start is None else start
            states = [init_persistent_state(each, start.expand(len(self), -1)) for each in optimizers]
        else:  # the state of raysim's optimisers does not depend on the weights
            probe = mmap_tensor_pool.zeros(torch.empty(0, device=self.device), (1, network.P))
            states = [slice_hyperparameters(each, 0, 1).init(probe) for each in optimizers]
        kept = {}
        for name, first in (states[0] | states[-1]).items():
            rows = self.state.rows(
                f"{optimizer_state_name(step.frozen)}.{name}", first.reshape(len(first), -1).squeeze(0)
            )
            kept[name] = rows if first.dim() == 2 else rows.view(len(self), *first.shape[1:])
        return kept

    @torch.no_grad()
    def gradient(
        self,
        at: Tensor,
        step: int | None = None,
        *,
        again: bool = False,
        weight_C: Tensor | None = None,
        augment: bool = True,
        clip: bool = True,
        loss: RuleLoss | None = None,
        where: Tensor | np.ndarray | None = None,
    ) -> Tensor:
        """Gradient of each client's loss, [C, P]; zero for running statistics.

        Layers normalise by the batch, as in training, and this updates their running statistics: in place in models
        that clients keep, otherwise in the global model, whatever the rule does with the gradient. A step's batch
        updates them once.

        Args:
            at: the point, one row [P] for all or rows [C, P].
            step: use the batch of this local step of the round, with its inputs changed by the objective; zero for
                clients that take fewer steps. None for all of the client's examples, without dropout and objective.
            again: clients know this gradient from an earlier exchange, and compute it again only to save the
                simulator's memory: this takes no simulated time.
            weight_C: return the sum of the rows with these weights, [P], as for ``update``. Then ``at`` is one row.
            augment: apply the data's augmentation to all of a client's examples too, the same throughout a round.
            clip: limit the gradient of a step to ``Local.clip_norm``. That of all examples is never clipped.
            loss: as for ``train``. On all examples, its random numbers are always the same.
            where: the clients that compute it, bool [C]. The others get zeros, and their work is not counted.
        """
        skips_C = self._find_skipping_clients(where)
        backend = (
            self.worker.backend if loss is None else backend_for_rule_loss(self.worker.backend, len(self))
        )
        if step is None:
            self._reject_under_dpsgd("the gradient on all of a client's examples")
            if (
                loss is None
                and where is None
                and (direct := self._try_fast_full_gradient(at, weight_C, augment)) is not None
            ):
                self._count_full_data_passes(not again, None)
                return direct
            batch = replace(self._all_examples(augment), normalises=True)
        elif (batches := self.batches(0, len(self))).active(step):
            if loss is not None:
                batches.key_C = self.worker.client_random_keys_on_cpu(self.round, self.ids_C, self.tasks)
                batches.keys = batches.draws = True
            batch = replace(batches.at(step), normalises=True)
        else:
            self.running.without_step(at)
            return at.new_zeros(len(self), self.P) if weight_C is None else at.new_zeros(self.P)
        active = len(batch.y_CB)
        at_CP, take_statistics = self.running.for_gradient(
            at, self._full_model_rows(at)[:active], step, again
        )
        local_step = self.step if clip else replace(self.step, clip_norm=None)
        if step is None:  # the gradient of the loss itself
            local_step = LocalStep(self.step.optimizer, self.step.lr)
        local_step = self._step_with_rule_loss(local_step, loss)
        loss_C, grad_CP, after_CS = compute_step_gradient(
            backend, at_CP, backend.perturbed(at_CP, batch), local_step
        )
        if skips_C is not None:
            zero_skipped_gradients(skips_C[:active], at_CP, grad_CP, after_CS)
        if take_statistics and after_CS is not None:
            take_statistics(after_CS)
        passes = local_step.loss.passes if local_step.loss else 1
        if step is not None:
            self._record_step_work_and_loss(step, loss_C, again, passes, skips_C)
        elif not again:
            self._count_full_data_passes(passes, skips_C)
        # F.pad makes a copy, which is needed: the backend overwrites its gradient in the next call.
        shared_CP = F.pad(self.layout.shared(grad_CP), (0, 0, 0, len(self) - active))
        return shared_CP if weight_C is None else weighted_sum(shared_CP, weight_C)

    def _try_fast_full_gradient(self, at: Tensor, weight_C: Tensor | None, augment: bool) -> Tensor | None:
        """Return full-data gradients by a shortcut that avoids padding or per-client rows; None if there is none."""
        if not self.layout.plain:
            return None
        backend = self.worker.backend
        examples = self.worker.examples
        found = (
            None
            if augment and examples.augment
            else backend.unpadded_gradient(at, examples, self.ids_C, weight_C)
        )
        if found is not None or weight_C is None:
            return found
        return backend.total_gradient(at, replace(self._all_examples(augment), normalises=True), weight_C)

    def _all_examples(self, augment: bool = False) -> Batch:
        """Return all training examples of each client as one padded batch, augmented if asked."""
        batch = whole(self.worker.examples, self.ids_C, sequences=self.sequences())
        change = self.worker.examples.augment
        if change is None or not augment:
            return batch
        return replace(batch, x_CB=change(batch.x_CB, self.key("augment")))

    def _count_full_data_passes(self, passes: float, skips_C: np.ndarray | None) -> None:
        """Count ``passes`` forward and backward passes over all of each client's examples, for simulated time."""
        self.work.passes += passes
        if self.own and passes:
            self.own.skipped.count_skipped_full_pass(passes, skips_C)

    def _record_step_work_and_loss(
        self, step: int, loss_C: Tensor, again: bool, passes: float, skips_C: np.ndarray | None
    ) -> None:
        """Count a gradient's work, and report the mean loss of the steps so far, each at the first point given."""
        if not again:
            self.work.take(step, passes + self._extra_objective_gradients)
            if self.own:
                self.own.skipped.in_steps(
                    range(step, step + 1), passes + self._extra_objective_gradients, skips_C
                )
        if not self._steps_seen:
            self._step_losses = torch.zeros(2, len(self), device=self.device)
        if step not in self._steps_seen:
            self._steps_seen.add(step)
            takers = (
                slice(len(loss_C)) if skips_C is None else np.flatnonzero(~skips_C[: len(loss_C)]).tolist()
            )
            self._step_losses[0, takers] += loss_C[takers]
            self._step_losses[1, takers] += 1
        total_C, number_C = self._step_losses
        self.report("train_loss", total_C / number_C)
        if self.own:
            self.own.loss_steps_C = number_C

    @torch.no_grad()
    def loss(self, at: Tensor, validation: bool = False) -> Tensor:
        """Loss on all of each client's examples, [C], without the objective, at one row [P] or rows [C, P].

        The network is in evaluation mode.

        With ``validation`` it is the loss on those of ``Evaluation.validation``, which every client must have. Sweeps
        and studies then warn that these examples no longer judge the run fairly.
        """
        self._reject_under_dpsgd("a client's loss")
        batch = self._validation_examples() if validation else self._all_examples()
        self._count_forward_passes(1, validation)
        return self.worker.backend.value(self._full_model_rows(at), batch)

    def _validation_shards(self) -> Shards:
        """Return the clients' validation examples, and report that the rule has read them."""
        shards = self.worker.examples.shards
        held = shards.held.get(VALIDATION)
        if held is None or shards.is_shared or not held.sizes_N.all():
            raise ConfigError(NO_VALIDATION)
        self.report(READS_VALIDATION, torch.ones(len(self)))
        return held

    def _validation_examples(self) -> Batch:
        return whole(self.worker.examples, self.ids_C, self._validation_shards())

    def _count_forward_passes(self, passes: float, validation: bool) -> None:
        """Count forward passes over all of each client's training or validation examples."""
        self.work.evaluates = True
        if not validation:
            self._count_full_data_passes(FORWARD * passes, None)
            return
        require_synchronous_rule(self.tasks)
        self.work.validated += FORWARD * passes

    @torch.no_grad()
    def outputs(self, at: Tensor, x_N: Tensor) -> Tensor:
        """Each client's outputs on given inputs, [C, N, K], in evaluation mode, at one row [P] or rows [C, P]."""
        require_synchronous_rule(self.tasks)
        x_N = validate_rule_inputs(self.worker, x_N, "Cohort.outputs")
        self.work.evaluates = True
        self.work.extra += (ExtraWork(FORWARD, epochs=1, steps=0, size=len(x_N)),)
        return model_outputs_on_inputs(self.worker, self._full_model_rows(at), x_N)

    @torch.no_grad()
    def sum(self, function: Callable[..., Any], at: Tensor, *values: Any, validation: bool = False) -> Any:
        """Sum of a function over each client's training examples, [C, ...], in evaluation mode and unaugmented.

        Args:
            function: ``function(net, x_B, y_B, *values)`` returns a value for each example, [B, ...], or a tuple of
                such. No value may depend on the other examples of its batch. Passes through networks take simulated
                time.
            at: the network's parameters, one row [P] for all or rows [C, P].
            values: as for ``parts.loss``.
            validation: sum over the validation examples instead; see ``loss``.
        """
        self._reject_under_dpsgd("a sum over a client's examples")
        worker = self.worker
        worker.network.require_callable_network("Cohort.sum")
        given = RuleLossArguments(
            values, worker.network, worker.module, (len(self), self.P), self._full_model_rows
        )
        key_C = self._random_keys_on_cpu("sum")
        shards = self._validation_shards() if validation else worker.examples.shards
        positions = per_client_example_indices(shards, self.ids_C, self.sequences())
        sums, passes = sums_over_examples(
            worker, positions, key_C, self._full_model_rows(at), function, given
        )
        self._count_forward_passes(passes, validation)
        return sums

    def label_counts(self) -> Tensor:
        """Each client's number of training examples with each label, float32 [C, K]; K is 2 for a single output.

        This takes no time.
        """
        self._reject_under_dpsgd("a client's labels")
        positions = per_client_example_indices(self.worker.examples.shards, self.ids_C, self.sequences())
        return label_counts(self.worker, positions, self.classes)

    # ---- their data and messages -----------------------------------------------------------------------------

    @property
    def public(self) -> PublicExamples:
        """The examples of ``Simulation.public``, on the clients' device: inputs ``x``, and labels ``y`` or None."""
        return self.worker.public

    def held_out(self, part: str) -> Shards:
        """The examples that clients hold out for a purpose (see ``datasets/evaluation_sets.py``)."""
        self._reject_under_dpsgd("a client's held-out examples")
        return self.worker.examples.shards.held[part]

    def data(self) -> Batch:
        """All training examples of each client: inputs ``x_CB`` [C, B, ...] and targets ``y_CB`` [C, B, ...].

        B is the size of the block's largest client. If sizes differ, the others are padded, and ``weight_CB`` [C, B] is
        1 / n for each of a client's n examples and 0 for padding; otherwise it is None.
        """
        self._reject_under_dpsgd("a client's examples themselves")
        self._flag_uncounted_work()
        batch = self._all_examples()
        return replace(batch, x_CB=batch.x_CB.clone(), y_CB=batch.y_CB.clone()) if self.own else batch

    def count(self, trainings: float = 0, passes: float = 0.0) -> None:
        """Count what each client computes with ``data`` and ``module``, for simulated time and ``examples_seen``.

        Args:
            trainings: times that it takes the local steps of ``Local``; a fraction for a smaller network.
            passes: forward and backward passes over all of its examples; a forward pass alone is 1 / 3.
        """
        if not (0 <= trainings < math.inf and 0 <= passes < math.inf):
            raise ConfigError(
                f"Cohort.count needs a number of trainings and a number of passes, both at least 0, got "
                f"{trainings} and {passes}."
            )
        self.work.rounds += trainings
        self.work.passes += passes
        self.work.uncounted = ""
        self._declared = True

    def _flag_uncounted_work(self) -> None:
        """Note that the rule computes with raw data or modules, which causes a warning unless it calls ``count``."""
        self.work.evaluates = True
        if not self._declared:
            self.work.uncounted = UNCOUNTED

    def _reject_under_dpsgd(self, what: str) -> None:
        """Raise ConfigError under DP-SGD, which would not protect ``what``, unless this exchange only measures."""
        if self.worker.local.privacy is not None and not self.measure:
            raise ConfigError(UNPROTECTED.format(what))

    def of(self, table: Table) -> Tensor:
        """Each client's row of a table, [C, P]; one row [P] if the clients' tasks all have the same."""
        row_C = self._table_row_indices(table)
        if not len(table.group_N):
            return Models(table, row_C).of_clients()
        return table.rows_GP[torch.from_numpy(row_C).to(table.rows_GP.device)]

    def read_neighbours(self, sent: Table) -> Neighbours:
        """The rows of each client and its neighbours, from the result of ``Clients.neighbours``."""
        if not isinstance(sent, SentRows):
            raise ConfigError(
                f"Cohort.read_neighbours needs the result of Clients.neighbours, got {type(sent).__name__}."
            )
        return sent.received_by(self.ids_C)

    def _table_row_indices(self, table: Table) -> np.ndarray:
        """Return the index of the table row that each client receives, [C]."""
        row_C = table.group_N[self.ids_C] if len(table.group_N) else self.tasks.start_C
        assert row_C is not None, "a table without groups is for clients whose tasks name their row"
        return row_C

    def on_delivery(self, callback: Callable[[tuple[Tensor, ...]], Any]) -> None:
        """Call ``callback`` once the rows are sent, with the parts as the server receives them from each client.

        For state on which both sides must agree, such as control variates: rows may be compressed or clipped before
        they arrive.
        """
        self._deliveries.append(callback)

    def delivered(self, result: Any) -> None:
        """Run the callbacks of ``on_delivery``.

        Args:
            result: the client function's rows, after all transforms.

        Raises:
            ConfigError: layers stay with the clients or have their own settings, and nothing trained them.
        """
        if self._by_layer and self._steps_seen and not self._trains and not self.measure:
            raise ConfigError(
                "Local.layers has settings for the local optimiser, but this rule only takes gradients. Use "
                "Cohort.update or Cohort.train in the rule, or another rule, or leave layers out."
            )
        if self.layout.personal and self._steps_seen and not self._trains and not self.measure:
            raise ConfigError(
                "Layers in Simulation.keep are trained by the clients, but this rule only takes gradients of the "
                "shared layers. Use Cohort.update or Cohort.train in the rule, or another rule, or leave keep out."
            )
        for callback in self._deliveries:
            callback(result if isinstance(result, tuple) else (result,))

    def report(self, name: str, value_C: Tensor) -> None:
        """Report a number for each client, [C]: the round's metrics have its weighted mean."""
        self.reports[name] = value_C

    def _full_model_rows(self, at: Tensor) -> Tensor:
        """Return each client's full model at ``at``, including its personal layers, [C, P]."""
        at = self.layout.whole(self.running.fill_missing(at), self.state)
        return at.expand(len(self), -1).contiguous() if at.dim() == 1 else at

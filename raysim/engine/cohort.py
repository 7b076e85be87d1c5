"""The clients' side of a rule: a block of clients, wherever they run.

A rule's client function receives a ``Cohort`` and the shared values that the rule passed, and returns a row for each
client, [C, P]. It must not write to shared tensors.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional as F

from raysim.core.local import Local
from raysim.core.optimizer import Optimizer
from raysim.core.plugin import ConfigError
from raysim.engine.batches import Batches, whole
from raysim.engine.client_state import ClientState
from raysim.engine.exchange import Table, parts_of
from raysim.engine.formulas import needs_loss
from raysim.engine.global_generators import has_own_code
from raysim.engine.local_training import LocalStep, LocalTraining, Models
from raysim.engine.per_row import cut
from raysim.engine.personal_layers import ClientLayers
from raysim.engine.round_plan import RoundPlan, Shards
from raysim.engine.server_statistics import ClientStatistics
from raysim.engine.terms import Pull, Term
from raysim.engine.work import FORWARD, Work
from raysim.engine.workspace import Workspace
from raysim.network.batch import Batch
from raysim.network.copying import copy_network, move
from raysim.network.running_statistics import row_of, without_last


class Cohort:
    """A block of this round's clients.

    Args:
        workspace: their data, network and memory.
        plan: the host's part of the round.
        begin: first of the block's clients in the plan.
        end: one past the last.
        measure: only measure, without changing the rows that clients keep.
        begun_S: running statistics of the server's model, if they are sent separately from the rows that client
            functions return (see ``engine/server_statistics.py``).
    """

    def __init__(
        self,
        workspace: Workspace,
        plan: RoundPlan,
        begin: int,
        end: int,
        measure: bool = False,
        begun_S: Tensor | None = None,
    ) -> None:
        self.workspace, self.plan, self.begin, self.measure = workspace, plan, begin, measure
        # The sent part that has changes of statistics in its last columns.
        self.statistics_part: int | None = None
        self._beside = None if begun_S is None else ClientStatistics(begun_S)
        # models kept by clients, and the steps whose batches have changed their statistics
        self._own_steps: set[tuple[int, int | None]] = set()
        self.round, self.ids_C, self.weight_C = plan.round, plan.ids_C[begin:end], plan.weight_C[begin:end]
        self.tasks, self.work = plan.tasks.of(slice(begin, end)), Work()
        self.step = LocalStep(workspace.local.optimizer, self._lr(plan.lr))
        self.state = ClientState(workspace.rows, self.ids_C, measure)
        self.reports: dict[str, Tensor] = {}
        self.bits_C: Tensor | None = None  # sent by each client; None for 32 per number
        self._step_losses: Tensor  # sum and count, over steps of which a rule takes gradients
        self._steps_seen: set[int] = set()
        self._takes_steps = self._trains = False  # takes gradients of single steps; trains locally
        self._deliveries: list[Callable[[tuple[Tensor, ...]], Any]] = []

    def __len__(self) -> int:
        return len(self.ids_C)

    @property
    def trains(self) -> bool:
        """True if these clients have trained locally, and not only computed gradients."""
        return self._trains

    @property
    def P(self) -> int:
        """Number of parameters of the shared model."""
        layers = self.workspace.personal
        return self.workspace.network.P if layers is None else len(layers.shared_S)

    @property
    def layers(self) -> ClientLayers | None:
        """Layers that stay with each client; None if all are shared."""
        layers = self.workspace.personal
        return None if layers is None else ClientLayers(layers, self.state)

    @property
    def statistics(self) -> int:
        """Number of running statistics, which are the last of the shared parameters and have no gradient."""
        layers = self.workspace.personal
        return self.workspace.network.statistics if layers is None else layers.statistics

    @property
    def shapes(self) -> list[torch.Size]:
        """Shapes of the shared parameters, in the order in which a row holds them."""
        layers = self.workspace.personal
        return self.workspace.network.shapes if layers is None else layers.shapes

    @property
    def names(self) -> list[str]:
        """Names of the shared parameters, in the order of ``shapes``."""
        layers = self.workspace.personal
        return [name for name in self.workspace.network.names if layers is None or name in layers.names]

    def split(self, rows: Tensor) -> dict[str, Tensor]:
        """Views [..., *shape] of rows [..., P], by the names of the shared parameters."""
        parts = rows.split([shape.numel() for shape in self.shapes], -1)
        named = zip(self.names, parts, self.shapes, strict=True)
        return {name: part.view((*rows.shape[:-1], *shape)) for name, part, shape in named}

    def module(self, x_P: Tensor, client: int = 0) -> nn.Module:
        """A new copy of the network with these parameters, in evaluation mode. Frozen parameters are not copied.

        Args:
            x_P: the shared parameters.
            client: position in the block of the client whose own layers it has, with ``Simulation.keep``.
        """
        module = move(copy_network(self.workspace.module, share_frozen=True), self.device)
        row, whole_P = row_of(module), self.layers.whole(x_P)[client] if self.layers else x_P
        for name, value in self.workspace.network.named(whole_P).items():
            row[name].detach().copy_(value)
        return module.eval()

    @property
    def trained_shapes(self) -> list[torch.Size]:
        """Shapes of the shared parameters that have a gradient."""
        return without_last(self.shapes, self.statistics)

    def trained(self, rows: Tensor) -> Tensor:
        """Rows without running statistics, for lengths, angles and distances."""
        return rows[..., : self.P - self.statistics]

    @property
    def total(self) -> int:
        """Number of clients in the experiment."""
        return self.workspace.examples.shards.number

    @property
    def seed(self) -> int:
        """Seed of the experiment."""
        return self.workspace.seed

    @property
    def device(self) -> torch.device:
        """The device that holds the rows."""
        return self.workspace.device

    @property
    def local(self) -> Local:
        """The settings of local training."""
        return self.workspace.local

    @property
    def lr(self) -> Any:
        """Step size of local training in this round: a number, or a column [C, 1]."""
        return self.step.lr

    def _lr(self, lr: float) -> Any:
        """The plan's step size; a column [C, 1] if clients differ in it."""
        lr_C = self.tasks.lr_C
        if lr_C is None or not len(lr_C):
            return lr
        if (lr_C == lr_C[0]).all():
            return float(lr_C[0])
        return torch.from_numpy(lr_C.astype(np.float32)).to(self.device).unsqueeze(1)

    @property
    def _objective_gradients(self) -> int:
        """Gradients that the objective computes for a batch, in addition to that of its loss."""
        objective = self.workspace.local.objective
        return objective.gradients if objective else 0

    @property
    def sums(self) -> bool:
        """True if a weighted sum of their changes or gradients is all that clients send."""
        return not self.workspace.personal and not self.workspace.network.statistics

    @property
    def steps_C(self) -> np.ndarray:
        """Number of local steps of each client in this round."""
        if self.tasks.steps_C is not None:
            return self.tasks.steps_C
        return self.workspace.local.steps_of(self.workspace.examples.shards.sizes_N[self.ids_C])

    @property
    def relative_size_C(self) -> np.ndarray:
        """Each client's number of examples, relative to the mean over all clients of the experiment."""
        sizes_N = self.workspace.examples.shards.sizes_N
        return sizes_N[self.ids_C] / sizes_N.mean()

    def key(self, purpose: str) -> Tensor:
        """A random key for each client, [C], for one purpose in this round (see ``core/streams.py``)."""
        return self.workspace.keys(self.round, self.ids_C, self.tasks, purpose)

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
    ) -> Tensor:
        """Train locally and return the trained rows, [C, P], which may be changed.

        Args:
            start: where clients start, one row [P] for all or rows [C, P].
            term: added to every client's loss (see ``engine/terms.py``).
            pull: a move towards a point after every step.
            inplace: train in the rows ``start`` themselves. Otherwise the result is in a buffer that the next training
                reuses.
            lr: step size; None for ``self.lr``.
            optimizer: replaces the local optimiser, and must have state of the same names.
        """
        step = self._step(optimizer, lr, term, pull)
        if self.layers:
            trained_CS = self._train_whole(self.layers, start, step)
            x_CP = start.copy_(trained_CS) if inplace else trained_CS
        else:
            x_CP = self._train(
                start, step, start if inplace else self.workspace.buffer(len(self)), change=False
            )
        if self._beside and not inplace and not self.state.holds(start):
            self._beside.trained((x_CP - start)[:, -self.statistics :])
        return x_CP

    def update(
        self,
        start: Tensor | Table,
        *,
        term: Term | None = None,
        lr: float | None = None,
        optimizer: Optimizer | None = None,
        weight_C: Tensor | None = None,
    ) -> Tensor:
        """Train locally and return the change, ``train(start) - start``, which takes fewer passes over memory.

        The change of running statistics is zero, except in models that clients keep.

        Args:
            start: where clients start: one row [P] for all, rows [C, P], or a table with a row for each.
            term: as for ``train``.
            lr: as for ``train``.
            optimizer: as for ``train``.
            weight_C: return the sum of the rows with these weights, [P]. The engine passes them to client functions
                that have this keyword too.
        """
        step = self._step(optimizer, lr, term)
        if weight_C is not None:
            if not self.steps_C.any():
                return weight_C.new_zeros(self.P)
            models = Models(start, self._row_of(start)) if isinstance(start, Table) else start
            return self._train(models, step, self.workspace.buffer(len(self)), True, weight_C)
        start = self.of(start) if isinstance(start, Table) else start
        beside = None if self.state.holds(start) else self._beside
        start = beside.begin(start) if beside else start
        if self.layers:
            change_CP = self._train_whole(self.layers, start, step).sub_(start)
        else:
            change_CP = self._train(start, step, self.workspace.buffer(len(self)), change=True)
        if beside:
            beside.trained(change_CP[:, -self.statistics :])
            change_CP[:, -self.statistics :] = 0
        return change_CP

    def _train_whole(self, layers: ClientLayers, start: Tensor, step: LocalStep) -> Tensor:
        """Train whole models and return their shared parameters, [C, S]."""
        x_CP = layers.whole(start)
        return layers.taken_out(self._train(x_CP, step, x_CP, change=False))

    @torch.no_grad()
    def _train(
        self,
        start: Tensor | Models,
        step: LocalStep,
        x_CP: Tensor,
        change: bool,
        weight_C: Tensor | None = None,
    ) -> Tensor:
        """Train in ``x_CP`` and report; returns the rows, or with weights their sum."""
        workspace, local, optimizer = self.workspace, self.workspace.local, step.optimizer
        fill = self._initial_state() if local.keep_state else {}
        kept = {name: self.state.rows(f"optimizer.{name}", row) for name, row in fill.items()}
        batches = self.batches(0, len(self))
        if needs_loss(optimizer) and has_own_code(optimizer):  # it may call ``StepLoss.key``
            batches.key_C = workspace.keys(self.round, self.ids_C, self.tasks)
            batches.keys = batches.draws = True
        training = LocalTraining(
            x_CP=x_CP,
            start=start,
            batches=batches,
            step=step,
            kept=kept if local.keep_state else None,
            change=change,
            weight_C=weight_C,
        )
        form = workspace.form if optimizer is self.step.optimizer else workspace.form.uncompiled()
        reports, total_P = form.train(training)
        self._trains = True
        self.work.rounds += optimizer.gradients + self._objective_gradients
        if local.steps != 0:
            moved = self.round > 0 or all(reports[name].any() for name in optimizer.reported)
            if not moved and (text := self._why_still(training)):
                warnings.warn(text, stacklevel=2)
            self.reports |= reports
        return x_CP if total_P is None else total_P

    def _why_still(self, training: LocalTraining) -> str:
        """Return the reason why the optimiser moved no client, for a warning; "" if all gradients are zero."""
        batch = training.batches.at(0)
        start_CP = training.begin.expand(len(self), -1)[: len(batch.y_CB)].contiguous()
        _, grad_CP = self.workspace.form.gradient(start_CP, batch)
        self.workspace.network.without_statistics(grad_CP)
        return training.step.optimizer.still(grad_CP)

    def _step(
        self, optimizer: Optimizer | None, lr: float | None, term: Term | None, pull: Pull | None = None
    ) -> LocalStep:
        """The round's local step, with the rule's own optimiser, step size, term and pull."""
        if layers := self.workspace.personal:
            term, pull = layers.spread(optimizer, term, pull)
        statistics = self.workspace.network.statistics
        term = term.without_last(statistics) if term and statistics else term
        return LocalStep(optimizer or self.step.optimizer, self.lr if lr is None else lr, term, pull)

    def batches(self, a: int, b: int) -> Batches:
        """This round's batches of the block's clients a..b-1."""
        return self.workspace.batches(self.plan, self.begin + a, self.begin + b)

    def _initial_state(self) -> dict[str, Tensor]:
        """The optimiser's state before the first step, one row."""
        probe = torch.zeros(1, self.workspace.network.P, device=self.device)
        return {name: rows[0] for name, rows in cut(self.step.optimizer, 0, 1).init(probe).items()}

    @torch.no_grad()
    def gradient(
        self,
        at: Tensor,
        step: int | None = None,
        *,
        again: bool = False,
        weight_C: Tensor | None = None,
        augment: bool = True,
    ) -> Tensor:
        """Gradient of each client's loss, [C, P]; zero for running statistics.

        Layers normalise by the batch, as in training, and this updates their running statistics: in place in models
        that clients keep, otherwise in the server's model, whatever the rule does with the gradient. A step's batch
        updates them once.

        Args:
            at: the point, one row [P] for all or rows [C, P].
            step: use the batch of this local step of the round, with its inputs changed by the objective; zero for
                clients that take fewer steps. None for all of the client's examples, without dropout and objective.
            again: clients know this gradient from an earlier exchange, and compute it again only to save the
                simulator's memory: this takes no simulated time.
            weight_C: return the sum of the rows with these weights, [P], as for ``update``. Then ``at`` is one row.
            augment: apply the data's augmentation to all of a client's examples too, the same throughout a round.
        """
        if weight_C is not None:
            assert step is None
            self.work.passes += not again
            batch = replace(self._all_examples(augment), normalises=True)
            return self.workspace.form.total_gradient(at, batch, weight_C)
        at_CP, layers = self._whole(at), self.workspace.personal
        batches = None if step is None else self.batches(0, len(self))
        active = len(self) if batches is None or step is None else batches.active(step)
        if not active:
            return at_CP.new_zeros(len(self), self.P)
        kept, at_CP = self.state.holds(at), at_CP[:active]
        beside = None if kept or layers or (again and step is None) else self._beside
        moving_CP = beside.before(at_CP, step) if beside else None
        at_CP = at_CP if moving_CP is None else moving_CP
        if batches is None or step is None:
            batch = self._all_examples(augment)
        else:
            batch, self._takes_steps = self.workspace.form.perturbed(at_CP, batches.at(step)), True
        loss_C, grad_CP = self.workspace.form.gradient(at_CP, replace(batch, normalises=True))
        after_CS = self.workspace.network.without_statistics(grad_CP)
        if after_CS is not None and beside and moving_CP is not None:
            beside.after(after_CS)
        elif after_CS is not None and kept and not layers and (id(at), step) not in self._own_steps:
            self._own_steps.add((id(at), step))
            at[:active, -self.statistics :] = after_CS
        if step is not None:
            self._report_step(step, loss_C)
        if step is None:
            self.work.passes += not again
        elif not again:
            self.work.take(step, 1 + self._objective_gradients)
        found_CP = grad_CP.clone() if layers is None else grad_CP[:, layers.shared_S]
        return found_CP if active == len(self) else F.pad(found_CP, (0, 0, 0, len(self) - active))

    def _all_examples(self, augment: bool) -> Batch:
        batch, change = self.data(), self.workspace.examples.augment
        if change is None or not augment:
            return batch
        return replace(batch, x_CB=change(batch.x_CB, self.key("augment")))

    def _report_step(self, step: int, loss_C: Tensor) -> None:
        """Report the mean loss of each client's steps so far, each at the first point that the rule evaluates."""
        if not self._steps_seen:
            self._step_losses = torch.zeros(2, len(self), device=self.device)
        if step not in self._steps_seen:
            self._steps_seen.add(step)
            self._step_losses[0, : len(loss_C)] += loss_C
            self._step_losses[1, : len(loss_C)] += 1
        total_C, number_C = self._step_losses
        self.report("train_loss", total_C / number_C)

    @torch.no_grad()
    def loss(self, at: Tensor) -> Tensor:
        """Loss on all of each client's examples, [C], without the objective, at one row [P] or rows [C, P]."""
        self.work.passes += FORWARD
        return self.workspace.form.value(self._whole(at), self.data())

    # ---- their data and messages -----------------------------------------------------------------------------

    def held_out(self, part: str) -> Shards:
        """The examples that clients hold out for a purpose (see ``engine/measured_sets.py``)."""
        return self.workspace.examples.shards.held[part]

    def data(self) -> Batch:
        """All examples of each client."""
        return whole(self.workspace.examples, self.ids_C)

    def of(self, table: Table) -> Tensor:
        """Each client's row of a table, [C, P]; one row [P] if the clients' tasks all have the same."""
        row_C = self._row_of(table)
        if not len(table.group_N):
            return Models(table, row_C).of_clients()
        return table.rows_GP[torch.from_numpy(row_C).to(table.rows_GP.device)]

    def _row_of(self, table: Table) -> np.ndarray:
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
            ConfigError: clients keep layers to themselves, and nothing trained them.
        """
        if self.layers and self._takes_steps and not self._trains and not self.measure:
            raise ConfigError(
                "Layers in Simulation.keep are trained by the clients, but this rule only takes gradients of the "
                "shared layers. Use Cohort.update or Cohort.train in the rule, or another rule, or leave keep out."
            )
        for callback in self._deliveries:
            callback(parts_of(result))

    def with_statistics(self, parts: tuple[Tensor, ...]) -> tuple[Tensor, ...]:
        """The parts to send; the first that is as long as the model has changes of statistics in its last columns."""
        moved_CS = self._beside and self._beside.moved_CS
        for place, part in enumerate(parts):
            if (
                moved_CS is not None
                and part.dim() == 2
                and part.shape[1] == self.P
                and not self.state.holds(part)
            ):
                self.statistics_part = place
                return (*parts[:place], torch.cat([self.trained(part), moved_CS], 1), *parts[place + 1 :])
        return parts

    def report(self, name: str, value_C: Tensor) -> None:
        """Report a number for each client, [C]: the round's metrics have its weighted mean."""
        self.reports[name] = value_C

    def _whole(self, at: Tensor) -> Tensor:
        """Return whole models, including personal layers, [C, P]."""
        at = self.layers.whole(at) if self.layers else at
        return at.expand(len(self), -1).contiguous() if at.dim() == 1 else at

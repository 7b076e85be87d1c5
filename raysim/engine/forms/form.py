"""The interface of a form: a way to compute local training. All forms give the same numbers, within rounding."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar

import torch
from torch import Tensor

from raysim.core import streams
from raysim.core.optimizer import Coefficient, Objective, Optimizer, Rows
from raysim.engine.arithmetic import is_zero
from raysim.engine.batches import Batches
from raysim.engine.by_layer import by_layer_in
from raysim.engine.clipping import clip
from raysim.engine.forms import accumulation
from raysim.engine.formulas import passes_vary
from raysim.engine.local_training import LocalStep, LocalTraining, Trained, weighted_sum
from raysim.engine.private.lots import Lot
from raysim.engine.terms import Term
from raysim.engine.work import FORWARD, PASSES
from raysim.network.batch import Batch
from raysim.network.function import NetworkFunction

Saved = tuple[tuple[Tensor, Tensor], ...]
"""Views of tensors, each with a copy of its values."""


class Form:
    """Computes gradients, and trains stacks of clients.

    A form defines ``gradient``, ``value`` and ``input_gradient``. It may override ``train`` or ``train_steps`` with a
    faster method.

    Args:
        network: the network and its loss.
        objective: changes the inputs of every batch; None for no change.
    """

    stacks: ClassVar[bool] = True
    """True if clients go through the network all at once."""
    fixed_width: ClassVar[bool] = False
    """True if all batches must be as wide as the widest."""
    block_scale: ClassVar[int] = 1
    """Factor for the block size on a CPU."""

    def __init__(self, network: NetworkFunction, objective: Objective | None = None) -> None:
        self.network, self.objective = network, objective
        self._gradients = torch.empty(0)
        self._passes_C: Tensor | None = None  # of the training in progress, if its optimiser decides on them
        self.unused = [(slice(None), network.columns[name]) for name in network.facts.unused]
        """Rows and columns of the parameters that got no gradient in the last call of ``gradient``."""

    # ---- gradients -------------------------------------------------------------------------------------------

    def gradient(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, Tensor]:
        """Loss [C] and gradient [C, P] of every row on its batch; the next call may overwrite the gradient.

        If rows have running statistics, the gradient holds their values after the batch (see
        ``NetworkFunction.without_statistics``).
        """
        raise NotImplementedError

    def value(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Loss [C] of every row on its batch, bitwise equal to that of ``gradient``."""
        raise NotImplementedError

    def input_gradient(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Gradient of each example's loss by its input, [C, B, ...]."""
        raise NotImplementedError

    def gradient_rows(self, x_CP: Tensor) -> Tensor:
        """Uninitialised memory for gradients of ``x_CP``, which all steps share: allocating it would take longer."""
        if self._gradients.shape[0] < len(x_CP) or self._gradients.device != x_CP.device:
            self.release()
            self._gradients = torch.empty_like(x_CP, memory_format=torch.contiguous_format)
        return self._gradients[: len(x_CP)]

    def release(self) -> None:
        """Free the memory of ``gradient_rows``."""
        self._gradients = torch.empty(0)

    def without_gradient(self, optimizer: Optimizer, x_CP: Tensor, state: Rows) -> Saved:
        """Save the parameters in ``unused``, and the optimiser's state for each of their numbers."""
        if not self.unused:
            return ()
        if layers := by_layer_in(optimizer):
            own = layers.state_of(state)
            views = [x_CP[place] for place in self.unused]
            views += [t[rows] for rows, at in self.unused for t in own[layers.columns.index(at)].values()]
        else:
            wide = [t for t in (x_CP, *state.values()) if t.shape[1:] == (self.network.P,)]
            views = [t[place] for t in wide for place in self.unused]
        return tuple((view, view.clone()) for view in views)

    def total_gradient(self, x_P: Tensor, batch: Batch, weight_C: Tensor) -> Tensor:
        """Weighted sum of all clients' gradients at one point, [P]."""
        _, grad_CP = self.gradient(x_P.expand(len(batch.y_CB), -1).contiguous(), batch)
        return weighted_sum(grad_CP, weight_C)

    @torch.no_grad()
    def outputs(self, x_CP: Tensor, x_CB: Tensor) -> Tensor:
        """Every row's outputs for its own inputs [C, B, ...], outside training: [C, B, ...]."""
        return torch.stack([self.network.predicted(x_P, x_B) for x_P, x_B in zip(x_CP, x_CB, strict=True)])

    def each_once(self, batch: Batch) -> Tensor:
        """Weights [C, B] for the sum of a client's losses. Padding affects other losses only through statistics."""
        if batch.weight_CB is not None and self.network.statistics:
            return (batch.weight_CB > 0).to(batch.weight_CB)
        return torch.ones(batch.y_CB.shape[:2], device=batch.x_CB.device)

    def perturbed(self, x_CP: Tensor, batch: Batch) -> Batch:
        """A step's batch with its inputs changed by the objective at the parameters ``x_CP``.

        All evaluations within the step use this batch. A batch without keys (all data) is not changed.
        """
        if self.objective is None or batch.key_C is None:
            return batch
        gradient = lambda x_CB: accumulation.input_gradient(self, x_CP, replace(batch, x_CB=x_CB))
        key_C = streams.key(batch.key_C, "objective")
        return replace(batch, x_CB=self.objective.inputs(gradient, batch.x_CB, key_C))

    # ---- local training --------------------------------------------------------------------------------------

    def uncompiled(self) -> Form:
        """This form, or one that computes the same without compiling: for an optimiser that exists for one round."""
        return self

    @torch.no_grad()
    def train(self, training: LocalTraining) -> Trained:
        """Train a stack of clients; the rows are left in ``training.x_CP``, unless only their sum is needed."""
        x_CP, step, begin = training.x_CP, training.step, training.begin
        if not training.in_place:
            x_CP.copy_(begin)
        state = step.optimizer.init(x_CP) if training.kept is None else training.kept
        for name in step.optimizer.counted:
            state[name].zero_()
        shared_P = begin if begin.dim() == 1 else None
        self._passes_C = None
        total_C = self.train_steps(x_CP, state, training.batches, step, shared_P)
        if training.change:
            x_CP.sub_(begin)
        reported = {name: state[name][:, 0].clone() for name in step.optimizer.reported}
        reported |= self._counted(step.optimizer, training.batches)
        return training.trained(mean_loss(total_C, training.batches) | reported)

    def _counted(self, optimizer: Optimizer, batches: Batches) -> dict[str, Tensor]:
        """Return the report ``PASSES``, if ``train_steps`` has counted them."""
        if self._passes_C is None:
            return {}
        more = self.objective.gradients if self.objective else 0
        each_C = self._passes_C / torch.from_numpy(batches.steps_C).to(self._passes_C)
        return {PASSES: (each_C + more) / (optimizer.gradients + more)}

    def train_steps(
        self, x_CP: Tensor, state: Rows, batches: Batches, step: LocalStep, start_P: Tensor | None
    ) -> Tensor:
        """Run all local steps in order.

        Args:
            x_CP: where each client starts; overwritten with where it ends.
            state: optimiser state, overwritten likewise.
            batches: the clients' batches.
            step: the local step.
            start_P: the row that all of ``x_CP`` are equal to; None where they differ.

        Returns:
            Each client's losses summed over its steps, [C], without the term.
        """
        total_C = x_CP.new_zeros(len(x_CP))
        passes_C = torch.zeros_like(total_C, dtype=torch.float64) if passes_vary(step.optimizer) else None
        self._passes_C = passes_C
        for k in range(batches.steps):
            C = batches.active(k)
            now, x = step.rows(0, C).at(k), x_CP[:C]
            batch = self.perturbed(x, batches.at(k))
            on_batch = BatchObjective(self, batch, now.term, now.optimizer.reads, now.clip_norm)
            if passes_C is not None:
                on_batch.passes = passes_C, torch.arange(C, device=x.device)
            total_C[:C] += on_batch.step(now.optimizer, x, {n: r[:C] for n, r in state.items()}, now.lr)
            if now.pull is not None:
                now.pull.apply(x)
        return total_C


def skips_unused(optimizer: Optimizer, term: Term | None) -> bool:
    """Return whether a step leaves out the parameters that have no gradient.

    As in ``torch.optim``, neither weight decay nor momentum moves them. A term is a gradient for all parameters, and
    only weight decay is a reason to hold them against it.
    """
    return term is None or not is_zero(getattr(optimizer, "weight_decay", 0.0))


def put_back(saved: Saved) -> None:
    """Undo what has been written to some views."""
    for view, values in saved:
        view.copy_(values)


def mean_loss(total_C: Tensor, batches: Batches) -> dict[str, Tensor]:
    """Each client's mean loss over its steps, as a report."""
    return {"train_loss": total_C / torch.from_numpy(batches.steps_C).to(total_C)}


@dataclass
class BatchObjective:
    """The clients' losses on one step's batch, as optimisers see them.

    Args:
        form: computes them.
        batch: the step's examples.
        term: added to the loss by the rule.
        whole: include the term's constants, for optimisers that use the loss itself and do not only compare losses.
        clip_norm: largest norm of the gradients; None for no limit.
    """

    form: Form
    batch: Batch
    term: Term | None = None
    whole: bool = False
    clip_norm: float | None = None
    loss_C: Tensor | None = None  # at the first point evaluated, without the term: this is reported
    after_CS: Tensor | None = None  # running statistics after the batch, at that point
    moving: tuple[Optimizer, Tensor, Rows] | None = None  # the step that is being taken
    skipped: Saved = ()  # its parameters and state that have no gradient, as they were
    passes: tuple[Tensor, Tensor] | None = None  # counts of the whole stack, and these clients' places in it

    def _count(self, passes: float) -> None:
        if self.passes is not None:
            passes_C, index_A = self.passes
            passes_C[index_A] += passes

    def step(self, optimizer: Optimizer, x_CP: Tensor, state: Rows, lr: Coefficient) -> Tensor:
        """Take a step in place, and return the loss before it, [C], without the term."""
        if skips_unused(optimizer, self.term):
            self.moving = (optimizer, x_CP, state)
        loss_C = optimizer.step(self, x_CP, state, lr)
        put_back(self.skipped)
        self.settle(x_CP)
        return loss_C if self.loss_C is None else self.loss_C

    def value_and_grad(self, x_CP: Tensor) -> tuple[Tensor, Tensor]:
        """Loss [C] and gradient [C, P] at ``x_CP``."""
        self._count(1)
        loss_C, grad_CP = accumulation.gradient(self.form, x_CP, self.batch)
        after_CS = self.form.network.without_statistics(grad_CP)
        if self.loss_C is None:
            self.loss_C, self.after_CS = loss_C, after_CS
            self.skipped = self.form.without_gradient(*self.moving) if self.moving else ()
        if self.term is not None:
            self.term.add_gradient(self._trained(x_CP), self._trained(grad_CP))
            loss_C = loss_C + self._added(self.term, x_CP)
        clip([grad_CP], self.clip_norm)
        # The loss of a lot is not private, so optimisers do not learn it.
        return torch.full_like(loss_C, torch.nan) if isinstance(self.batch, Lot) else loss_C, grad_CP

    def value(self, x_CP: Tensor) -> Tensor:
        """Loss [C] at ``x_CP``."""
        self._count(FORWARD)
        loss_C = accumulation.value(self.form, x_CP, self.batch)
        return loss_C if self.term is None else loss_C + self._added(self.term, x_CP)

    def key(self, purpose: str) -> Tensor:
        """A random key for each client, [C], for one purpose in this step."""
        assert self.batch.key_C is not None, "``Cohort`` gives keys to the steps of a user's own optimiser"
        return streams.key(self.batch.key_C, "optimizer", purpose)

    def settle(self, x_CP: Tensor) -> None:
        """Set the rows' running statistics to those after the batch; the optimiser's step does not move them."""
        if self.after_CS is not None:
            x_CP[:, -self.after_CS.shape[1] :] = self.after_CS

    def _trained(self, x_CP: Tensor) -> Tensor:
        """Return the columns that gradients change; terms apply only to these."""
        statistics = self.form.network.statistics
        return x_CP[:, :-statistics] if statistics else x_CP

    def _added(self, term: Term, x_CP: Tensor) -> Tensor:
        x_CP = self._trained(x_CP)
        return term.whole_value(x_CP) if self.whole else term.value(x_CP)

    def picked(self, index_A: Tensor) -> BatchObjective:
        """The losses of the clients ``index_A`` (int64, increasing) alone, on the same examples and random keys."""
        if len(index_A) == len(self.batch.y_CB):
            return self
        term = self.term and self.term.picked(index_A)
        passes = self.passes and (self.passes[0], self.passes[1][index_A])
        return BatchObjective(
            self.form, self.batch.picked(index_A), term, self.whole, self.clip_norm, passes=passes
        )

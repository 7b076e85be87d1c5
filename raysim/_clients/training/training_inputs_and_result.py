"""What a backend receives and returns for local training: starting models, the local step, and the result."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple, Protocol

import numpy as np
import torch
from torch import Tensor

from raysim._clients.batches import Batches
from raysim._clients.broadcast_table import Table
from raysim._clients.client_blocks import PerClientOverrides
from raysim._clients.client_state import ClientState
from raysim._clients.hardware.memory_alignment import align_tensor
from raysim._clients.optimizer_formulas import needs_loss
from raysim._clients.regularisers import Pull, Term
from raysim._clients.rule_defined_loss import BlockLoss
from raysim._clients.training.per_trial_hyperparameters import slice_hyperparameters
from raysim._clients.work_counts import Work
from raysim._core.local_training_settings import Local
from raysim._core.machine import mmap_tensor_pool
from raysim._core.optimizer_interface import Coefficient, Optimizer, Rows

_ALWAYS_SET = frozenset({"optimizer", "lr", "device"})


@dataclass(frozen=True)
class LocalStep:
    """The update that clients apply at every step of a round.

    To add a field, give it the default None, set it in ``of``, and apply it in ``backends/local_step.py``. All backends
    then take the common path while it is set, until they list it in ``Backend.fast_features``.

    Args:
        optimizer: the optimiser; its numbers may be columns [C, 1].
        lr: learning rate in this round, a number or a column [C, 1]. ``at`` gives that of a step.
        term: added to every client's loss; None for nothing.
        pull: a move after the optimiser's; None for none.
        clip_norm: largest norm of the gradient, with the term's; None for no limit.
        factor_CKG: factor of ``lr`` for each client, step and group of layers; None if all are 1. With several groups
            (see ``ByLayer``), the ``lr`` of a step is a tuple.
        device: holds the columns.
        frozen: the columns of each parameter that does not move; None if all do.
        loss: the rule's loss; None for the experiment's.
    """

    optimizer: Optimizer
    lr: Any
    term: Term | None = None
    pull: Pull | None = None
    clip_norm: float | None = None
    factor_CKG: np.ndarray | None = None
    device: torch.device | str = "cpu"
    frozen: tuple[slice, ...] | None = None
    loss: BlockLoss | None = None

    @classmethod
    def of(cls, local: Local, lr: Any, device: torch.device | str) -> LocalStep:
        """The step that ``Local`` describes, with this learning rate."""
        return cls(local.optimizer, lr, clip_norm=local.clip_norm, device=device)

    @property
    def features(self) -> set[str]:
        """What the step has beyond an optimiser's update from one gradient.

        These are the names of the optional fields that are set; "by_parameter" if the term or the pull has a strength
        for each parameter; "needs_loss" and "searches" for such optimisers.
        """
        features = {name for name, value in vars(self).items() if value is not None} - _ALWAYS_SET
        strengths = (self.term and self.term.scale, self.pull and self.pull.strength)
        if any(
            isinstance(strength, Tensor) and strength.dim() and strength.shape[-1] > 1
            for strength in strengths
        ):
            features.add("by_parameter")
        if needs_loss(self.optimizer):
            features.add("needs_loss")
        if self.optimizer.searches:
            features.add("searches")
        return features

    def rows(self, a: int, b: int) -> LocalStep:
        """The steps of clients a..b-1."""
        return replace(
            self,
            optimizer=slice_hyperparameters(self.optimizer, a, b),
            lr=slice_hyperparameters(self.lr, a, b),
            term=self.term and self.term.rows(a, b),
            pull=self.pull and self.pull.rows(a, b),
            factor_CKG=None if self.factor_CKG is None else self.factor_CKG[a:b],
            loss=self.loss and self.loss.of(slice(a, b)),
        )

    def picked(self, index_A: Tensor) -> LocalStep:
        """The step for losses and gradients of the clients ``index_A`` alone; its optimiser stays that of all."""
        term = self.term and self.term.picked(index_A)
        return replace(self, term=term, loss=self.loss and self.loss.of(index_A))

    def during(self, steps: range) -> LocalStep:
        """Some consecutive steps, numbered from 0."""
        if self.factor_CKG is None:
            return self
        return replace(self, factor_CKG=np.ascontiguousarray(self.factor_CKG[:, steps.start : steps.stop]))

    def at(self, k: int) -> LocalStep:
        """Step ``k`` of these clients, with its own learning rate as ``lr``."""
        if self.factor_CKG is None:
            return self
        lrs = tuple(self.lr * scalar_or_column(factor_C, self.device) for factor_C in self.factor_CKG[:, k].T)
        lr = lrs[0] if len(lrs) == 1 else lrs
        return replace(self, lr=lr, factor_CKG=None)


@contextmanager
def freeze_columns(x_CP: Tensor, frozen: Sequence[slice]) -> Iterator[None]:
    """Restore the ``frozen`` columns on exit, since weight decay and momentum move them even without a gradient."""
    before = [x_CP[:, columns].clone() for columns in frozen]
    yield
    for columns, values in zip(frozen, before, strict=True):
        x_CP[:, columns] = values


def scalar_or_column(value_C: np.ndarray, device: torch.device | str) -> Coefficient:
    """Return a number for each client as a column [C, 1]; as a plain number if all are equal."""
    if len(value_C) == 1 or (value_C == value_C[0]).all():
        return float(value_C[0])
    return torch.from_numpy(value_C.astype(np.float32)).to(device).unsqueeze(1)


class Models(NamedTuple):
    """Several models to start from.

    Args:
        table: the models.
        model_C: index of each client's starting model; clients with the same model are adjacent.
    """

    table: Table
    model_C: np.ndarray

    @property
    def model_matrix_VP(self) -> Tensor:
        """All V starting models as one matrix, [V, P]."""
        return self.table.rows_GP

    def of_clients(self) -> Tensor:
        """Each client's model, [C, P]; one row [P] where it is the same for all."""
        if (self.model_C == self.model_C[0]).all():
            # Each worker has a table of its own models, so the row's address depends on the number of workers.
            return align_tensor(self.model_matrix_VP[self.model_C[0]])
        return self.model_matrix_VP[torch.from_numpy(self.model_C).to(self.model_matrix_VP.device)]

    def in_order(self) -> tuple[Tensor, list[int]]:
        """The models in the order of their clients, and where the clients of each end."""
        begins = np.flatnonzero(np.r_[True, np.diff(self.model_C) != 0])
        ends = [*begins[1:].tolist(), len(self.model_C)]
        if np.array_equal(self.model_C[begins], np.arange(len(self.model_matrix_VP))):
            return self.model_matrix_VP, ends
        return self.model_matrix_VP[torch.from_numpy(self.model_C[begins])], ends


class CohortView(Protocol):
    """The attributes of a ``Cohort`` that user-defined training code may read."""

    round: int
    ids_C: np.ndarray
    tasks: PerClientOverrides
    state: ClientState
    work: Work

    def key(self, purpose: str) -> Tensor:
        """A random key for each client, [C], for one purpose in this round."""
        ...


@dataclass(frozen=True, kw_only=True)
class LocalTraining:
    """The local training of some clients in a round.

    Args:
        x_CP: memory for the result, a row for each client; may be the rows ``start`` themselves.
        start: where clients start: one row [P] for all, rows [C, P], or ``Models``.
        batches: the clients' batches.
        step: the local step.
        kept: optimiser state that clients keep from round to round, updated in place; None for new state.
        change: the result is the change by training, not the trained rows.
        weight_C: only the sum of the rows with these weights is needed; None for the rows. The sum of a single row
            overwrites that row in ``x_CP``.
        clients: the cohort that trains; None when a backend is only tested or timed.
    """

    x_CP: Tensor
    start: Tensor | Models
    batches: Batches
    step: LocalStep
    kept: Rows | None = None
    change: bool = False
    weight_C: Tensor | None = None
    clients: CohortView | None = None

    @cached_property
    def begin(self) -> Tensor:
        """The starting point of the clients, [P] or [C, P]."""
        return self.start.of_clients() if isinstance(self.start, Models) else self.start

    @property
    def in_place(self) -> bool:
        """True if the rows that clients start from are those that are trained."""
        return isinstance(self.start, Tensor) and self.start.data_ptr() == self.x_CP.data_ptr()

    def build_result(self, reports: dict[str, Tensor]) -> LocalTrainingResult:
        """Return the reports and, if requested, the weighted sum of the trained rows in ``x_CP``."""
        if self.weight_C is None:
            return LocalTrainingResult(reports, None)
        if len(self.x_CP) == 1:
            return LocalTrainingResult(reports, self.x_CP[0].mul_(self.weight_C[0]))
        return LocalTrainingResult(reports, weighted_sum(self.x_CP, self.weight_C))


class LocalTrainingResult(NamedTuple):
    """The result of local training, apart from the trained rows.

    Args:
        reports: numbers for each client, [C] by name: "train_loss", the mean loss over its steps without the term, and
            those in ``Optimizer.reported``.
        total_P: the weighted sum of the rows if ``weight_C`` was given; the rows themselves may then be missing.
    """

    reports: dict[str, Tensor]
    total_P: Tensor | None


def weighted_sum(rows: Tensor, weight_C: Tensor) -> Tensor:
    """Return Σ_c weight_C[c] * rows[c] for ``rows`` [C, ...]."""
    if len(rows) == 1:  # a block of a large model, for which BLAS makes two passes
        return torch.mul(
            rows[0], weight_C[0], out=mmap_tensor_pool.elementwise_out_buffer(rows[0], weight_C[0])
        )
    return torch.mv(rows.flatten(1).t(), weight_C).view(rows.shape[1:])


def optimizer_state_name(frozen: tuple[slice, ...] | None) -> str:
    """Return the name under which optimiser state persists; each set of frozen layers has a separate state."""
    return "optimizer" if frozen is None else f"optimizer without {zlib.crc32(repr(frozen).encode()):x}"

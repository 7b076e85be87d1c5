"""The backend ``compiled``: the local training of a stack of clients, compiled by ``torch.compile``.

Shapes are fixed, so that a run compiles once: every batch is padded to the batch size, a mask holds clients that have
finished their steps, and long trainings run in equal chunks of at most ``UNROLL`` steps. An objective needs the
parameters of every step, so with an objective a chunk is a single step, and the objective itself is not compiled.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import shutil
import warnings
from collections.abc import Callable
from typing import Any, ClassVar

import torch
from torch import Tensor, nn
from torch.nn.attention import SDPBackend, sdpa_kernel

from raysim._clients.backends.backend import Backend
from raysim._clients.backends.local_step import BatchObjective
from raysim._clients.backends.stacked_vmap import Stacked
from raysim._clients.batches import Batches
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.regularisers import Term
from raysim._clients.training.training_inputs_and_result import LocalStep
from raysim._core.machine import torch_internals
from raysim._core.optimizer_interface import Coefficient, Optimizer, Rows
from raysim._core.warning_categories import PerformanceWarning

UNROLL = 8  # more steps in one function take minutes to compile and run no faster


class Compiled(Stacked):
    """All clients at once, with a compiled function for each chunk of steps."""

    fixed_width: ClassVar[bool] = True
    shared_by_trials = False
    fallback = "stacked"
    fast_features = frozenset(
        {"term", "by_parameter", "clip_norm", "factor_CKG", "objective", "augment", "needs_loss"}
    )

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._compiled: dict[tuple[Optimizer, float | None, int], Callable[..., Any]] = {}
        self._compiles = True  # until it fails

    @classmethod
    def refusal(cls, network: NetworkFunction, device: str) -> str:
        """Refuse what torch.compile cannot vectorise, and a machine without a compiler."""
        if network.facts.draws:
            return (
                "This network draws with torch's functions (F.dropout, attention with dropout), which are not "
                "compiled"
            )
        recurrent = nn.LSTM if device == "cpu" else nn.RNNBase
        if any(isinstance(layer, recurrent) for layer in network.module.modules()):
            return "This network has recurrent layers, which torch.compile cannot vectorise"
        if device == "cpu" and not has_compiler():
            return "No C++ compiler was found, which torch.compile needs on a CPU"
        if (
            device == "cuda" and torch.cuda.is_available()
        ):  # otherwise this is checked on the machines with GPUs
            return missing_triton_message()
        return ""

    def eager_backend(self) -> Backend:
        """The backend ``stacked``."""
        return Stacked(self.network, self.objective)

    def train_steps(
        self, x_CP: Tensor, state: Rows, batches: Batches, step: LocalStep, start_P: Tensor | None
    ) -> Tensor:
        """Train in compiled chunks, or else step by step."""
        if not self.can_use_fast_path(step, batches) or not self._compiles:
            return super().train_steps(x_CP, state, batches, step, start_P)
        steps = batches.steps
        total_C = x_CP.new_zeros(len(x_CP))
        if steps == 0:
            return total_C
        chunk = 1 if self.objective else max(n for n in range(1, UNROLL + 1) if steps % n == 0)
        run = self._function(step, chunk)
        lrs = [_as_column_tensor(step.lr, x_CP)]
        trained_CP = x_CP[:, : x_CP.shape[1] - self.network.statistics]
        term = None if step.term is None else _term_tensors(step.term, trained_CP, step.optimizer.reads)
        for first in range(0, steps, chunk):
            padded, active = self._padded_batches_for_steps(x_CP, batches, range(first, first + chunk))
            if step.factor_CKG is not None:
                lrs = [_learning_rate_columns(step, k, x_CP) for k in range(first, first + chunk)]
            try:
                # The compiler fuses plain attention; on GPUs, the fast kernels have no batching rule:
                with sdpa_kernel(SDPBackend.MATH) if x_CP.is_cuda else contextlib.nullcontext():
                    x, new, loss_C = run(x_CP, state, padded, active, lrs, term)
            except RuntimeError as error:
                if first > 0 or not _is_compiler_error(error):
                    raise
                reason = str(error).strip().splitlines()[0]
                warnings.warn(
                    f"torch.compile fails on this machine ({reason}): using 'stacked'.",
                    PerformanceWarning,
                    stacklevel=2,
                )
                self._compiles = False
                return super().train_steps(x_CP, state, batches, step, start_P)
            x_CP.copy_(x)
            for name, value in new.items():
                state[name].copy_(value)
            total_C += loss_C
        return total_C

    def _function(self, step: LocalStep, chunk: int) -> Callable[..., Any]:
        """The compiled function for ``chunk`` steps."""
        key = (step.optimizer, step.clip_norm, chunk)
        if key not in self._compiled:
            self._compiled[key] = torch.compile(
                functools.partial(_run_step_chunk, self, *key[:2]), dynamic=False
            )
        return self._compiled[key]

    def _padded_batches_for_steps(
        self, x_CP: Tensor, batches: Batches, steps: range
    ) -> tuple[list[tuple[Tensor | None, ...]], Tensor | None]:
        """The batches of some steps, padded to one shape, and a mask of the clients that train; None if all do."""
        kept = [batches.at(k, keep=True) for k in steps]
        padded = [_pad_batch(self.perturbed(x_CP[: len(b.y_CB)], b), len(x_CP)) for b in kept]
        if batches.steps_C.min() >= batches.steps:
            return padded, None
        number_C = torch.arange(len(x_CP), device=x_CP.device)
        return padded, torch.stack([(number_C < batches.active(k)).unsqueeze(1) for k in steps])


def missing_triton_message() -> str:
    """Return a message if torch.compile lacks a requirement on a machine with a GPU; "" otherwise."""
    if importlib.util.find_spec("triton") is None:
        return "The package triton is not installed, which torch.compile needs on a GPU"
    if not (os.environ.get("CC") or shutil.which("gcc") or shutil.which("clang")):  # as Triton looks for it
        return "No C compiler was found, which torch.compile needs on a GPU, too (install gcc)"
    return ""


def has_compiler() -> bool:
    """Return whether torch finds a C++ compiler."""
    try:
        torch_internals.get_cpp_compiler()
    except Exception:  # torch raises its own exception types, which differ between versions
        return False
    return True


def _is_compiler_error(error: RuntimeError) -> bool:
    """Return whether a compiler failed or is missing, which can only be detected on the machine that trains."""
    full = isinstance(getattr(error, "inner_exception", None), (MemoryError, torch.OutOfMemoryError))
    return isinstance(error, torch_internals.ShortenTraceback) and not full


def _as_column_tensor(a: Coefficient, x_CP: Tensor) -> Tensor:
    return a if isinstance(a, Tensor) else torch.full((1, 1), a, device=x_CP.device)


def _learning_rate_columns(step: LocalStep, k: int, x_CP: Tensor) -> Tensor | tuple[Tensor, ...]:
    """The learning rate of step k, or one for each group of layers, as columns of a shape that never changes."""
    lr = step.at(k).lr
    column = lambda a: _as_column_tensor(a, x_CP).expand(len(x_CP), 1).contiguous()
    return tuple(map(column, lr)) if isinstance(lr, tuple) else column(lr)


def _term_tensors(term: Term, x_CP: Tensor, whole: bool) -> tuple[Any, ...]:
    """A term's fields as tensors; centres only if the term's constants are needed."""
    centres = tuple((_as_column_tensor(s, x_CP), _rows(z, x_CP)) for s, z in term.centres) if whole else ()
    return _as_column_tensor(term.scale, x_CP), _rows(term.linear, x_CP), centres


def _rows(linear: Tensor | None, x_CP: Tensor) -> Tensor:
    return torch.zeros_like(x_CP) if linear is None else linear.expand_as(x_CP).contiguous()


def _pad_batch(batch: Batch, rows: int) -> tuple[Tensor | None, ...]:
    """The batch with rows for idle clients, which repeat the first client's examples; a mask drops their steps."""
    fill = [*range(len(batch.y_CB)), *[0] * (rows - len(batch.y_CB))]
    parts = (batch.x_CB, batch.y_CB, batch.weight_CB, batch.key_C)
    return parts if len(fill) == len(batch.y_CB) else tuple(None if t is None else t[fill] for t in parts)


def _run_step_chunk(
    backend: Stacked,
    optimizer: Optimizer,
    clip_norm: float | None,
    x_CP: Tensor,
    state: Rows,
    padded: list,
    active: Tensor | None,
    lrs: list,
    term: tuple[Any, ...] | None,
) -> tuple[Tensor, Rows, Tensor]:
    """A chunk of local steps as a pure function, for the compiler. ``lrs`` has one learning rate, or one for each."""
    total_C = torch.zeros_like(x_CP[:, 0])
    for k, parts in enumerate(padded):
        x = x_CP.clone()
        rows = {n: r.clone() for n, r in state.items()}
        added = None if term is None else Term(*term)
        step = LocalStep(optimizer, lrs[k % len(lrs)], term=added, clip_norm=clip_norm)
        loss_C = BatchObjective(backend, Batch(*parts), step).take_step(x, rows)
        if active is not None:
            x = torch.where(active[k], x, x_CP)
            rows = {n: torch.where(active[k], r, state[n]) for n, r in rows.items()}
            loss_C = torch.where(active[k, :, 0], loss_C, 0)
        x_CP = x
        state = rows
        total_C = total_C + loss_C
    return x_CP, state, total_C

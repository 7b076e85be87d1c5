"""Muon: orthogonalised momentum for hidden matrices, and AdamW for the other layers. Also MuLoCo's variant of it."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import partial
from typing import ClassVar

import torch
from torch import Tensor

from raysim._clients.training.row_arithmetic import add, is_zero
from raysim._core.common.safe_norms import rescale_for_safe_norm
from raysim._core.optimizer_interface import SHAPES, Coefficient, Optimizer, Rows, Shapes
from raysim._core.plugin import BelowOne, ConfigError, NonNegative, Positive, Rate
from raysim._core.server_step import RunJobs
from raysim.optimizers.adam import adam_step, init_adam_state

Iterations = tuple[tuple[float, float, float], ...]
"""(a, b, c) of each iteration X ← a X + b (X Xᵀ) X + c (X Xᵀ)² X."""
SHORTEST = 1e-7
TOGETHER = {"cpu": 1 << 17, "cuda": 1 << 26}
"""Numbers of a client's matrices of one shape that are multiplied at once."""


@dataclass(frozen=True)
class Muon(Optimizer):
    """Muon: each hidden matrix steps along its momentum made nearly orthogonal; AdamW trains the other layers.

    For a matrix W with gradient g:  m ← β m + (1 - β) g;  u = (1 - β) g + β m, or m without ``nesterov``;
    X = u / max(||u||, 1e-7);  five times X ← 3.4445 X - 4.7750 (X Xᵀ) X + 2.0315 (X Xᵀ)² X;
    W ← (1 - lr weight_decay) W - lr √max(1, rows / columns) X.

    A filter is a matrix of its first axis by all others. A tensor [experts, rows, columns] is a matrix for each expert;
    it is recognised by ``experts``, ``expert_`` or ``moe`` in its name or in that of its module's class.

    The other layers take steps of ``AdamW`` with the learning rate ``adamw_factor`` times ``lr``, so both follow one
    schedule. The authors of MuLoCo use a variant, ``MuLoCoMuon``.

    By default the matrices are all parameters with two or more axes, except

    - those of ``nn.Embedding`` and of normalisation, and those called like ``pos_embed``, ``cls_token`` or ``bias``;
    - the output layer: one called ``head``, ``lm_head``, ``classifier`` or ``score``, or else the last that the network
      defines, unless that belongs to a numbered block and has the width of an embedding.

    The update is that of ``torch.optim.Muon``, with the defaults of the authors' code. Both multiply in bfloat16, which
    many CPUs do slowly. This multiplies in float32 on all devices. So a step differs from theirs by a few per cent, and
    by more for a gradient of low rank, whose rounding the iteration amplifies.

    Paper: Jordan, Jin, Boza, You, Cesista, Newhouse, Bernstein, Muon: An optimizer for hidden layers in neural
    networks, 2024, https://kellerjordan.github.io/posts/muon/

    Args:
        lr: learning rate of the matrices, above 0, or a schedule; 0.02 is usual.
        momentum: β, in [0, 1).
        weight_decay: every layer shrinks by its learning rate times this in every step, at least 0.
        matrices: patterns of the matrices' names, with the wildcards of ``Simulation.keep``, such as ``blocks.*``.
            They select among the parameters with two or more axes. None for the hidden matrices, as above.
        nesterov: use Nesterov's momentum.
        adamw_factor: learning rate of the other layers over ``lr``, above 0.
        beta1: AdamW's decay of the running mean of gradients, in [0, 1).
        beta2: AdamW's decay of the running mean of squares, in [0, 1).
        eps: added to AdamW's root, above 0.
    """

    layerwise: ClassVar[bool] = True
    example_fields = ({"lr": 0.02},)
    _iterations: ClassVar[Iterations] = ((3.4445, -4.7750, 2.0315),) * 5

    lr: Rate
    momentum: BelowOne = 0.95
    weight_decay: NonNegative = 0.0
    matrices: tuple[str, ...] | None = None
    nesterov: bool = True
    adamw_factor: Positive = 0.15
    beta1: BelowOne = 0.9
    beta2: BelowOne = 0.95
    eps: Positive = 1e-8

    def __post_init__(self) -> None:
        """Accept a single pattern."""
        if isinstance(self.matrices, str):
            object.__setattr__(self, "matrices", (self.matrices,))
        super().__post_init__()

    def fit_layers(self, shapes: Shapes) -> None:
        """Refuse to be AdamW alone, and patterns that match nothing."""
        muon = type(self).__name__
        names = [name for name, shape in shapes.items() if len(shape) > 1]
        known = f"{', '.join(names[:12]) or 'none'}{' ...' if len(names) > 12 else ''}"
        known = f"Its parameters with two or more axes are {known}."
        for pattern in self.matrices or ():
            if not any(fnmatchcase(name, pattern) for name in names):
                raise ConfigError(
                    f"{muon}.matrices has {pattern!r}, which matches no matrix that {muon} trains. {known}"
                )
        if not any(is_orthogonalised(name, shapes, self.matrices) for name in names):
            why = f"{muon} finds no hidden matrix" if self.matrices is None else f"{muon}.matrices is empty"
            raise ConfigError(
                f"{why}, so AdamW would train all of its layers. {known} Name some in {muon}.matrices, or use AdamW."
            )

    def init(self, x_CP: Tensor) -> Rows:
        """AdamW's state, in which the matrices use the mean for their momentum."""
        return init_adam_state(x_CP, 0.0, counter=True)

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Coefficient) -> None:
        """Take one step; overwrites the gradient."""
        self.update_in_jobs(x_CP, grad_CP, state, lr, _run_sequentially)

    def update_in_jobs(
        self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Coefficient, run: RunJobs
    ) -> None:
        """Take one step, and leave its independent parts to ``run``, with which the server uses its cores."""
        shapes = vars(self).get(SHAPES) or Shapes({"": torch.Size((1, x_CP.shape[1]))}, frozenset([""]))
        runs, alike, first = [], {}, 0  # runs of adjacent layers with one method; the matrices by shape
        for name, shape in shapes.items():
            end, matrix = first + shape.numel(), is_orthogonalised(name, shapes, self.matrices)
            if matrix:
                rows, columns = shape[1:] if name in shapes.experts else (shape[0], shape[1:].numel())
                alike.setdefault((rows, columns), []).extend(grad_CP[:, first:end].split(rows * columns, 1))
            begin = runs.pop()[0] if runs and runs[-1][2] == matrix else first
            runs.append((begin, end, matrix))
            first = end

        def follow_gradient(a: int, b: int, matrix: bool) -> None:
            x, grad, mean = x_CP[:, a:b], grad_CP[:, a:b], state["mean"][:, a:b]
            own_lr = lr if matrix else lr * self.adamw_factor
            if not is_zero(self.weight_decay):
                x.mul_(1 - own_lr * self.weight_decay)
            if matrix:
                mean.lerp_(grad, 1 - self.momentum)
                grad.lerp_(mean, self.momentum if self.nesterov else 1.0)
            else:
                own = {"mean": mean, "square": state["square"][:, a:b], "step": state["step"].clone()}
                adam_step(x, grad, own, own_lr, self.beta1, self.beta2, self.eps)

        run([partial(follow_gradient, *layers) for layers in runs])
        state["step"].add_(1)
        jobs = []
        for (rows, columns), directions in alike.items():
            most = max(1, TOGETHER.get(x_CP.device.type, TOGETHER["cuda"]) // (rows * columns))
            scale = self._scale(rows, columns)
            for i in range(0, len(directions), most):
                some = directions[i : i + most]
                jobs.append(partial(_orthogonalise, some, rows, columns, self._iterations, scale))
        run(jobs)
        run([partial(add, x_CP[:, a:b], grad_CP[:, a:b], -lr) for a, b, matrix in runs if matrix])

    def _scale(self, rows: int, columns: int) -> float:
        """Return the factor of a matrix's step."""
        return math.sqrt(max(1, rows / columns))


@dataclass(frozen=True)
class MuLoCoMuon(Muon):
    """Muon as the authors of MuLoCo use it: wide matrices take shorter steps, and AdamW has the same learning rate.

    For a matrix W with gradient g:  m ← β m + (1 - β) g;  X = m / max(||m||, 1e-7);
    five times X ← a X + b (X Xᵀ) X + c (X Xᵀ)² X;  W ← (1 - lr weight_decay) W - lr √(rows / columns) X.

    (a, b, c) is in turn (4.0848, -6.8946, 2.9270), (3.9505, -6.3029, 2.6377), (3.7418, -5.5913, 2.3037),
    (2.8769, -3.1427, 1.2046) and (2.8366, -3.0525, 1.2012). The rows must be a layer's outputs, as in ``nn.Linear``;
    GPT-2 of transformers stores its matrices the other way round. Matrices are chosen as by ``Muon``.

    The update and the defaults follow the authors' code (facebookresearch/MuLoCo), which multiplies in bfloat16, leaves
    the routers of a mixture to AdamW, and takes a tensor of experts for one matrix. Its example of MuLoCo is::

        rule: {name: DiLoCo, lr: 0.9, momentum: 0.8}
        local:
          optimizer: {name: MuLoCoMuon, lr: 0.044, weight_decay: 0.00125}
          steps: 30
          keep_state: true
          clip_norm: 1.0

    With compression and error feedback, that code multiplies by the outer learning rate η twice, before and after the
    compressor. ``DiLoCo`` does so once: use lr = η² to follow it.

    Paper: Thérien et al., MuLoCo: Muon is a practical inner optimizer for DiLoCo, 2025,
    https://arxiv.org/abs/2505.23725

    Args:
        lr: learning rate of the matrices, above 0, or a schedule.
        momentum: β, in [0, 1).
        weight_decay: every layer shrinks by its learning rate times this in every step, at least 0.
        matrices: patterns of the matrices' names, as for ``Muon``; None for the hidden matrices.
        nesterov: use Nesterov's momentum, as ``Muon`` does.
        adamw_factor: learning rate of the other layers over ``lr``, above 0.
        beta1: AdamW's decay of the running mean of gradients, in [0, 1).
        beta2: AdamW's decay of the running mean of squares, in [0, 1).
        eps: added to AdamW's root, above 0.
    """

    _iterations: ClassVar[Iterations] = (
        (4.0848, -6.8946, 2.9270),
        (3.9505, -6.3029, 2.6377),
        (3.7418, -5.5913, 2.3037),
        (2.8769, -3.1427, 1.2046),
        (2.8366, -3.0525, 1.2012),
    )

    momentum: BelowOne = 0.9
    nesterov: bool = False
    adamw_factor: Positive = 1.0
    beta2: BelowOne = 0.99

    def _scale(self, rows: int, columns: int) -> float:
        return math.sqrt(rows / columns)


def is_orthogonalised(name: str, shapes: Shapes, patterns: tuple[str, ...] | None) -> bool:
    """Return whether Muon, with these patterns as ``matrices``, makes a parameter's step orthogonal."""
    if patterns is None or not name:
        return name in shapes.hidden
    return len(shapes[name]) > 1 and any(fnmatchcase(name, pattern) for pattern in patterns)


def _run_sequentially(jobs: Iterable[Callable[[], object]]) -> None:
    for job in jobs:
        job()


def _orthogonalise(
    directions: list[Tensor], rows: int, columns: int, iterations: Iterations, scale: float
) -> None:
    """Replace each u, [clients, rows * columns], by scale times X."""
    measured = rescale_for_safe_norm(torch.stack(directions))
    x = measured.rows.mul_(measured.clipping_factor(SHORTEST) / SHORTEST).view(-1, rows, columns)
    for a, b, c in iterations:  # by the smaller of X Xᵀ and Xᵀ X, which give the same
        gram = x @ x.mT if rows <= columns else x.mT @ x
        factor = torch.baddbmm(gram, gram, gram, beta=b, alpha=c)
        x = torch.baddbmm(x, *((factor, x) if rows <= columns else (x, factor)), beta=a)
    if scale != 1:
        x.mul_(scale)
    for direction, found in zip(directions, x.view(len(directions), -1, rows * columns), strict=True):
        direction.copy_(found)

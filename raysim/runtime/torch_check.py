"""Hold a user's network to PyTorch before round 1.

Two clients take two steps of SGD with momentum and weight decay on real examples, one of them on a padded batch. They
do so in the form that will run, and with the user's own module, ``loss.backward()`` and ``torch.optim``. If a
parameter, a running statistic or the loss differs by more than rounding, clients train in a loop. If that differs too,
the network is refused.

Rounding is measured where it matters: in deep networks with batch normalisation it changes gradients by half.
"""

from __future__ import annotations

import functools
import warnings
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from raysim.core import streams
from raysim.core.interfaces import Dataset
from raysim.core.local import Local
from raysim.core.plugin import ConfigError
from raysim.engine.batches import Batches, Examples
from raysim.engine.forms import FORMS
from raysim.engine.local_training import LocalStep, LocalTraining
from raysim.engine.round_plan import Shards
from raysim.network.copying import copy_network
from raysim.network.errors import first_line
from raysim.network.function import DRAWN, NetworkFunction, trial_parameters
from raysim.network.own_loss import check_single_examples
from raysim.network.plain_steps import PlainSteps, Step
from raysim.network.tensors import as_tensor
from raysim.optimizers import SGD

STEPS, MOMENTUM = 2, 0.5
FEWEST, MOST = 4, 8
"""Examples in a batch."""
LARGE = 2_000_000
"""Parameters, frozen ones included, above which only the client with padding trains, on the fewest examples."""
MOVE, DECAY = 3e-3, 1e-4
"""Shares of the parameters' length by which the first gradient and the weight decay move them."""
SAME, SAME_IN_HALF = 5e-4, 5e-2
"""Relative difference between two updates of a parameter, or two losses, that is always rounding; in 16 bits."""
NUDGE = 1e-5
"""Relative change of the parameters, about a hundred times their rounding, whose effect counts as rounding too."""


def agreeing_forms(
    module: nn.Module, network: NetworkFunction, dataset: Dataset, local: Local, forms: Sequence[str]
) -> list[str]:
    """Return those of some forms that train a network as PyTorch does; ["loop"] with a warning if none does.

    The network's facts change if only a loop with torch's own layers agrees.

    Args:
        module: the user's network, as initialised; it is the same afterwards.
        network: raysim's copy of it, with its loss.
        dataset: the training set.
        local: local training, for the size of a batch.
        forms: the names of the forms.

    Raises:
        ConfigError: no form agrees; the message names the layer or parameter.
    """
    if any(t.device.type != "cpu" for t in (*module.parameters(), *module.buffers())):
        module = copy_network(module, share_frozen=True)
    trial = _Trial(PlainSteps(module, network), dataset, local)
    if network.loss.of_network and not network.loss.of_batch:
        check_single_examples(trial.plain, dataset, trial.examples.x[: trial.width])
    if trial.without_variance or trial.expected(0) is None:
        return list(forms)
    faults = {form: trial.fault(form) for form in forms}
    if agreeing := [form for form, fault in faults.items() if not fault]:
        return agreeing
    if "loop" in faults or trial.fault("loop"):
        network.set_facts(replace(network.facts, channels_last=False, replaced=False))
        if fault := trial.fault("loop"):
            layer = trial.plain.differing_layer(trial.start(0), trial.steps[-1][0])
            raise ConfigError(
                "raysim's copy of the model does not train as the model itself does in PyTorch: "
                f"{f'its layer {layer!r} has other outputs' if layer else fault}. Look for what reaches the network "
                "from outside its attributes (a global variable, a tensor that shares a parameter's memory), and for "
                "dropout whose result is not used."
            )
    if "loop" not in faults:
        warnings.warn(
            f"In the form {forms[0]!r} this network does not train as in PyTorch ({faults[forms[0]]}): clients train "
            "in a loop.",
            stacklevel=3,
        )
    return ["loop"]


class _Ends(NamedTuple):
    """Each client's mean loss, [C], and the change of its row, [C, P]."""

    loss_C: Tensor
    change_CP: Tensor


class _Trial:
    """A few clients, and where PyTorch takes them from several starting points."""

    def __init__(self, plain: PlainSteps, dataset: Dataset, local: Local) -> None:
        self.plain, self.network = plain, plain.network
        large = sum(p.numel() for p in plain.module.parameters()) > LARGE
        self.width = FEWEST if large else min(max(local.batch_size or MOST, FEWEST), MOST)
        start_N = np.cumsum([0, self.width - 1] if large else [0, self.width, self.width - 1])
        # One example from each of some equal parts of the data, which are stored client after client:
        number = int(start_N[-1])
        share_n = streams.uniform(streams.key(0, "torch check"), number).double().numpy()
        at = ((np.argsort(share_n) + share_n) / number * len(dataset.x_train)).astype(int).tolist()
        self.examples = Examples(
            as_tensor(dataset.x_train[at]), as_tensor(dataset.y_train[at]), Shards(start_N)
        )
        batches = [self._batches(True).at(k, keep=True) for k in range(STEPS)]
        self.steps = [
            [Step(b.x_CB[c, :size], b.y_CB[c, :size], b.key_C[c]) for b in batches if b.key_C is not None]
            for c, size in enumerate(np.diff(start_N))
        ]
        self.start = functools.cache(functools.partial(trial_parameters, self.network))
        self.expected = functools.cache(self._by_torch)
        self._rounding = functools.cache(self._measured_rounding)

    @property
    def without_variance(self) -> bool:
        """Whether batch normalisation would see copies of one example, and put out nothing but rounding."""
        return bool(self.network.statistics) and any(len(s[0].x_B.unique(dim=0)) == 1 for s in self.steps)

    def fault(self, form: str) -> str:
        """Return how a form differs from PyTorch; "" if it does not. Rounding would not differ at two points."""
        try:
            return self._fault(form, 0) and self._fault(form, 1)
        except ConfigError:
            raise
        except Exception as error:  # PyTorch trained the network, so the form is the cause
            return first_line(error)

    def _fault(self, form: str, point: int) -> str:
        expected = self.expected(point)
        if expected is None:
            return ""
        off_CL = self._distances(expected, self._by_form(form, point))
        size_CL = self._lengths(expected.loss_C, expected.change_CP)
        start_1L = self._lengths(torch.zeros(1), self.start(point)[None])
        # A parameter whose gradient is zero in theory has only the rounding of the others.
        share_L = torch.tensor([0, *self.network.sizes]).div(self.network.P).sqrt()
        same = SAME_IN_HALF if self.plain.in_half else SAME
        limit_CL = least_CL = (
            same * (size_CL + 0.1 * share_L * self._moved(expected)) + 1e-6 * start_1L + 1e-7
        )
        for nudge in (NUDGE, -NUDGE):  # a ReLU at its kink switches in one of two directions
            if not (off_CL <= limit_CL).all():
                limit_CL = torch.maximum(limit_CL, least_CL + 3 * self._rounding(point, nudge))
        wrong_L = ~(off_CL <= limit_CL).all(0)
        names = [name for name, wrong in zip(self.network.names, wrong_L[1:], strict=True) if wrong]
        if (
            names
        ):  # a wrong gradient spoils those of the layers before it, and after a step all others a little
            worst = names[
                int((off_CL / limit_CL).nan_to_num(torch.inf).amax(0)[wrong_L][-len(names) :].argmax())
            ]
            return f"'{worst}' has other values after {STEPS} steps"
        return "its loss differs" if wrong_L[0] else ""

    def _moved(self, ends: _Ends) -> Tensor:
        """The length of each client's update of the trained parameters, [C, 1]."""
        return ends.change_CP[:, : self.network.P - self.network.statistics].norm(dim=1, keepdim=True)

    def _lengths(self, loss_C: Tensor, rows_CP: Tensor) -> Tensor:
        """The size of the loss, then the length of each tensor of a row, [C, 1 + tensors]."""
        return torch.stack([loss_C.abs(), *(t.norm(dim=1) for t in rows_CP.split(self.network.sizes, 1))], 1)

    def _distances(self, one: _Ends, other: _Ends) -> Tensor:
        return self._lengths(one.loss_C - other.loss_C, one.change_CP - other.change_CP)

    def _measured_rounding(self, point: int, nudge: float) -> Tensor:
        """How far PyTorch's own results move with the start."""
        expected, nudged = self.expected(point), self._by_torch(point, nudge)
        return (
            torch.tensor(torch.inf)
            if expected is None or nudged is None
            else self._distances(expected, nudged)
        )

    @functools.cached_property
    def _sgd(self) -> dict[str, Any]:
        """Settings at which both the gradient and the decay stand out from rounding."""
        x_P = self.start(0)
        gradient = self.plain.gradient(x_P, self.steps[-1][0])
        lr = MOVE * float(x_P[: len(gradient)].norm()) / float(gradient.norm())
        return {"lr": lr, "momentum": MOMENTUM, "weight_decay": DECAY / lr}

    def _by_torch(self, point: int, nudge: float = 0.0) -> _Ends | None:
        """Train by PyTorch; None if it cannot, as with ``SyncBatchNorm`` on a CPU, or if the result is not finite."""
        x_P = self.start(point)
        if nudge:
            x_P = (1 + nudge * torch.arange(DRAWN).cos()).repeat(-(-len(x_P) // DRAWN))[: len(x_P)].mul_(x_P)
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")
                losses, rows = zip(
                    *(self.plain.train(x_P, steps, **self._sgd) for steps in self.steps), strict=True
                )
        except Exception:  # a user's network may raise anything
            return None
        end_CP = rows[0].unsqueeze(0) if len(rows) == 1 else torch.stack(rows)
        ends = _Ends(torch.tensor(losses), end_CP.sub_(x_P))
        return ends if all(bool(t.sum().isfinite()) for t in ends) else None

    def _by_form(self, form: str, point: int) -> _Ends:
        x_P, sgd = self.start(point), SGD(**self._sgd)
        x_CP, step = x_P.new_empty(len(self.steps), len(x_P)), LocalStep(sgd, self._sgd["lr"])
        training = LocalTraining(x_CP=x_CP, start=x_P, batches=self._batches(self.network.keyed), step=step)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            trained = FORMS[form](self.network).uncompiled().train(training)
        return _Ends(trained.reports["train_loss"], x_CP.sub_(x_P))

    def _batches(self, keys: bool) -> Batches:
        ids_C = np.arange(self.examples.shards.number)
        key_C = streams.key(0, "torch check", torch.from_numpy(ids_C))
        return Batches(Local(SGD(lr=1), steps=STEPS), self.examples, ids_C, key_C, self.width, keys)

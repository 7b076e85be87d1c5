"""Local training of a client in a round: optimiser, number of steps, and batches."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any, Literal

import numpy as np
from torch.optim import SGD

from raysim._core.common.auto_values import Auto, auto
from raysim._core.common.name_hints import with_argument_hints
from raysim._core.dpsgd_settings import DPSGD
from raysim._core.layer_settings import Layers, to_layer_settings
from raysim._core.optimizer_interface import Objective, Optimizer
from raysim._core.plugin import ConfigError, Count, CountOrZero, Plugin, Positive
from raysim._core.user_training_components import (
    NoOptimizer,
    OwnCode,
    OwnOptimizer,
    OwnScheduler,
    OwnTraining,
    callable_to_component,
    reject_unused_local_fields,
)


def cut_to_multiple(sizes_C: np.ndarray, multiple: int) -> np.ndarray:
    """Return the examples in an epoch of clients that drop a remainder, [C]; see ``Local.epoch_multiple``."""
    return sizes_C if multiple == 1 else np.where(sizes_C < multiple, sizes_C, sizes_C - sizes_C % multiple)


@with_argument_hints
@dataclass(frozen=True)
class Local(Plugin):
    """Local training: ``steps`` mini-batch steps, or ``epochs`` passes over the client's own data.

    An epoch visits every example once, in batches of ``batch_size`` (the last may be smaller) and in a new random
    order. Steps continue through such epochs. With ``batch_size=None`` every step uses all of the client's data, in
    stored order.

    The order "across rounds" does not depend on how the steps are divided into rounds. Each client has its own epochs,
    and keeps its place if it skips a round, is late or fails. Two models on a round's batches, as in ``Ditto``, see the
    same ones; further trainings, as in ``PerFedAvg``, have their own epochs. Steps that a rule leaves out are skipped.

    The arguments of ``train`` are matched by name, whatever their case and underscores. The model is ``model``,
    ``net``, ``network``, ``module`` or the first parameter that is left. The loader is ``loader``, ``dataloader``,
    ``dl``, ``batches``, ``data`` or the next one; these names after ``val_`` or ``test_`` get the further loaders.
    raysim never replaces a parameter that you set. Its own loaders yield pairs (x, y) on the model's device, and a
    regression target has the shape [outputs]. A returned list gives its mean, and an integer in a tuple the column
    ``train_examples``; only in Flower's (arrays, examples, metrics) is that the client's weight. Three
    or more floats become ``train_loss``, ``train_value_1`` and so on. Nested keys are joined, as in ``train_val_loss``.
    If returned arrays are differences or gradients rather than weights, the client sends the network that it trained.

    A function for ``optimizer`` whose first parameter is ``params`` receives the trainable parameters. An optimiser
    that needs a closure gets one. A scheduler is short if ``T_max``, ``total_steps``, ``total_iters`` or its milestones
    fit into a round; without these, if it reaches 0 or takes ``client``. In ``train``, a longer one follows the
    client's own rounds. Under a scheduler, ``clients.lr`` is the mean rate of the cohort's steps. Under
    ``keep_state``, a setting to which your function gives a new value, as by ``client.round``, takes that value. A
    parameter ``lr`` may also be one of raysim's schedules, which follow the server's rounds.

    raysim's own optimiser takes the steps of an unchanged ``SGD``, ``Adam``, ``AdamW`` or ``Adagrad`` of torch. Results
    are torch's within rounding, but dropout draws other masks. If an audit finds a difference, the run warns and
    restarts with torch. A scheduler that changes more than rates, as ``OneCycleLR`` does by default, stays with torch.

    Paper: none; the local loop of every method.

    Args:
        optimizer: the clients' optimiser. Its learning rate may be a schedule over rounds or steps. Also a class of
            ``torch.optim``, or a function that returns such an optimiser for a model. With ``train``, only such a
            one, for a function that has a parameter ``optimizer``; otherwise None.
        steps: steps per round; 0 returns the model unchanged, to measure overhead.
        epochs: passes over the client's data per round, instead of ``steps``.
        batch_size: examples per batch; None for all of the client's data.
        shuffle: True begins a new epoch in each round, in a new random order. With "across rounds" a client's
            ``steps`` go on where its last round stopped, so it sees all of its examples before it sees one again; an
            epoch's last batch is filled from the next epoch, and may then hold an example twice. False goes on
            likewise, but in stored order and without filling batches. By default it is "across rounds" for workers that
            last (see ``keep_state``) and for unsampled clients of a ``Corpus``, and otherwise True.
        keep_state: keep the optimiser's state, such as momentum, from round to round. By default, workers that last
            keep it: those of decentralised, elastic and DiLoCo rules, unsampled ones under ``Shared``, and a single
            client.
        head_steps: first steps of a round, which train only the layers in ``Simulation.keep``; the remaining steps
            train only the shared layers, as in FedRep. 0 trains all layers in every step.
        objective: function to minimise on each batch; None for the loss.
        work: "equal steps" for all clients, or "equal time": clients on faster devices take more steps (see
            ``Simulation.devices``), and ``steps`` is the mean. Once the cohort has taken ``steps`` times its size in
            total, each client finishes its current step.
        scheduler: for a torch optimiser, a class of ``torch.optim.lr_scheduler``, or a function that returns such a
            scheduler for an optimiser. It takes a step after each local step, or goes to the parameter ``scheduler``
            of ``train``.
        train: a function ``train(model, loader)`` or ``train(model, loader, client)`` that does all of the training, in
            place of an optimiser. It may return a loss, or a dictionary of numbers. ``steps`` or ``epochs`` then only
            declare how long it takes, where that must be known beforehand.
        clip_norm: largest norm of a client's gradient in a step, above 0, as ``clip_grad_norm_`` limits it: of all
            layers together, with the rule's term and before weight decay. None for no limit.
            Under ``SAM`` it limits the second gradient. Gradients on all of a client's data are not clipped.
            Under ``head_steps`` the norm includes the layers that do not move in the step.
        accumulate: batches per step, at least 1. They pass through the network one after the other, and the step uses
            the mean gradient over their examples. The last step of an epoch may have fewer.
        layers: other learning rates, weight decays or optimisers for some layers, as a list of ``Layers``.
        privacy: ``DPSGD`` protects each example: every step draws a new batch, of ``batch_size`` examples on
            average, clips the gradient of each, and adds noise. None for ordinary training.
        drop_last: leave out an epoch's last batch if it is short, as a ``DataLoader`` does. A client with fewer
            examples than one batch still trains on them, with a warning.
        restart_scheduler: when ``scheduler`` begins anew in each round: "if short", so that one that is longer than a
            round goes on, or "unless kept", by ``keep_state``. By default it is "if short", except where you set
            ``keep_state=True``.
    """

    optimizer: Optimizer = field(default_factory=NoOptimizer)
    steps: CountOrZero | None = None
    epochs: Count | None = None
    batch_size: Count | None = None
    shuffle: bool | Literal["across rounds"] = auto(True)
    keep_state: bool = auto(False)
    head_steps: CountOrZero = 0
    objective: Objective | None = None
    work: Literal["equal steps", "equal time"] = "equal steps"
    scheduler: OwnScheduler | None = None
    train: OwnTraining | None = None
    clip_norm: Positive | None = None
    accumulate: Count = 1
    layers: tuple[Layers, ...] = ()
    privacy: DPSGD | None = None
    drop_last: bool = False
    restart_scheduler: Literal["if short", "unless kept"] = auto("unless kept")

    def __post_init__(self) -> None:
        """Wrap PyTorch code as components."""
        optimizer = (
            NoOptimizer() if self.optimizer is None else callable_to_component(self.optimizer, OwnOptimizer)
        )
        object.__setattr__(self, "optimizer", optimizer)
        object.__setattr__(self, "scheduler", callable_to_component(self.scheduler, OwnScheduler))
        object.__setattr__(self, "train", callable_to_component(self.train, OwnTraining))
        object.__setattr__(self, "layers", to_layer_settings(self.layers))
        # What was chosen for the original may not fit a copy with other fields.
        if isinstance(self.shuffle, Auto) and not self.batches_can_span_rounds:
            object.__setattr__(self, "shuffle", Local.shuffle)
        if isinstance(self.keep_state, Auto) and not self.has_optimizer:
            object.__setattr__(self, "keep_state", Local.keep_state)
        super().__post_init__()

    def check(self) -> None:
        """Check that exactly one of steps and epochs is given, and that the other fields fit together."""
        reject_unused_local_fields(self)
        if (self.steps is None) == (self.epochs is None) and not self.undeclared:
            got = "neither" if self.steps is None else f"steps={self.steps} and epochs={self.epochs}"
            cure = (
                ""
                if self.steps is None
                else ": set the other to None, or on a command line add local.steps=null"
            )
            raise ConfigError(f"Local needs either steps or epochs, got {got}. Use one of them{cure}.")
        if self.head_steps and self.steps is not None and self.steps <= self.head_steps:
            raise ConfigError(
                f"Local.head_steps is {self.head_steps} and Local.steps is {self.steps}, so no steps are left for the "
                "shared layers. Use more steps, or fewer head_steps."
            )
        if self.accumulate > 1 and self.batch_size is None:
            raise ConfigError(
                f"Local.accumulate is {self.accumulate}, but without batch_size a step has a single batch of all of a "
                "client's examples. Set batch_size to as many as fit into memory."
            )
        if self.drop_last and (self.batch_size is None or self.privacy is not None):
            reason = (
                "Local.privacy draws batches of random size" if self.privacy else "there is no batch_size"
            )
            raise ConfigError(f"Local.drop_last is True, but {reason}. Leave drop_last out.")
        if self.clip_norm is not None and not self.optimizer.clippable:
            raise ConfigError(
                f"Local.clip_norm is {self.clip_norm}, but {type(self.optimizer).__name__} finds its step size from "
                "the loss and its true gradient. Leave clip_norm out, or use an optimiser such as SGD or Adam."
            )
        if self.privacy is not None:
            self._check_dpsgd_compatible()
        if self.shuffles_across_rounds:
            self._check_shuffle_across_rounds()

    def _check_shuffle_across_rounds(self) -> None:
        """Reject ``shuffle="across rounds"`` unless training takes fixed steps on batches that can span rounds."""
        if self.train is not None:
            reason = (
                "the function in Local.train gets a new loader in each round. Use Local.optimizer, or leave"
            )
        elif self.privacy is not None:
            reason = "the guarantee of Local.privacy needs batches that are drawn independently. Leave"
        elif self.steps is None:
            reason = "with Local.epochs every round has whole epochs already. Use steps, or leave"
        elif self.batch_size is None:
            reason = "without batch_size every step has all of a client's examples. Set batch_size, or leave"
        else:
            return
        raise ConfigError(f"Local.shuffle is 'across rounds', but {reason} shuffle out.")

    def _check_dpsgd_compatible(self) -> None:
        """Reject settings that would use the examples other than through DP-SGD's noisy gradients of random batches."""
        if self.is_own:
            code = "The function in Local.train" if self.train else "A torch optimiser"
            raise ConfigError(
                f"{code} computes its own gradients, which Local.privacy cannot protect. Use one of raysim's "
                "optimisers, such as rs.optimizers.SGD or Adam."
            )
        has_custom_step = type(self.optimizer).step is not Optimizer.step
        if has_custom_step and (self.optimizer.searches or self.optimizer.reads):
            raise ConfigError(
                f"{type(self.optimizer).__name__} uses the loss on a batch, which Local.privacy does not protect. Use "
                "an optimiser that only needs gradients, such as SGD or Adam."
            )
        if not self.shuffle:
            raise ConfigError(
                "Local.shuffle is False, but the guarantee of Local.privacy needs random batches. Leave shuffle out."
            )

    @property
    def examples_per_step(self) -> int | None:
        """Examples in all batches of a step; None if a step uses all of a client's examples."""
        return None if self.batch_size is None else self.batch_size * self.accumulate

    @property
    def is_own(self) -> bool:
        """True if PyTorch code of the user's trains the clients: a torch optimiser, or a function."""
        return self.train is not None or isinstance(self.optimizer, OwnOptimizer)

    @property
    def has_optimizer(self) -> bool:
        """False if only the function in ``train`` knows the optimiser."""
        return not isinstance(self.optimizer, NoOptimizer)

    @property
    def batches_can_span_rounds(self) -> bool:
        """True if a round is a number of steps on batches that raysim cuts from shuffled epochs."""
        return bool(self.steps and self.batch_size) and self.train is None and self.privacy is None

    @property
    def remembers(self) -> bool:
        """True if clients may keep optimiser state, a position in their data or ``client.state`` between rounds."""
        codes = (self.optimizer, self.scheduler, self.train)
        takes_client = any(isinstance(code, OwnCode) and code.takes_client for code in codes)
        return bool(self.keep_state) or self.keeps_place or self.keeps_scheduler or takes_client

    @property
    def may_continue_scheduler(self) -> bool:
        """True if the scheduler's length decides whether it goes on in the next round."""
        return self.scheduler is not None and self.restart_scheduler == "if short"

    @property
    def keeps_scheduler(self) -> bool:
        """True if clients may keep their scheduler, since only the function in ``train`` knows when it steps."""
        return self.may_continue_scheduler and self.train is not None

    @property
    def keeps_place(self) -> bool:
        """True if each client continues in its examples from the position at which its last round stopped."""
        goes_on = self.shuffles_across_rounds or not self.shuffle
        return bool(self.steps and self.batch_size) and goes_on and self.train is None

    @property
    def shuffles_across_rounds(self) -> bool:
        """True if a client's batches are cut from one endless series of shuffled epochs, so that none is short."""
        return self.shuffle == "across rounds"

    @property
    def epoch_multiple(self) -> int:
        """An epoch has a multiple of this many examples: the batch size if short batches are dropped, else 1."""
        return (self.batch_size or 1) if self.drop_last and not self.shuffles_across_rounds else 1

    def fills_batches(self, is_shared: bool) -> bool:
        """Return whether steps are cut from one endless series of epochs, so that no batch is short.

        Args:
            is_shared: whether clients share the training set, and so go on where their last round stopped.
        """
        return (is_shared and bool(self.steps and self.batch_size)) or self.shuffles_across_rounds

    @property
    def undeclared(self) -> bool:
        """True if ``train`` is given without ``steps`` or ``epochs``, so that steps are only known afterwards."""
        return self.train is not None and self.steps is None and self.epochs is None

    def steps_of(self, sizes_C: np.ndarray) -> np.ndarray:
        """Return the local steps of clients with these numbers of examples; one epoch if they are undeclared."""
        if self.steps is not None:
            return np.full(len(sizes_C), self.steps, np.int64)
        epochs, each = self.epochs or 1, self.examples_per_step
        if each is None:
            return np.full(sizes_C.shape, epochs, np.int64)
        return (epochs * -(-cut_to_multiple(sizes_C, self.epoch_multiple) // each)).astype(
            np.int64, copy=False
        )

    def work_of(self, sizes_C: np.ndarray, steps_C: np.ndarray | None = None) -> np.ndarray:
        """Return the examples that clients process in a round, plus one for the overhead of taking part.

        Args:
            sizes_C: examples of each client.
            steps_C: their local steps, if not ``steps_of(sizes_C)``.
        """
        batch_C = np.minimum(sizes_C, self.examples_per_step or sizes_C)
        return (self.steps_of(sizes_C) if steps_C is None else steps_C) * batch_C + 1


def fit_rule(rule: Any, clients: int, cohort: int, local: Local) -> None:
    """Call ``Rule.fit``. A function in ``Local.optimizer`` may return SGD, so it is judged once there is a network."""
    try:
        rule.fit(clients, cohort, local)
    except ConfigError:
        if local.train or not (isinstance(local.optimizer, OwnOptimizer) and local.optimizer.is_function):
            raise
        rule.fit(clients, cohort, replace(local, optimizer=SGD))

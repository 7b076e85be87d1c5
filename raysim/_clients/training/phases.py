"""Phases of local training: a rule chooses the layers that move, the length of the training, and its examples."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from numbers import Integral

import numpy as np
import torch
from torch import Tensor

from raysim._clients.batches import Batches, ShardedTrainingSet
from raysim._clients.client_blocks import PerClientOverrides, Shards
from raysim._clients.datasets.shared_partition_sampler import ExampleSequences
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.work_counts import ExtraWork
from raysim._clients.worker import ClientWorker
from raysim._core.local_training_settings import Local
from raysim._core.plugin import ConfigError

Given = tuple[Tensor, Tensor | None]
"""Inputs [N, ...] and targets [N, ...] that all clients train on; None if the rule's loss needs no targets."""


@dataclass(frozen=True)
class Phase:
    """A training call with its own length or examples, and so with other batches than the round's local steps.

    Args:
        local: local training, with the phase's steps or epochs.
        given: the examples of all clients; None for each client's own.
    """

    local: Local
    given: ShardedTrainingSet | None

    @classmethod
    def of(
        cls,
        worker: ClientWorker,
        tasks: PerClientOverrides,
        epochs: int | None,
        steps: int | range | None,
        on: Given | None,
    ) -> Phase | range | None:
        """Return the phase that these arguments of ``Cohort.train`` describe, or else their part of the round.

        Raises:
            ConfigError: they do not fit each other or the experiment.
        """
        if epochs is None and on is None and (steps is None or isinstance(steps, range)):
            return steps
        if isinstance(steps, range) or (epochs is not None and steps is not None):
            raise ConfigError(
                f"Cohort.train got steps={steps} together with {'on' if epochs is None else 'epochs'}. Give either a "
                "number of steps or of epochs; a range is for a part of the round's own steps."
            )
        local = worker.local
        _reject_fixed_length_settings(local, tasks)
        length = steps if epochs is None else epochs
        if length is not None:
            if not isinstance(length, Integral) or length < 1:
                raise ConfigError(f"Cohort.train needs 1 or more whole steps or epochs, got {length!r}.")
            shuffle = (
                bool(local.shuffle) if epochs else local.shuffle
            )  # whole epochs leave no position to resume from
            local = replace(local, shuffle=shuffle, steps=steps and int(steps), epochs=epochs and int(epochs))
        return cls(local, None if on is None else _wrap_given_examples(worker, on))

    def check_given_targets(self, worker: ClientWorker, has_loss: bool) -> None:
        """Raise ConfigError if the experiment's loss would get targets unlike the data's in shape or dtype."""
        if self.given is None or has_loss:
            return
        y_N = self.given.y
        usual_n = worker.examples.y
        if y_N.shape[1:] != usual_n.shape[1:] or y_N.dtype != usual_n.dtype:
            raise ConfigError(
                f"Cohort.train(on=...) needs targets like those of the data, {usual_n.dtype} "
                f"{[len(y_N), *usual_n.shape[1:]]}. For other targets, or none, give it loss=parts.loss(...) too."
            )

    def steps_of(self, worker: ClientWorker, ids_C: np.ndarray) -> np.ndarray:
        """Return the local steps of some clients, [C]."""
        examples, owner_C = self._examples_and_shard_ids(worker, ids_C)
        steps_C = self.local.steps_of(examples.shards.sizes_N[owner_C])
        if (np.diff(steps_C) > 0).any():  # ``Batches`` needs the clients with the most steps first
            raise ConfigError("This rule trains for a number of epochs. Use Local.epochs instead of steps.")
        return steps_C

    def batches(
        self,
        worker: ClientWorker,
        ids_C: np.ndarray,
        key_C: Tensor,
        place: tuple[np.ndarray, Tensor | None] | None = None,
        sequences: ExampleSequences | None = None,
    ) -> Batches:
        """Return the batches of some clients, drawn from their keys for this phase.

        Args:
            worker: their data.
            ids_C: the clients.
            key_C: their keys.
            place: where each client resumes under ``Local.keeps_place``; see ``Batches.from_batch``.
            sequences: what clients that share the training set read next.
        """
        local = self.local
        examples, owner_C = self._examples_and_shard_ids(worker, ids_C)
        draws = worker.network.draws or local.objective is not None
        keys = worker.network.needs_rng_keys or draws
        batches = Batches(local, examples, owner_C, key_C, None, keys, draws, sequences=sequences)
        if place is None or not local.keeps_place:
            return batches
        return batches.from_batch(local, examples.shards.start_N[owner_C], *place)

    def _examples_and_shard_ids(
        self, worker: ClientWorker, ids_C: np.ndarray
    ) -> tuple[ShardedTrainingSet, np.ndarray]:
        """Return the examples to train on, and the index of each client's shard in them, [C]."""
        if self.given is None:
            return worker.examples, ids_C
        return self.given, np.zeros_like(ids_C)

    def work(self, worker: ClientWorker, gradients: float) -> ExtraWork:
        """Return the phase's work for simulated time, if each step takes ``gradients`` gradients."""
        size = None if self.given is None else len(self.given.y)
        local = self.local
        filled = local.fills_batches(self.given is None and worker.examples.shards.is_shared)
        return ExtraWork(gradients, local.epochs or 0, local.steps or 0, size, filled, local.epoch_multiple)


def _reject_fixed_length_settings(local: Local, tasks: PerClientOverrides) -> None:
    """Raise ConfigError if the rule is asynchronous or a setting of ``Local`` fixes how long clients train."""
    require_synchronous_rule(tasks)
    for field, is_set, cure in (
        ("train", local.train, "Give Local an optimiser instead"),
        ("head_steps", local.head_steps, "Leave it out"),
        ("work", local.work != "equal steps", "Leave it out"),
    ):
        if is_set:
            raise ConfigError(
                f"This rule chooses the length or the examples of a training, which Local.{field} does not allow. "
                f"{cure}, or use another rule."
            )


def require_synchronous_rule(tasks: PerClientOverrides) -> None:
    """Raise ConfigError under an asynchronous rule, whose simulated clock can only time the usual local steps."""
    if tasks.version_C is not None:
        raise ConfigError(
            "The clients of an asynchronous rule take the steps of Local on their own examples. Use epochs=, a number "
            "of steps, on=, where= and Cohort.outputs in a rule that waits for its clients."
        )


def validate_rule_inputs(worker: ClientWorker, x_N: Tensor, what: str) -> Tensor:
    """Check that a rule's inputs have the shape of the data's, and return them on the worker's device."""
    worker.network.require_callable_network(what)
    few = worker.network.few
    assert few is not None
    if not isinstance(x_N, Tensor) or x_N.shape[1:] != few.shape[1:] or not x_N.numel():
        got = list(x_N.shape) if isinstance(x_N, Tensor) else type(x_N).__name__
        raise ConfigError(
            f"{what} needs a tensor of one or more inputs of shape {list(few.shape[1:])}, got {got}."
        )
    return x_N.detach().to(worker.device, few.dtype if x_N.is_floating_point() else x_N.dtype).contiguous()


def _wrap_given_examples(worker: ClientWorker, on: Given) -> ShardedTrainingSet:
    """Check the (inputs, targets) that a rule gave, and return them as a training set with a single shard."""
    if not isinstance(on, (tuple, list)) or len(on) != 2:
        raise ConfigError(f"Cohort.train needs on=(inputs, targets), got {type(on).__name__}.")
    x_N = validate_rule_inputs(worker, on[0], "Cohort.train(on=...)")
    y_N = x_N.new_empty(len(x_N), 0) if on[1] is None else torch.as_tensor(on[1])
    if y_N.shape[:1] != x_N.shape[:1]:
        raise ConfigError(
            f"Cohort.train(on=...) got {len(x_N)} inputs, but targets of shape {list(y_N.shape)}."
        )
    return ShardedTrainingSet(
        x_N, y_N.detach().to(worker.device).contiguous(), Shards(np.array([0, len(x_N)]))
    )


def frozen_columns(
    network: NetworkFunction, local: Local, only: str | Sequence[str] | None
) -> tuple[slice, ...] | None:
    """Return the columns of each trainable parameter that matches none of the patterns; None if there are none.

    Raises:
        ConfigError: a pattern matches nothing, or nothing would be trained.
    """
    if only is None:
        return None
    if local.head_steps:
        raise ConfigError("This rule chooses the layers that a training moves. Leave Local.head_steps out.")
    known = f"It has {', '.join(network.names[:12])}{' ...' if len(network.names) > 12 else ''}."
    moved: set[str] = set()
    for pattern in [only] if isinstance(only, str) else only:
        names = [name for name in network.names if fnmatchcase(name, pattern)]
        if not names:
            raise ConfigError(
                f"This rule trains only {pattern!r}, which matches no parameter of the network. {known}"
            )
        moved.update(names)
    if moved.isdisjoint(network.columns):
        raise ConfigError(
            f"This rule trains only {only!r}, which has no trainable parameter of the network. {known}"
        )
    return tuple(columns for name, columns in network.columns.items() if name not in moved) or None

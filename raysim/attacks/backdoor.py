"""A backdoor: Byzantine clients teach the model to give one class to every image with a trigger."""

from __future__ import annotations

import dataclasses
import itertools
from dataclasses import dataclass
from typing import Annotated, ClassVar

import numpy as np
import torch
from pydantic import BeforeValidator, Field
from torch import Tensor

from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.file_array import FileArray, LazyArray
from raysim._core import streams
from raysim._core.interfaces import Dataset, NamedSet
from raysim._core.plugin import ConfigError, Count, CountOrZero, Probability
from raysim._exchange.channel.sender_state import Hostile, Sender
from raysim._exchange.channel.transform_base_classes import Attack
from raysim._exchange.evaluation.class_names import is_single_label_dataset, resolve_class_indices
from raysim.attacks.poisoning import byzantine_example_indices, with_changed_rows
from raysim.attacks.trigger import build_trigger

COLUMN = "attack_success"
Row = Annotated[
    tuple[Probability, ...], BeforeValidator(lambda row: tuple(row) if isinstance(row, list) else row)
]


@dataclass(frozen=True)
class Backdoor(Attack):
    """Byzantine clients train on images with a trigger and the target's label, and send their honest updates.

    A share of each Byzantine client's training examples, drawn once, gets the trigger and the label. Augmentation comes
    afterwards. Held-out examples, test examples and the loaded arrays do not change. For model replacement, add
    ``Scale`` with the same ``hostile``.

    The column ``attack_success`` is the share of the test examples of other classes that the global model gives to
    the target once they have the trigger. With ``hostile=0`` no client attacks, and the column is the baseline. Further
    backdoors of an experiment have the columns ``attack_success_2`` and so on.

    The trigger is drawn with the darkest and the brightest value of each channel in 1,000 training examples, so it
    suits any normalisation.

    It needs images with class labels, in memory or on disk, and not clients that are read on demand. Early stopping or
    a sweep on ``attack_success`` needs a ``mode``.

    Paper: Gu, Dolan-Gavitt, Garg, BadNets: Identifying Vulnerabilities in the Machine Learning Model Supply Chain,
    2017, https://arxiv.org/abs/1708.06733; Bagdasaryan, Veit, Hua, Estrin, Shmatikov, How To Backdoor Federated
    Learning, 2020, https://arxiv.org/abs/1807.00459.

    Args:
        hostile: the attackers: a fraction of all clients, drawn once, or a list of client numbers or names.
        target: the class that the trigger leads to, by number or name.
        share: of each Byzantine client's training examples that get the trigger, rounded, but at least one.
        trigger: the side in pixels of a chequered square of 3 x 3 fields, or rows of levels from 0 (darkest) to 1
            (brightest). None is a square of a tenth of the image's side, and at least 3.
        at: row and column of the trigger's upper left pixel. None is the lower right corner, a sixteenth of the side
            away from the edges; with augmentation, an eighth.
        shape: of an example as an image: [height, width], with channels before or after them. None takes the inputs'
            own shape, and flat rows for grey squares if their length allows it.
    """

    on_data: ClassVar[bool] = True
    example_fields = ({"hostile": 0.3},)

    hostile: Hostile
    target: CountOrZero | str = 0
    share: Annotated[float, Field(gt=0, le=1)] = 0.5
    trigger: Count | tuple[Row, ...] | None = None
    at: tuple[CountOrZero, CountOrZero] | None = None
    shape: tuple[Count, ...] | None = None

    def check(self) -> None:
        """Require a rectangular trigger, and the shape of an image."""
        rows = self.trigger
        if isinstance(rows, tuple) and (len(set(map(len, rows))) != 1 or not rows[0]):
            raise ConfigError(
                f"Backdoor.trigger needs rows of one length, such as [[1, 0], [0, 1]], got {[*map(list, rows)]}."
            )
        if self.shape is not None and len(self.shape) not in (2, 3):
            raise ConfigError(
                f"Backdoor.shape must be [height, width], with or without channels, got {list(self.shape)}."
            )

    def poison(self, dataset: Dataset, shards: Shards, seed: int) -> Dataset:
        """Return the data with some training examples changed, and with the test set of the attack's success."""
        _require_labelled_images(dataset)
        [target] = resolve_class_indices("Backdoor.target", [self.target], dataset)
        trigger = build_trigger(dataset, int(shards.start_N[-1]), self.trigger, self.at, self.shape)
        other_m = np.flatnonzero(dataset.y_test != target)
        if not len(other_m):
            raise ConfigError(
                f"All test examples have the class Backdoor.target={self.target!r}, so no attack can be measured. "
                "Choose another target."
            )
        x = dataset.x_test
        x = x.reordered(other_m).changed(trigger) if isinstance(x, FileArray) else trigger(x[other_m])
        names = itertools.chain([COLUMN], (f"{COLUMN}_{i}" for i in itertools.count(2)))
        name = next(name for name in names if name not in dataset.test_sets)
        tests = {**dataset.test_sets, name: NamedSet(x, np.full(len(x), target), accuracy_as=name)}

        at_m, y = self._draw_poisoned_examples(shards, seed, name), dataset.y_train.copy()
        y[at_m] = target
        x_train = with_changed_rows(dataset.x_train, at_m, trigger)
        return dataclasses.replace(dataset, x_train=x_train, y_train=y, test_sets=tests)

    def _draw_poisoned_examples(self, shards: Shards, seed: int, name: str) -> np.ndarray:
        """Return the positions of the training examples that get the trigger."""
        at_m = byzantine_example_indices(self.hostile, shards, seed)
        client_m = shards.start_N.searchsorted(at_m, side="right") - 1
        nth_m = at_m - shards.start_N[client_m]
        draw_m = streams.key(seed, name, torch.from_numpy(client_m), torch.from_numpy(nth_m)).numpy()
        wanted_m = np.maximum(1, np.rint(self.share * shards.sizes_N[client_m]))
        return at_m[np.lexsort((draw_m, client_m))][nth_m < wanted_m]

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Return the rows unchanged."""
        return rows_CP, None


def _require_labelled_images(dataset: Dataset) -> None:
    x, y = dataset.x_train, dataset.y_train
    if dataset.loss.of_network:
        reason = "with ModelLoss the labels are among the network's inputs, and there is no accuracy"
    elif not is_single_label_dataset(dataset):
        reason = f"these targets are {y.dtype} of the shape {list(y.shape)}"
    elif dataset.inputs:
        reason = f"these data have several inputs, {', '.join(given.name for given in dataset.inputs)}"
    elif x.dtype.kind != "f" and x.ndim < (3 if x.dtype == np.uint8 else 4):
        reason = f"these inputs are tokens ({x.dtype})"
    elif isinstance(x, LazyArray) or isinstance(y, LazyArray):
        reason = "a function gives each client's examples only when they are needed; a list of their data sets works"
    elif x.shape[1:] != dataset.x_test.shape[1:]:
        reason = f"the training images are {list(x.shape[1:])}, and the test images {list(dataset.x_test.shape[1:])}"
    else:
        return
    raise ConfigError(
        f"Backdoor needs images of one shape with one class each, but {reason}. Use other data, or another attack."
    )

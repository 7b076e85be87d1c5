"""Components of every type that docs/parts.md leaves out. Their docstrings end with the lines for an experiment's YAML.

    raysim run examples/quickstart.yaml probes=more_parts:Confidence --code examples/custom_rules

Shapes: C clients, H Byzantine clients, B examples, P parameters. Simulated times are in nanoseconds.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from scipy.sparse import csr_array
from torch import Tensor

from raysim import parts
from raysim.parts import Coefficient, Rows

# ---- local training --------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Orthogonal(parts.Optimizer):
    """A layer-wise optimiser: matrices step along their exactly orthogonalised momentum, which Muon approximates.

    Under ``local.layers`` its tensors hold only the layers that it trains. Here AdamW trains the others.

        local:
          optimizer: {name: AdamW, lr: 0.003}
          layers: [{min_axes: 2, optimizer: {name: more_parts:Orthogonal, lr: 0.02}}]
    """

    lr: parts.Rate
    layerwise = True  # no layer's step depends on another, so large ones need not be copied into one row

    def init(self, x_CP: Tensor) -> Rows:
        """Return the momentum."""
        return {"mean": torch.zeros_like(x_CP)}

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Coefficient) -> None:
        """``layers_of`` cuts parameters, gradients or state into views [C, *shape], by name."""
        means = self.layers_of(state["mean"].lerp_(grad_CP, 0.05))
        for name, direction in self.layers_of(grad_CP).items():
            u, _, vh = torch.linalg.svd(means[name].flatten(2), full_matrices=False)
            direction.copy_((u @ vh).view_as(direction))
        x_CP.sub_(lr * grad_CP)


@dataclass(frozen=True)
class Sharp(parts.Optimizer):
    """SAM, which steps along the gradient at slightly perturbed weights.

    An optimiser that needs the loss or several gradients overrides ``step``, and works on clients only.

        local: {optimizer: {name: more_parts:Sharp, lr: 0.1}}
    """

    lr: parts.Rate
    rho: float = 0.05
    gradients = 2  # in a step, for simulated time

    def step(self, objective: parts.StepLoss, x_CP: Tensor, state: Rows, lr: Coefficient) -> Tensor:
        """Return the loss before the step."""
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        uphill_CP = x_CP + self.rho * parts.directions(grad_CP)
        _, grad_CP = objective.value_and_grad(uphill_CP)  # on the same batch
        x_CP.sub_(lr * grad_CP)
        return loss_C


@dataclass(frozen=True)
class Noisy(parts.Optimizer):
    """SGD with noise.

    ``objective.key`` gives a new random key for each client and step.

        local: {optimizer: {name: more_parts:Noisy, lr: 0.1}}
    """

    lr: parts.Rate

    def step(self, objective: parts.StepLoss, x_CP: Tensor, state: Rows, lr: Coefficient) -> Tensor:
        """Return the loss before the step."""
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        noise_CP = parts.streams.normal(objective.key("noise"), x_CP.shape[1])
        x_CP.sub_(lr * (grad_CP + 0.01 * noise_CP))
        return loss_C


@dataclass(frozen=True)
class Halving(parts.Schedule):
    """A schedule gives the learning rate of each round.

    With ``by_step = True`` in its class, ``value`` receives the local step instead of the round.

        local: {optimizer: {lr: {name: more_parts:Halving, first: 0.1}}}
    """

    first: float

    def value(self, round: int) -> float:
        """Halve the rate every ten rounds."""
        return self.first * 0.5 ** (round // 10)


class Worse(parts.Objective):
    """Adversarial training.

    An objective changes the inputs of each batch before clients train on it.

        local: {objective: more_parts:Worse}
    """

    @property
    def gradients(self) -> int:
        """How many it computes for a batch."""
        return 1

    def inputs(self, gradient: Callable[[Tensor], Tensor], x_CB: Tensor, key_C: Tensor) -> Tensor:
        """Move every input towards a higher loss."""
        return x_CB + 0.05 * gradient(x_CB).sign()


# ---- communication ---------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Outlier(parts.Attack):
    """An attack that watches the honest clients.

    What a component names in ``watches`` costs no bits.

        uplink: [{name: more_parts:Outlier, hostile: 0.2}]
    """

    hostile: parts.Hostile
    watches = ("rows",)

    def lie(self, rows_HP: Tensor, key_H: Tensor, known: Mapping[str, Tensor]) -> Tensor:
        """Repeat the honest update that is farthest from the others."""
        honest = known["rows"]  # [honest clients, P]
        return honest[torch.cdist(honest, honest).sum(1).argmax()].expand_as(rows_HP)


class OnLargeWeights(parts.Compressor):
    """A compressor that watches the global model, as the clients received it.

    This needs a rule that sends ``server.x_P`` to all clients. Others, such as the asynchronous ones, refuse it.

        uplink: [more_parts:OnLargeWeights]
    """

    watches = ("model",)

    def encode(self, rows_CP: Tensor, sender: parts.Sender) -> parts.Code:
        """Send the updates of the ten largest weights."""
        return {"values": parts.Field(rows_CP[:, sender.x_P.abs().topk(10).indices])}

    def decode(self, code: parts.Code, sender: parts.Sender) -> Tensor:
        """The server knows the positions too."""
        rows_CP = sender.x_P.new_zeros(len(sender), len(sender.x_P))
        return rows_CP.index_copy_(1, sender.x_P.abs().topk(10).indices, code["values"].values)


class Next(parts.Topology):
    """A topology says which clients average with each other.

    The rows and columns of its mixing matrix sum to 1.

        rule: {name: Gossip, topology: more_parts:Next}
        cohort: null
    """

    def mixing(self, clients: int, round: int) -> csr_array:
        """Each client averages with one neighbour on a ring."""
        own = np.eye(clients)
        return csr_array((own + np.roll(own, 1, axis=0)) / 2)


class WithoutExtremes(parts.Aggregator):
    """An aggregator combines the clients' updates into one.

    Some of them may be Byzantine.

        rule: {name: Robust, aggregator: more_parts:WithoutExtremes}
    """

    def combine(self, rows_CP: Tensor, key: Tensor, before_P: Tensor) -> Tensor:
        """Leave out the smallest and the largest value of each parameter."""
        return rows_CP.sort(0).values[1:-1].mean(0)


# ---- measuring -------------------------------------------------------------------------------------------------------


class Confidence(parts.Probe):
    """A diagnostic that reads the clients' data: the model's confidence on their examples.

    ``cohort.module`` returns a copy of your network, to which you may add hooks.

        probes: [more_parts:Confidence]
    """

    after = True  # otherwise it sees the model that the round starts from

    def measure(self, clients: parts.Clients, rule: parts.Rule, server: parts.Server) -> dict[str, float]:
        """Return a new column of the metrics, in evaluated rounds."""
        return {"confidence": float(clients.mean(_confidence, server.x_P, measure=True))}


@torch.no_grad()
def _confidence(cohort: parts.Cohort, x_P: Tensor) -> Tensor:
    net, batch = cohort.module(x_P), cohort.data()
    top_CB = torch.stack([net(x_B).softmax(1).amax(1) for x_B in batch.x_CB])
    weight_CB = 1 / top_CB.shape[1] if batch.weight_CB is None else batch.weight_CB  # 0 for padding
    return (weight_CB * top_CB).sum(1, keepdim=True)  # [C, 1]


class LossFile(parts.Logger):
    """A logger writes metrics elsewhere, here to a text file.

    It runs in its own thread, and cannot delay the run.

        loggers: more_parts:LossFile
    """

    def open(self, run: parts.RunInfo) -> parts.LoggerRun:
        """Begin or resume a run."""
        return _LossLines(run.name)


class _LossLines(parts.LoggerRun):
    def __init__(self, name: str) -> None:
        self.id = name

    def log(self, rows: Sequence[Mapping[str, Any]]) -> None:
        with open("losses.txt", "a") as file:
            file.writelines(f"{self.id} {row['round']} {row['loss']}\n" for row in rows)

    def close(self, status: str, round: int, figures: Mapping[str, bytes]) -> None:
        pass


# ---- devices and time ------------------------------------------------------------------------------------------------


class SomeSlow(parts.Distribution):
    """Every fifth device is slow.

    A distribution gives each device a number, such as its speed.

        devices: {step_seconds: 0.1, speed: more_parts:SomeSlow}
    """

    def draw(self, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """Return the number of each."""
        return np.where(ids_C % 5 == 0, 0.1, 1.0)


class OfficeHours(parts.Availability):
    """Devices are online for eight hours a day.

    An availability says when devices can be reached.

        devices: {step_seconds: 0.1, availability: more_parts:OfficeHours}
    """

    day, work = 24 * 3600 * parts.SECOND, 8 * 3600 * parts.SECOND

    def next(self, at_C: np.ndarray, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """Return the first time from ``at_C`` on at which each can be reached."""
        since_C = at_C % self.day
        return np.where(since_C < self.work, at_C, at_C - since_C + self.day)

    def until(self, at_C: np.ndarray, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """Return when each leaves again."""
        return at_C - at_C % self.day + self.work


class FasterHalf(parts.Waiting):
    """The server waits for half of the cohort.

    A waiting policy says which clients count and when the round ends.

        devices: {step_seconds: 0.1, speed: more_parts:SomeSlow, availability: more_parts:OfficeHours}
        waiting: more_parts:FasterHalf
    """

    def counted(
        self, end_C: np.ndarray, lost_C: np.ndarray, ids_C: np.ndarray, begin: int
    ) -> tuple[np.ndarray, int]:
        """Return the clients that count, and the round's end."""
        end = int(np.median(end_C))
        return (end_C <= end) & ~lost_C, end


# ---- data ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Striped(parts.Partition):
    """Deals the examples out in turn.

    A partition says which training examples each client has.

        partition: {name: more_parts:Striped, clients: 200}
    """

    clients: parts.Count

    def split(self, data: parts.Dataset, seed: int) -> list[np.ndarray]:
        """Return the positions of each client's examples."""
        return [np.arange(first, len(data.y_train), self.clients) for first in range(self.clients)]


class Letters(parts.Tokenizer):
    """A tokenizer turns texts into tokens.

    Text data sets take one: ``{name: HuggingFace, folder: reviews, x: text, y: label, tokenizer: more_parts:Letters}``.
    """

    def fit(self, texts: Sequence[str]) -> parts.Vocabulary:
        """Return a vocabulary with a token for each letter."""
        encode = lambda text: np.array([ord(letter) % 32 for letter in text], np.int64)
        return parts.plain(size=32, padding=0, mask=False, end=0, encode=encode)


class Brighter(parts.Augmentation):
    """An augmentation changes images at random during training.

    Image data sets take ``augment: [more_parts:Brighter]``.
    """

    def changed(self, x: Tensor, key_C: Tensor, levels: parts.Levels) -> Tensor:
        """``levels`` converts between normalised images and brightness from 0 to 1."""
        factor = 1 + 0.2 * parts.streams.uniform(key_C, x.shape[1], 1, 1, 1)  # one for each image
        return levels.done(factor * levels.undone(x))

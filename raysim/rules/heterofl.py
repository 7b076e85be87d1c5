"""HeteroFL: clients train narrow parts of one network."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, ClassVar

import torch
from torch import Tensor

from raysim.parts import (
    Clients,
    Cohort,
    ConfigError,
    Each,
    Kind,
    ModelWithKinds,
    Net,
    RuleLoss,
    Scores,
    Server,
    Width,
    loss,
)
from raysim.rules.averaging import Weighted, Weighting
from raysim.rules.engine_internals import trained_state_tensors
from raysim.rules.kind_widths import client_kind_widths


@dataclass(frozen=True)
class HeteroFL(Weighted):
    """HeteroFL: under the model ``Widths``, each weight becomes the mean over the clients who hold it.

    In training, a client at rate r divides the outputs of its narrow layers by r, so that they suit the whole network.
    It is measured and returned as it trains: with the weights and biases of these layers divided by r.
    Batch normalisation is static, as in the paper: each width is measured with the statistics of all training examples.
    With one width and without ``by_label``, this is ``Averaging``.

    Three things differ from the authors' code. Their group normalisation has four groups at every width; here groups
    keep their size where they can, so a narrow layer has fewer. Their mask of absent labels is in the network, so it
    serves clients' tests too; here it is ``by_label``, off by default and for training alone. And they clip each
    step's gradient to the norm 1; for that, set ``Local.clip_norm`` to 1.

    Paper: Diao, Ding, Tarokh, HeteroFL: Computation and Communication Efficient Federated Learning for Heterogeneous
    Clients, 2021, https://arxiv.org/abs/2010.01264

    Args:
        scaler: divide by r.
        by_label: a client trains with logits of zero for the labels that it lacks, and each row of the head is averaged
            over the holders of its label. With G widths and K labels, clients send G (K + 1) more numbers.
        weighting: weights of the clients: "uniform" as in the paper, or by their "examples".
    """

    kept_rows: ClassVar[int] = 0

    scaler: bool = True
    by_label: bool = False
    weighting: Weighting = "uniform"

    def conflicts_in(self, experiment: Any) -> Iterator[str]:
        """Refuse noise on the numbers of holders, by which the server divides."""
        if self.by_label and any(transform.covers for transform in experiment.uplink):
            yield "HeteroFL.by_label tells the server each client's labels, which is not private. Leave it out."

    def unused_fields(self, experiment: Any) -> Iterator[tuple[str, str]]:
        """Yield ``scaler`` if all clients have one network."""
        if not isinstance(experiment.model, ModelWithKinds):
            yield "scaler", "it needs the model Widths"

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive their part of x and send its update."""
        if not self.by_label:
            return server.at(server.x_P + self.cohort_mean(clients, self.narrow_update, server.x_P))
        delta_P, holders, share_G = self.cohort_mean(clients, self.update_by_label, server.x_P)
        share_GK = holders.view(len(share_G), -1)
        holds_GP = delta_P.new_zeros(len(share_G), len(delta_P))
        for holds_P, width in zip(holds_GP, client_kind_widths(clients.kinds) or [None], strict=True):
            holds_P[slice(None) if width is None else width.columns_K] = 1
        for name in clients.columns.keys() & clients.head_names:
            holds_GKD = holds_GP[:, clients.columns[name]].unflatten(1, (share_GK.shape[1], -1))
            all_KD = (holds_GKD * share_G[:, None, None]).sum(0)
            labelled_KD = (holds_GKD * share_GK[:, :, None]).sum(0)
            delta_P[clients.columns[name]] *= torch.where(labelled_KD > 0, all_KD / labelled_KD, 0).flatten()
        return server.at(server.x_P + delta_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' trained models."""
        return cohort.train(server.x_P, loss=self._loss(cohort))

    def weight_factors(self, kind: Kind) -> Tensor | None:
        """1 / r for the weights and biases of the narrow layers, and 1 for all else."""
        if not self.scaler or not isinstance(kind, Width) or kind.rate == 1:
            return None
        parts = [
            torch.full((t.numel(),), 1 / kind.rate if _is_narrow(name, kind) else 1.0)
            for name, t in trained_state_tensors(kind.module).items()
        ]
        return torch.cat(parts)

    def narrow_update(self, cohort: Cohort, x_P: Tensor) -> Tensor:
        """Return each client's update, [C, P]."""
        return cohort.update(x_P, loss=self._loss(cohort))

    def update_by_label(self, cohort: Cohort, x_P: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """Return the updates [C, P], marks of each client's labels under its kind [C, G K], and of its kind [C, G]."""
        delta_CP = self.narrow_update(cohort, x_P)
        has_CK = cohort.label_counts() > 0
        for name, layer in cohort.split(delta_CP).items():
            if name in cohort.head_names:
                layer[~has_CK] = 0  # weight decay has moved them
        kind_CG = x_P.new_zeros(len(cohort), len(client_kind_widths(cohort.kinds)) or 1)
        kind_CG[:, cohort.kind] = 1
        return delta_CP, (kind_CG[:, :, None] * has_CK[:, None]).flatten(1), kind_CG

    def _loss(self, cohort: Cohort) -> RuleLoss | None:
        widths = client_kind_widths(cohort.kinds)
        width = widths[cohort.kind] if widths and self.scaler and widths[cohort.kind].rate < 1 else None
        if not self.by_label:
            return loss(functools.partial(scaled_loss, []), width, None, per_example=True) if width else None
        lacks_CK = cohort.label_counts() == 0
        if cohort.classes < 2:
            raise ConfigError("HeteroFL.by_label needs a row of the head for each class. Leave it out.")
        return loss(
            functools.partial(scaled_loss, cohort.head_names), width, Each(lacks_CK), per_example=True
        )


def scaled_loss(
    head: list[str], net: Net, x_B: Tensor, y_B: Tensor, width: Width | None, lacks_K: Tensor | None
) -> Tensor:
    """Return each example's loss, [B]. Dividing or masking a layer's weight and bias does the same to its outputs."""
    parameters = net.parameters
    if width is not None:
        net = net.with_parameters({n: p / width.rate for n, p in parameters.items() if _is_narrow(n, width)})
    if lacks_K is None:
        return net.loss(net(x_B), y_B)
    if net.scores is Scores.LOGITS:
        return net.loss(net(x_B).masked_fill(lacks_K, 0), y_B)
    masked = {name: (parameters[name].movedim(0, -1) * ~lacks_K).movedim(-1, 0) for name in head}
    return net.loss(net.with_parameters(masked)(x_B), y_B)


def _is_narrow(parameter: str, width: Width) -> bool:
    return parameter.rpartition(".")[0] in width.hidden

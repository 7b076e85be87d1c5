"""What the releases up to format 5 got wrong in rules combined with certain losses, networks or evaluations."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import torch

from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._clients.neural_network.features_and_head import Net, find_head
from raysim._clients.neural_network.logits_detection import Scores
from raysim._core import streams
from raysim._core.common.ownership import is_built_in
from raysim._core.traits import get_component_trait
from raysim.rules import (
    CFL,
    IFCA,
    MOON,
    AgnosticFL,
    FedDF,
    FedGen,
    FedLC,
    FedProto,
    FedRoD,
    FjORD,
    HeteroFL,
    QFedAvg,
)
from raysim.rules.label_shifts import is_label_smoothing_loss
from raysim.selection import PowerOfChoice

if TYPE_CHECKING:
    from raysim._coordinator.prepare import PreparedExperiment

_EXAMPLES = 8  # enough for dropout to show


def format_5_rule_bugs(prepared: PreparedExperiment) -> Iterator[str]:
    """Yield a clause for each fault that a run had, or may have had in its user's code."""
    rule = prepared.simulation.rule
    name = type(rule).__name__
    if _may_read_reestimated_stats(prepared):
        yield "training went on with the running statistics that an evaluation had estimated"
    if any(get_component_trait(rule, "weight_factors")(kind) is not None for kind in prepared.kinds or ()):
        yield "narrow clients were measured without the scaler that they trained with"
    if isinstance(rule, CFL) and rule.eps1 is None:
        yield "CFL tested the cosines of single rounds, and so split true groups"
    if isinstance(rule, (MOON, FedProto)) and _has_dropout_on_features(prepared):
        yield f"{name} compared features after dropout"
    if _has_outputs_mistaken_for_logits(prepared):
        yield f"{name} took the network's probabilities, or their logarithms, for logits"
    if _has_logit_adjustment(prepared) and _has_label_smoothing(prepared):
        yield f"label smoothing under {name} raised the scores of labels that a client lacks or rarely has"


def _may_read_reestimated_stats(prepared: PreparedExperiment) -> bool:
    simulation = prepared.simulation
    if simulation.evaluation.statistics != "reestimated" or not prepared.statistics:
        return False
    rule = simulation.rule
    parts = rule, simulation.selection
    is_users = any(not is_built_in(type(part)) for part in parts)
    reads = any(isinstance(part, (MOON, FedDF, AgnosticFL, QFedAvg, IFCA, PowerOfChoice)) for part in parts)
    return is_users or reads or rule.personal or rule.own_models


def _has_logit_adjustment(prepared: PreparedExperiment) -> bool:
    rule = prepared.simulation.rule
    return (isinstance(rule, FedLC) and rule.tau > 0) or (isinstance(rule, FedRoD) and rule.gamma > 0)


def _has_outputs_mistaken_for_logits(prepared: PreparedExperiment) -> bool:
    rule = prepared.simulation.rule
    if (
        _has_logit_adjustment(prepared)
        or isinstance(rule, FedProto)
        or (isinstance(rule, HeteroFL) and rule.by_label)
    ):
        return find_head(prepared.network).scores is not Scores.LOGITS
    if isinstance(rule, (FedDF, FedGen)) or (isinstance(rule, FjORD) and rule.distil):
        return find_head(prepared.network).scores in (Scores.PROBABILITIES, Scores.SIGMOIDS)
    return False


def _network_at_initial_weights(prepared: PreparedExperiment) -> Net:
    network = prepared.network
    return Net(
        network,
        network.unflatten_parameters(network.initial()),
        find_head(network),
        streams.key("corrections"),
    )


@torch.no_grad()
def _has_dropout_on_features(prepared: PreparedExperiment) -> bool:
    if not prepared.network.draws:
        return False
    x_B = as_tensor(prepared.setup.dataset.x_train[:_EXAMPLES])
    dropped, undropped = (
        _network_at_initial_weights(prepared),
        _network_at_initial_weights(prepared),
    )  # they draw the same numbers
    prepared.network.train(True)
    return not torch.equal(
        dropped.features(x_B.clone()), undropped.features(x_B.clone(), before_dropout=True)
    )


def _has_label_smoothing(prepared: PreparedExperiment) -> bool:
    data = prepared.setup.dataset
    net = _network_at_initial_weights(prepared)
    like_B = torch.zeros(1, data.outputs)
    loss_of = lambda logit_BK, y_B: net.loss(net.scores.outputs(logit_BK, like_B), y_B)
    return is_label_smoothing_loss(loss_of, as_tensor(data.y_train[:1]), max(data.outputs, 2), "This rule")

"""The stages in which the backend ``fused`` computes a network, for the losses that it has and for all others."""

from __future__ import annotations

import numpy as np
from torch import nn

from raysim._clients.neural_network.features_and_head import find_head
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.loss_of_probabilities import loss_of_logits
from raysim._clients.neural_network.tracing.layer_descriptions import (
    Concatenation,
    Convolution,
    Dropout,
    Graph,
    LinearStage,
    Node,
    Softmax,
)
from raysim._clients.neural_network.tracing.trace_forward import NoStages, trace_stage_graph
from raysim._core.losses import CrossEntropy, SquaredError


def has_kernel_loss(network: NetworkFunction) -> bool:
    """Return whether the compiled loops compute the experiment's loss too."""
    return type(loss_of_logits(network.loss)) in (CrossEntropy, SquaredError)


def network_stage_graph(network: NetworkFunction, training: bool = True) -> Graph:
    """Return the stages in which this backend trains a network, or computes it outside training.

    Raises:
        NoStages: it cannot; the message names the layer.
    """
    if network.loss.of_network:
        raise NoStages("the network computes its own loss")
    graph = trace_stage_graph(network, training)
    if loss_of_logits(network.loss) is network.loss or not has_kernel_loss(network):
        return graph
    *before, last = graph.nodes
    if not isinstance(last.stage, Softmax):
        raise NoStages("the network returns probabilities that do not come from a last softmax")
    return Graph([*before, Node(Softmax(log=True), last.inputs)], graph.constants)


def unsupported_reason(network: NetworkFunction) -> str:
    """Return the reason why this backend cannot train a network, for a message; "" if it can."""
    try:
        network_stage_graph(network)
    except NoStages as error:
        return str(error)
    return ""


def eval_mode_stages(network: NetworkFunction) -> Graph | None:
    """Return the stages for losses and gradients on all data; None if they would need keys, or if there are none."""
    try:
        graph = network_stage_graph(network, training=False)
    except NoStages:
        return None
    return None if any(isinstance(stage, Dropout) for stage in graph.stages) else graph


def with_features(graph: Graph, network: NetworkFunction, outputs: int, before_dropout: bool) -> Graph:
    """Return stages whose result is a network's outputs, followed by the features of ``Net.features_and_outputs``.

    Raises:
        NoStages: the features are not the result of a stage.
    """
    name = find_head(network).name
    columns = network.columns.get(f"{name}.weight".lstrip("."))
    if name is None or columns is None or type(network.module.get_submodule(name)) is not nn.Linear:
        raise NoStages("the head is not a plain linear layer that trains")
    heads = (n for n in graph.nodes if isinstance(n.stage, LinearStage) and n.stage.weight == columns.start)
    head, (result,) = next(heads, (None, (0,)))
    if not isinstance(head, LinearStage):
        raise NoStages("the head does not take one vector for each example")
    while before_dropout and result and isinstance(graph.nodes[result - 1].stage, Dropout):
        (result,) = graph.nodes[result - 1].inputs
    if before_dropout and _follows_dropout(graph, result):
        raise NoStages("further layers come between a dropout and the head")
    size = outputs + head.inputs
    both = Node(Concatenation(np.arange(size), size), (len(graph.nodes), result))
    return Graph([*graph.nodes, both], graph.constants)


def _follows_dropout(graph: Graph, result: int) -> bool:
    """Return whether a result depends on a dropout after the last linear layer or convolution."""
    dropped = [False]
    for stage, inputs in graph.nodes[:result]:
        passes = not isinstance(stage, (LinearStage, Convolution)) and any(dropped[k] for k in inputs)
        dropped.append(passes or isinstance(stage, Dropout))
    return dropped[result]

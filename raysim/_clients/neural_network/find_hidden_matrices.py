"""Find a network's hidden matrices: its weights without embeddings, output layer, gains and biases."""

from __future__ import annotations

import re

from torch import Tensor, nn

TABLE = re.compile(r"emb|pos|token|bias", re.IGNORECASE)
"""In the names of parameters that are looked up or added, not multiplied by."""
HEADS = ("head", "lm_head", "classifier", "score")
"""Names of output layers, wherever the network defines them."""
NORMS = (nn.LayerNorm, nn.RMSNorm)
EXPERTS = re.compile(r"expert[s_]|moe", re.IGNORECASE)
"""In the names of a mixture's tensors, or of the classes that hold them."""
FILTERS = (nn.Conv1d, nn.ConvTranspose1d)


def hidden_matrix_names(network: nn.Module) -> frozenset[str]:
    """Return the names of the parameters with two or more axes that are neither embeddings nor the output layer."""
    layers = {name: layer for name, layer in network.named_modules() if _matrices(layer)}
    tables = [layer for layer in layers.values() if isinstance(layer, (nn.Embedding, nn.EmbeddingBag))]
    heads = [layer for name, layer in layers.items() if name.rpartition(".")[2] in HEADS]
    last = next((name for name in reversed(layers) if layers[name] not in tables), None)
    if (
        not heads
        and last is not None
        and not _is_block_output_layer(network, last, {t.embedding_dim for t in tables})
    ):
        heads = [layers[last]]
    others = [*tables, *heads, *(layer for layer in layers.values() if isinstance(layer, NORMS))]
    # By identity, since the output layer may share its weight with an embedding.
    left_out = {id(p) for layer in others for p in layer.parameters(recurse=False)}
    hidden = {id(p) for layer in layers.values() for p in _matrices(layer)} - left_out
    return frozenset(name for name, p in network.named_parameters() if id(p) in hidden)


def expert_weight_names(network: nn.Module) -> frozenset[str]:
    """Return the names of the parameters [experts, rows, columns].

    A filter [out, in, width] has three axes too, and may be a plain parameter. So names must tell of experts.
    """
    layers = dict(network.named_modules())
    filters = {id(p) for layer in layers.values() if isinstance(layer, FILTERS) for p in layer.parameters()}
    found = set()
    for name, p in network.named_parameters():
        if p.dim() != 3 or id(p) in filters:
            continue
        holder = layers[name.rpartition(".")[0]]
        own_name = re.split(r"\.\d+\.", name)[-1]  # experts.3.kernel is of a single expert
        if EXPERTS.search(own_name) or EXPERTS.search(type(holder).__name__):
            found.add(name)
    return frozenset(found)


def _matrices(layer: nn.Module) -> list[Tensor]:
    own = layer.named_parameters(recurse=False)
    # A gain may have more axes, of length 1, to be broadcast.
    matrix = lambda name, p: p.dim() > 1 and p.numel() > (0 if name == "weight" else max(p.shape))
    return [p for name, p in own if matrix(name, p) and not TABLE.search(name)]


def _is_block_output_layer(network: nn.Module, name: str, widths: set[int]) -> bool:
    """Return whether a layer writes to the embeddings' stream in a numbered block: the scores come from a table."""
    numbered = any(part.isdigit() for part in name.split(".")[:-1])
    return numbered and any(len(p) in widths for p in _matrices(network.get_submodule(name)))

"""Write a language model for ``AutoModelForCausalLM``, and read it back with that."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import torch
from torch import nn

from raysim._clients.neural_network.export_check import Inputs, are_outputs_close, export_tolerance, outputs
from raysim._core.plugin import ConfigError
from raysim.models.decoder import EPSILON, is_decoder
from raysim.models.transformer import BASE

_IN_LLAMA = {
    "embedding": "model.embed_tokens",
    "blocks": "model.layers",
    "attention_norm": "input_layernorm",
    "attention": "self_attn",
    "mlp_norm": "post_attention_layernorm",
    "norm": "model.norm",
    "head": "lm_head",
    **{name: f"{name[0]}_proj" for name in ("query", "key", "value", "output")},
    **{name: f"{name}_proj" for name in ("gate", "up", "down")},
}
_COMPARED = 64  # positions; each has a score for every token


def find_language_model(module: nn.Module) -> Any:
    """Return the ``Decoder`` or causal language model of transformers that a network is or wraps; else None."""
    return next((part for part in module.modules() if is_decoder(part) or _is_causal_lm(part)), None)


def _is_causal_lm(part: Any) -> bool:
    if not isinstance(part, getattr(sys.modules.get("transformers.modeling_utils"), "PreTrainedModel", ())):
        return False
    from transformers import MODEL_FOR_CAUSAL_LM_MAPPING

    classes: Any = MODEL_FOR_CAUSAL_LM_MAPPING
    kind = type(part.config)
    return kind in classes and isinstance(part, classes[kind])


def for_transformers(module: nn.Module, length: int) -> Any:
    """Return a network's language model in a class of transformers, with the same tensors.

    Args:
        module: a network for which ``find_language_model`` finds one.
        length: of the windows that it was trained on.
    """
    part = find_language_model(module)
    return _convert_to_llama(part, length) if is_decoder(part) else part


def _convert_to_llama(decoder: Any, length: int) -> Any:
    from transformers import LlamaConfig, LlamaForCausalLM

    block = decoder.blocks[0]
    tokens, width = decoder.embedding.weight.shape
    settings: dict[str, Any] = {
        "vocab_size": tokens,
        "hidden_size": width,
        "intermediate_size": len(block.mlp.up.weight),
        "num_hidden_layers": len(decoder.blocks),
        "num_attention_heads": block.attention.heads,
        "max_position_embeddings": length,
        "rms_norm_eps": EPSILON,
        "rope_theta": BASE,
        "tie_word_embeddings": decoder.head is None,
        "bos_token_id": None,
        "eos_token_id": None,
    }
    with torch.device("meta"):  # it needs no weights of its own
        llama = LlamaForCausalLM(LlamaConfig(**settings))
    state = {
        ".".join(_IN_LLAMA.get(word) or word for word in name.split(".")): tensor
        for name, tensor in decoder.state_dict().items()
    }
    state.setdefault("lm_head.weight", state["model.embed_tokens.weight"])
    llama.load_state_dict(state, assign=True)
    llama.tie_weights()
    return llama


def set_eos_token(network: Any, token: int | None) -> None:
    """Let a network stop generating at this token. A new configuration has the numbers of some other tokenizer."""
    ends = network.generation_config.eos_token_id
    if network.name_or_path and token in (ends if isinstance(ends, list) else [ends]):
        return
    for config in (network.config, network.generation_config):
        config.bos_token_id = token  # in training, a text begins after the end of another
        config.eos_token_id = token
    network.generation_config.pad_token_id = token


def synthetic_token_inputs(network: Any, length: int) -> Inputs:
    """Return two rows of tokens from all over a network's vocabulary."""
    size = len(network.get_input_embeddings().weight)
    length = min(length, _COMPARED, getattr(network.config, "max_position_embeddings", None) or length)
    return {"": torch.linspace(0, size - 1, 2 * max(2, length)).long().view(-1, 2).T.contiguous()}


def require_same_logits(place: Path, module: nn.Module, inputs: Inputs, failure: str) -> None:
    """Raise a ConfigError that begins with ``failure`` unless transformers gets a network's logits from a folder."""
    from transformers import AutoModelForCausalLM

    loaded = AutoModelForCausalLM.from_pretrained(place, trust_remote_code=False)
    wanted, got = (outputs(network.eval(), inputs)[:1] for network in (module, loaded))
    if not are_outputs_close(wanted, got, export_tolerance(module)):
        raise ConfigError(
            f"{failure}: with transformers the network returns different logits, as its configuration does not "
            "describe all that it computes. Its weights can still be saved as .safetensors."
        )

"""A pretrained network of transformers with a new head, for texts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

import torch
from torch import nn

from raysim._clients.neural_network.checks.explain_layer_errors import error_summary_line
from raysim._core.interfaces import DataError, Dataset, Model
from raysim._core.plugin import BelowOne, ConfigError
from raysim.models.length_bucketing import enable_padding_skipping
from raysim.models.pretrained import silence_transformers


@dataclass(frozen=True)
class TextEncoder(Model):
    """The pretrained network that belongs to the data's tokenizer, with a new head for their classes or number.

    The data name it, as in ``tokenizer: {name: Pretrained, hub: distilbert/distilbert-base-uncased}``, so network and
    tokenizer always agree. It is loaded with ``AutoModelForSequenceClassification`` of transformers. All of it is
    trained, unless it is the model of ``LoRA``. ``Result.save`` writes a folder for ``transformers.pipeline``.

    Training all weights needs a far smaller learning rate than adapters do. If the data have several text columns, give
    the pipeline these joined by line breaks, in the order of ``Table.text``. For texts that are not English,
    ``raysim new`` chooses sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2 (470 MB) if over 1 % of the
    letters are outside ASCII.

    Paper: Devlin, Chang, Lee, Toutanova, BERT: Pre-training of Deep Bidirectional Transformers for Language
    Understanding, 2018, https://arxiv.org/abs/1810.04805

    Args:
        dropout: probability for all dropout of the network, in place of its own. Without dropout, a CPU computes texts
            of similar length together and skips most of the padding.
    """

    from_tokenizer_folder: ClassVar[bool] = True

    dropout: BelowOne = 0.0

    def build(self, data: Dataset) -> nn.Module:
        """Load the network, and draw its head."""
        texts = data.notes.get("texts", {})
        if not texts.get("pretrained"):
            raise ConfigError(
                "TextEncoder needs texts with labels or targets, and takes its network from their tokenizer. Use "
                "Table with text, or HuggingFace, and tokenizer: {name: Pretrained, hub: NAME}, or with folder."
            )
        if (
            not data.inputs and (data.x_train[:, -1] == texts["padding"]).any()
        ):  # texts of one length need none
            raise ConfigError("TextEncoder must know which tokens are padding. Leave Pretrained.mask out.")
        network = self._load_network(texts["pretrained"], _output_names(data), texts["padding"])
        _require_within_model_limits(network, texts, data.notes["tokens"])
        if not self.dropout:
            enable_padding_skipping(network)
        return network.train()

    def _load_network(self, source: str, names: list[str], padding: int) -> Any:
        try:
            from transformers import AutoConfig, AutoModelForSequenceClassification
        except ImportError:
            raise ConfigError("TextEncoder needs another package: pip install transformers") from None
        try:
            with silence_transformers():  # it would report the new head
                config = AutoConfig.from_pretrained(source, trust_remote_code=False)
                rates = [
                    n for n, v in config.to_dict().items() if isinstance(v, float) and _is_dropout_setting(n)
                ]
                config.update(dict.fromkeys(rates, self.dropout))
                config.id2label, config.label2id = dict(enumerate(names)), {n: i for i, n in enumerate(names)}
                config.problem_type = "regression" if len(names) == 1 else "single_label_classification"
                config.pad_token_id, config.use_cache = padding, False
                return AutoModelForSequenceClassification.from_pretrained(
                    source, config=config, ignore_mismatched_sizes=True, trust_remote_code=False
                ).float()
        except Exception as error:  # the hub's client and the readers of weights have their own errors
            raise DataError(
                f"The network {source!r} cannot be loaded: {error_summary_line(error)}. "
                "Give the tokenizer as Pretrained with "
                "the name of a network on the hub, or with a folder into which both were saved by save_pretrained."
            ) from error


def _is_dropout_setting(name: str) -> bool:
    return "dropout" in name or name.endswith("pdrop")


def _output_names(data: Dataset) -> list[str]:
    """Return the name of each output: of a class, or of the column to predict."""
    y = data.notes.get("y", {})
    names = y.get("classes", [y["column"]]) if "column" in y else data.notes.get("labels", [])
    return [*map(str, names), *map(str, range(len(names), data.outputs))][: data.outputs]


def _require_within_model_limits(network: Any, texts: Mapping[str, Any], tokens: int) -> None:
    """Refuse more tokens or positions than the network has, before a rare text meets the limit during the run."""
    source = texts["pretrained"]
    length = texts["length"]
    known = network.get_input_embeddings().num_embeddings
    if tokens > known:
        raise ConfigError(
            f"The tokenizer of {source!r} has {tokens:,} tokens, but its network only {known:,}. Use the tokenizer "
            "that the network was trained with."
        )
    # Some networks reserve two positions, and others have no limit although they state one.
    if length > getattr(network.config, "max_position_embeddings", length + 2) - 2:
        try:
            with torch.no_grad():
                network(torch.full((1, length), (texts["padding"] + 1) % known))
        except (IndexError, RuntimeError):
            raise ConfigError(
                f"The network {source!r} cannot read texts of {length:,} tokens. Lower the data's length."
            ) from None

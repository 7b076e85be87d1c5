"""Networks of transformers train unchanged, with dropout in attention from the client's key."""

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.export import save_network
from raysim._core import streams
from raysim.losses import ModelLoss
from tests.support.plain import Y, data, with_batches

pytestmark = pytest.mark.slow

SMALL = {
    "hidden_size": 16,
    "num_hidden_layers": 1,
    "num_attention_heads": 2,
    "intermediate_size": 32,
    "vocab_size": 30,
    "max_position_embeddings": 16,
    "num_labels": 30,
}
TEXT = streams.integers(streams.key(1), 30, 60, 8)


class Logits(nn.Module):
    def __init__(self, net):
        super().__init__()
        self.net = net

    def forward(self, x):
        return self.net(x).logits


def bert(attention):
    from transformers import BertConfig, BertForSequenceClassification

    return Logits(BertForSequenceClassification(BertConfig(**SMALL, attn_implementation=attention)))


def gpt2(attention):
    from transformers import GPT2Config, GPT2LMHeadModel

    sizes = {"n_embd": 16, "n_layer": 1, "n_head": 2, "vocab_size": 30, "n_positions": 16}
    ends = {"bos_token_id": 0, "eos_token_id": 0}
    return Logits(GPT2LMHeadModel(GPT2Config(**sizes, **ends, attn_implementation=attention)))


def run(factory, attention, **changes):
    text = (TEXT[:, :-1], TEXT[:, 1:]) if factory is gpt2 else (TEXT, Y)
    return with_batches(lambda: factory(attention), data=data(*text), rounds=2, **changes).run(None)


MASK = torch.ones(60, 8, dtype=torch.int64)
for i in range(60):
    MASK[i, 8 - i % 4 :] = 0


def classifier(attention):
    from transformers import GPT2Config, GPT2ForSequenceClassification

    sizes = {"n_embd": 16, "n_layer": 1, "n_head": 2, "vocab_size": 30, "n_positions": 16, "num_labels": 3}
    config = GPT2Config(**sizes, pad_token_id=0, attn_implementation=attention)
    return GPT2ForSequenceClassification(config)


def distilbert(attention):
    from transformers import DistilBertConfig, DistilBertForSequenceClassification

    sizes = {"dim": 16, "n_layers": 1, "n_heads": 2, "hidden_dim": 32, "vocab_size": 30, "num_labels": 3}
    config = DistilBertConfig(**sizes, max_position_embeddings=16, attn_implementation=attention)
    return DistilBertForSequenceClassification(config)


def vit(attention):
    from transformers import ViTConfig, ViTForImageClassification

    sizes = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 32}
    config = ViTConfig(**sizes, image_size=8, patch_size=4, num_labels=3, attn_implementation=attention)
    return ViTForImageClassification(config)


MASKED = {"input_ids": TEXT, "attention_mask": MASK}
IMAGES = torch.randn(60, 3, 8, 8, generator=torch.Generator().manual_seed(1))


@pytest.mark.filterwarnings("default")
@pytest.mark.parametrize("factory", [bert, gpt2])
def test_results_depend_only_on_the_seed(factory):
    """They do not depend on torch's generator, the form or the implementation of attention."""
    first = run(factory, "sdpa", form="stacked").x_P
    with torch_generator.seeded(torch.tensor(5)):
        torch.testing.assert_close(run(factory, "eager", form="loop").x_P, first, rtol=1e-4, atol=1e-6)


@pytest.mark.parametrize(
    ("factory", "x", "attention"),
    [(classifier, MASKED, "eager"), (distilbert, MASKED, "sdpa"), (vit, IMAGES, "sdpa")],
)
def test_unchanged_networks_train_as_a_stack(factory, x, attention):
    """Masks differ between clients, some hide nothing, and attention without dropout has no batching rule on CPUs."""
    stack, loop = (
        with_batches(lambda: factory(attention), data=data(x), rounds=1, form=form).run(None)
        for form in ("stacked", "loop")
    )
    torch.testing.assert_close(stack.x_P, loop.x_P, rtol=1e-3, atol=1e-5)


@pytest.mark.parametrize("name", ["net.pt2", "net.onnx"])
def test_language_models_are_saved_as_programs(name, tmp_path):
    net = gpt2("sdpa").net
    save_network(net, tmp_path / name, lambda: {"": TEXT[:3]})  # which compares what they compute
    assert (tmp_path / name).exists()


def llama():
    from transformers import LlamaConfig, LlamaForCausalLM

    sizes = {"hidden_size": 16, "intermediate_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2}
    return LlamaForCausalLM(LlamaConfig(**sizes, vocab_size=30, bos_token_id=0, eos_token_id=1))


@pytest.mark.parametrize("loss", [None, ModelLoss()], ids=["cross-entropy", "own loss"])
def test_attention_in_bfloat16_trains_as_a_stack(loss):
    """Rotary positions make queries and keys float32, while values are bfloat16."""
    losses = [
        with_batches(
            llama,
            data=data({"input_ids": TEXT}, TEXT),
            loss=loss,
            execution=rs.Execution(form=form, precision="bfloat16"),
        )
        .run(None)
        .metrics["loss"]
        for form in ("stacked", "loop")
    ]
    assert losses[0].iloc[-1] < losses[0].iloc[0]
    np.testing.assert_allclose(losses[0], losses[1], rtol=1e-3)

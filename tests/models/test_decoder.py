"""Decoder: equal to Llama of transformers, and the same in every form."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.neural_network.checks.trial_training_step import check_and_wrap_network
from tests.models.token_data import TOKENS, text

THEIR_NAMES = {
    "embedding": "model.embed_tokens",
    "blocks": "model.layers",
    "attention_norm": "input_layernorm",
    "mlp_norm": "post_attention_layernorm",
    "attention": "self_attn",
    "norm": "model.norm",
    "head": "lm_head",
    **{name: f"{name[0]}_proj" for name in ("query", "key", "value", "output")},
    **{name: f"{name}_proj" for name in ("gate", "up", "down")},
}


def built(**fields):
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        return rs.models.Decoder(**fields).build(text().load())


@pytest.mark.parametrize("tied", [False, True])
def test_scores_and_gradients_are_those_of_llama(tied):
    from transformers import LlamaConfig, LlamaForCausalLM

    sizes = {"hidden_size": 24, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 4}
    config = LlamaConfig(vocab_size=TOKENS, **sizes, rms_norm_eps=1e-5, tie_word_embeddings=tied)
    config._attn_implementation = "eager"
    theirs, ours = LlamaForCausalLM(config), built(width=24, depth=2, tied=tied)
    there = dict(theirs.named_parameters())
    pairs = [
        (p, there.pop(".".join(THEIR_NAMES.get(word, word) for word in name.split("."))))
        for name, p in ours.named_parameters()
    ]
    assert not there
    generator = torch.Generator().manual_seed(0)
    with torch.no_grad():
        for p, q in pairs:
            q.copy_(p.normal_(std=0.5, generator=generator))
    tokens = torch.randint(TOKENS, (3, 40), generator=generator)
    scores = ours(tokens), theirs(tokens).logits
    torch.testing.assert_close(*scores, rtol=1e-4, atol=1e-4)
    for score in scores:
        torch.nn.functional.cross_entropy(score[:, :-1].mT, tokens[:, 1:]).backward()
    for p, q in pairs:
        torch.testing.assert_close(p.grad, q.grad, rtol=1e-3, atol=1e-5)


@pytest.mark.parametrize(
    ("width", "heads", "hidden"), [(2, 1, 64), (64, 4, 192), (100, 5, 320), (512, 8, 1408), (896, 14, 2432)]
)
def test_sizes_follow_from_the_width(width, heads, hidden):
    with torch.device("meta"):
        block = built(width=width, depth=1).blocks[0]
    assert (block.attention.heads, block.mlp.up.out_features) == (heads, hidden)


def test_invalid_sizes():
    with pytest.raises(rs.ConfigError, match=r"Decoder\.width"):
        rs.models.Decoder(width=63)
    with pytest.raises(rs.ConfigError, match=r"Decoder\.heads.*heads=2"):
        rs.models.Decoder(width=12, heads=4)


def counting(**fields):
    return rs.Simulation(
        data=text(),
        partition=rs.partitions.IID(clients=4),
        model=rs.models.Decoder(width=16, depth=1, hidden=16),
        local=rs.Local(optimizer=rs.optimizers.Adam(lr=0.02), steps=10, batch_size=10),
        rounds=3,
        evaluation=rs.Evaluation(metrics=[rs.metrics.Perplexity()]),
    ).replaced(**fields)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["net.safetensors", "net.pt2"])
def test_it_is_saved(name, tmp_path):
    counting(model=rs.models.Decoder(width=8, depth=1, tied=True), rounds=1).run(None).save(tmp_path / name)
    assert (tmp_path / name).exists()


def test_checks_on_short_windows_find_a_token_beyond_the_vocabulary():
    y = np.arange(8 * 40).reshape(8, 40) % TOKENS
    x = y.copy()
    x[5, 33] = TOKENS
    dataset = rs.parts.Dataset(x, y, y, y, rs.losses.CrossEntropy(), TOKENS)
    with pytest.raises(rs.ConfigError, match="embedding"):
        check_and_wrap_network(built(width=8, depth=1), dataset)


@pytest.mark.slow
def test_loop_and_stack_learn_to_count_alike(recwarn):
    loop, stack = (counting(execution=rs.Execution(form=form)).run(None) for form in ("loop", "stacked"))
    assert loop.metrics["perplexity"].iloc[0] == pytest.approx(TOKENS, rel=0.1)
    assert loop.metrics["perplexity"].iloc[-1] < 2
    assert list(stack.metrics["perplexity"]) == pytest.approx(list(loop.metrics["perplexity"]), rel=1e-3)
    assert not recwarn.list

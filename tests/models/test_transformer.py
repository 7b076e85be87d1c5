"""Transformer: equal to GPT-2 of transformers, and rotary positions equal to complex products."""

import pytest
import torch

import raysim as rs
from raysim.models.transformer import apply_rotary
from tests.models.token_data import HEADS, LAYERS, LENGTH, TOKENS, WIDTH, text


def built(**fields):
    sizes = {"width": WIDTH, "layers": LAYERS, "heads": HEADS}
    with torch.random.fork_rng(devices=[]):
        return rs.models.Transformer(**sizes, **fields).build(text().load())


def test_learned_positions_give_gpt2():
    from transformers import GPT2Config, GPT2LMHeadModel

    sizes = {"vocab_size": TOKENS, "n_positions": LENGTH, "n_embd": WIDTH, "n_layer": LAYERS, "n_head": HEADS}
    config = GPT2Config(**sizes, activation_function="gelu", bos_token_id=0, eos_token_id=0)
    theirs, ours = GPT2LMHeadModel(config).eval(), built(positions="learned").eval()
    with torch.no_grad():
        for p in ours.parameters():
            p.normal_(std=0.3)
        ours_by_theirs = {"wte": ours.embedding, "wpe": ours.position, "ln_f": ours.norm}
        for i, block in enumerate(ours.blocks):
            ours_by_theirs |= {
                f"h.{i}.ln_1": block.norms[0],
                f"h.{i}.attn.c_attn": block.attention.qkv,
                f"h.{i}.attn.c_proj": block.attention.output,
                f"h.{i}.ln_2": block.norms[1],
                f"h.{i}.mlp.c_fc": block.mlp[0],
                f"h.{i}.mlp.c_proj": block.mlp[2],
            }
        for name, layer in ours_by_theirs.items():
            there = theirs.transformer.get_submodule(name)
            there.weight.copy_(layer.weight.T if "c_" in name else layer.weight)
            if hasattr(there, "bias"):
                there.bias.copy_(layer.bias)
        tokens = torch.arange(3 * LENGTH).view(3, LENGTH) % TOKENS
        torch.testing.assert_close(ours(tokens), theirs(tokens).logits, rtol=1e-4, atol=1e-4)


def test_rotations_are_products_with_complex_numbers():
    x = torch.randn(2, 3, 5, 8, dtype=torch.float64)
    pairs = torch.complex(x[..., :4], x[..., 4:])
    angle = torch.arange(5)[:, None] * torch.tensor([10_000 ** (-i / 4) for i in range(4)])
    turned = pairs * torch.exp(1j * angle.double())
    torch.testing.assert_close(
        apply_rotary(x), torch.cat([turned.real, turned.imag], -1), rtol=1e-6, atol=1e-6
    )


def test_attention_is_causal():
    net, tokens = built().eval(), torch.arange(LENGTH)[None] % TOKENS
    other = tokens.clone()
    other[:, 4:] = 0
    torch.testing.assert_close(net(tokens)[:, :4], net(other)[:, :4])
    assert not torch.allclose(net(tokens)[:, 4:], net(other)[:, 4:])


@pytest.mark.slow
@pytest.mark.parametrize("positions", ["rotary", "learned"])
def test_a_stack_of_clients_learns_to_count(positions, recwarn):
    sim = rs.Simulation(
        data=text(),
        partition=rs.partitions.IID(clients=4),
        model=rs.models.Transformer(width=WIDTH, layers=1, heads=HEADS, positions=positions),
        local=rs.Local(optimizer=rs.optimizers.Adam(lr=0.02), steps=10, batch_size=10),
        rounds=8,
        evaluate_every=8,
        evaluation=rs.Evaluation(metrics=[rs.metrics.Perplexity()]),
    )
    metrics = sim.run(None).metrics
    assert metrics["perplexity"].iloc[0] == pytest.approx(TOKENS, rel=0.1)
    assert metrics["perplexity"].iloc[-1] < 2
    assert not recwarn.list


def test_invalid_heads():
    with pytest.raises(rs.ConfigError, match=r"Transformer\.heads"):
        rs.models.Transformer(width=10, heads=4)
    with pytest.raises(rs.ConfigError, match=r"Transformer\.positions"):
        rs.models.Transformer(width=12, heads=4)

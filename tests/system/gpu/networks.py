"""Networks of many kinds, and experiments with them."""

from functools import partial

import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._core import streams
from tests.support.plain import Y, data, with_batches

TOKENS, LENGTH = 30, 8
TEXT = streams.integers(streams.key(1), TOKENS, 60, LENGTH + 1)
NEXT = data(TEXT[:, :-1], TEXT[:, 1:])
CLASSES = data(TEXT, Y)


class Text(nn.Module):
    """An embedding, a layer, and scores from the output that ``pick`` finds."""

    def __init__(self, layer, width, pick=lambda out: out, outputs=TOKENS):
        super().__init__()
        self.embedding, self.layer, self.pick = nn.Embedding(TOKENS, 8), layer, pick
        self.scores = nn.Linear(width, outputs)

    def forward(self, x):
        return self.scores(self.pick(self.layer(self.embedding(x))))


class Attention(nn.Module):
    """A block of a GPT with the causal mask as a buffer, or without one."""

    def __init__(self, masked, dropout=0.0):
        super().__init__()
        self.norm, self.mix, self.out = nn.RMSNorm(8), nn.Linear(8, 24), nn.Linear(8, 8)
        mask = torch.ones(1, 1, LENGTH, LENGTH, dtype=torch.bool).tril() if masked else None
        self.register_buffer("mask", mask)
        self.dropout = dropout

    def forward(self, x):
        q, k, v = (t.unflatten(-1, (2, 4)).transpose(1, 2) for t in self.mix(self.norm(x)).chunk(3, -1))
        p = self.dropout if self.training else 0.0
        heads = F.scaled_dot_product_attention(q, k, v, self.mask, p, is_causal=self.mask is None)
        return x + self.out(heads.transpose(1, 2).flatten(2))


class Encoder(nn.TransformerEncoderLayer):
    def forward(self, x):
        mask = nn.Transformer.generate_square_subsequent_mask(x.shape[1], device=x.device)
        return super().forward(x, mask)


class Cells(nn.Module):
    def __init__(self, kind):
        super().__init__()
        self.cell = kind(8, 5)

    def forward(self, x):
        state = None
        for t in range(x.shape[1]):
            state = self.cell(x[:, t], state)
        return state if isinstance(state, torch.Tensor) else state[0]


class Flattening(nn.LSTM):
    """As many programs have it, against cuDNN's warning."""

    def forward(self, x):
        self.flatten_parameters()
        return super().forward(x)[0]


def bidirectional():
    return nn.LSTM(8, 5, num_layers=2, dropout=0.2, bidirectional=True, batch_first=True)


def causal(name, **changes):
    """A small language model of transformers with random weights."""
    import transformers

    sizes = {"hidden_size": 16, "intermediate_size": 32, "num_hidden_layers": 1, "num_attention_heads": 4}
    ends = {"vocab_size": TOKENS, "bos_token_id": 0, "eos_token_id": 1}
    config = getattr(transformers, f"{name}Config")(**sizes, **ends, **changes)
    return getattr(transformers, f"{name}{'LMHeadModel' if name == 'GPT2' else 'ForCausalLM'}")(config)


NETWORKS = {
    "characters": (lambda: Text(nn.LSTM(8, 5, 2, batch_first=True), 5, lambda out: out[0]), NEXT),
    "GRU classifier": (lambda: Text(nn.GRU(8, 5, batch_first=True), 5, lambda out: out[1][-1], 3), CLASSES),
    "LSTM tagger": (lambda: Text(bidirectional(), 10, lambda out: out[0]), NEXT),
    "LSTM cells": (lambda: Text(Cells(nn.LSTMCell), 5, outputs=3), CLASSES),
    "GRU cells": (lambda: Text(Cells(nn.GRUCell), 5, outputs=3), CLASSES),
    "flattened in forward": (lambda: Text(Flattening(8, 5, batch_first=True), 5), NEXT),
    "plain RNN": (lambda: Text(nn.RNN(8, 5, batch_first=True), 5, lambda out: out[0]), NEXT),
    "GPT with a mask": (lambda: Text(nn.Sequential(Attention(True), Attention(True)), 8), NEXT),
    "GPT with dropout": (lambda: Text(Attention(False, dropout=0.2), 8), NEXT),
    "encoder": (lambda: Text(Encoder(8, 2, 16, batch_first=True), 8), NEXT),
    "Mistral": (partial(causal, "Mistral", num_key_value_heads=2, sliding_window=4), NEXT),
    "GPT-2": (partial(causal, "GPT2"), NEXT),
}


def experiment(build, arrays, form="auto", **execution):
    return with_batches(build, data=arrays, rounds=1, execution=rs.Execution(form=form, **execution))


class Odd(nn.Module):
    """A function that torch cannot batch on any device."""

    def forward(self, x):
        return torch._C._nn._upsample_nearest_exact1d(x.unsqueeze(1), [8], None).squeeze(1)


def odd():
    return nn.Sequential(Odd(), nn.Linear(8, 3))


class Anywhere(nn.Module):
    """Creates tensors without naming a device, and holds one that is no buffer."""

    def __init__(self):
        super().__init__()
        self.layer, self.scores, self.scale = (
            nn.GRU(3, 5, batch_first=True),
            nn.Linear(5, 3),
            torch.arange(5.0),
        )

    def forward(self, x):
        out, _ = self.layer(x.view(-1, 2, 3) + torch.eye(2, 3), torch.zeros(1, len(x), 5))
        return self.scores(out[:, -1] * self.scale)


LARGE = {
    "model": rs.models.MLP(hidden=(512, 512)),
    "local": rs.Local(rs.optimizers.SGD(lr=0.1), steps=10, batch_size=32),
    "cohort": 30,
    "execution": rs.Execution(),
}
"""Fields of an experiment that is large enough for a GPU."""

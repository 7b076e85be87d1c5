"""Speech recognition with CTC, weight norm, and a ``batch_sampler`` that groups by length."""

import random

import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import (
    DataLoader,
)


def Net():
    return nn.Sequential(
        nn.utils.parametrizations.weight_norm(nn.Conv1d(3, 6, 3, padding=1)), nn.GELU(), nn.Conv1d(6, 4, 1)
    )


class Buckets:
    def __init__(self, lengths):
        self.batches = [batch.tolist() for batch in torch.tensor(lengths).argsort().split(4)]

    def __len__(self):
        return len(self.batches)

    def __iter__(self):
        return iter(random.sample(self.batches, len(self)))


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    lengths = torch.randint(5, 10, (size,), generator=rng).tolist()
    clips = [
        (torch.randn(n, 3, generator=rng), torch.randint(1, 4, (n // 3,), generator=rng)) for n in lengths
    ]
    return DataLoader(clips, batch_sampler=Buckets(lengths), collate_fn=list)


def ctc(model, batch):
    frames, texts = zip(*batch, strict=True)
    scores = model(pad_sequence(frames).permute(1, 2, 0)).permute(2, 0, 1).log_softmax(2)
    return F.ctc_loss(scores, torch.cat(texts), list(map(len, frames)), list(map(len, texts)))


def train(model, iterator):
    optimizer = torch.optim.Adadelta(model.parameters())
    for batch in iterator:
        loss = ctc(model, batch)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return model


def test(model, iterator):
    return sum(ctc(model, batch).item() for batch in iterator) / len(iterator)

"""A recurrent language model with tied weights, whose hidden state goes from batch to batch."""

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
    Dataset,
)

WORDS = 12


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding = nn.Embedding(WORDS, 6)
        self.rnn = nn.LSTM(6, 6, num_layers=2, dropout=0.2)
        self.decoder = nn.Linear(6, WORDS)
        self.decoder.weight = self.embedding.weight

    def forward(self, words, hidden):
        output, hidden = self.rnn(self.embedding(words), hidden)
        return self.decoder(output).flatten(0, 1), hidden


class Windows(Dataset):
    def __init__(self, columns, bptt):
        self.inputs = columns[:-1].split(bptt)
        self.targets = columns[1:].split(bptt)

    def __len__(self):
        return len(self.inputs)

    def __getitem__(self, index):
        return self.inputs[index], self.targets[index].flatten()


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    return DataLoader(Windows(torch.randint(WORDS, (size, 2), generator=rng), bptt=4), batch_size=None)


def train(model, train_data):
    optimizer = torch.optim.SGD(model.parameters(), 0.5)
    hidden = None
    for words, targets in train_data:
        logits, hidden = model(words, hidden)
        hidden = tuple(h.detach() for h in hidden)
        model.zero_grad()
        F.cross_entropy(logits, targets).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 0.25)
        optimizer.step()


@torch.no_grad()
def test(model, data_source):
    model.eval()
    hidden = None
    losses = []
    for words, targets in data_source:
        logits, hidden = model(words, hidden)
        losses.append(F.cross_entropy(logits, targets).item())
    return {"loss": np.mean(losses), "perplexity": np.exp(np.mean(losses))}

"""Texts as strings, which a ``collate_fn`` pads for a packed GRU."""

import random

import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils.rnn import pack_padded_sequence, pad_sequence
from torch.utils.data import (
    DataLoader,
)

VOCABULARY = ["<pad>", "good", "bad", "film", "very", "not"]


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding = nn.Embedding(len(VOCABULARY), 4, padding_idx=0)
        self.gru = nn.GRU(4, 5)
        self.fc = nn.Linear(5, 2)

    def forward(self, tokens, lengths):
        _, last = self.gru(pack_padded_sequence(self.embedding(tokens), lengths, enforce_sorted=False))
        return self.fc(last[0])


def collate(batch):
    tokens = [torch.tensor([VOCABULARY.index(word) for word in text.split()]) for _, text in batch]
    labels = torch.tensor([int(label == "pos") for label, _ in batch])
    return labels, pad_sequence(tokens), [len(row) for row in tokens]


def load_data(site, size):
    rng = random.Random(site)
    texts = [" ".join(rng.choices(VOCABULARY[1:], k=rng.randint(1, 5))) for _ in range(size)]
    reviews = [("pos" if "good" in text else "neg", text) for text in texts]
    return DataLoader(reviews, batch_size=4, shuffle=True, collate_fn=collate)


def run_epoch(dataloader, model, optimizer=None):
    total = 0.0
    correct = 0
    for labels, tokens, lengths in dataloader:
        logits = model(tokens, lengths)
        loss = F.cross_entropy(logits, labels)
        if optimizer:
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
        total += loss.item()
        correct += (logits.argmax(1) == labels).sum().item()
    return total / len(dataloader), correct / len(dataloader.dataset)


def train(dataloader, model, lr=0.1):
    return run_epoch(dataloader, model, torch.optim.SGD(model.parameters(), lr))


def test(dataloader, model):
    with torch.inference_mode():
        return run_epoch(dataloader, model.eval())

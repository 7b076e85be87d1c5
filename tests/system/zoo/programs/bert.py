"""A Hugging Face classifier as Flower's users train it, with a ``datasets`` table and a padding collator."""

import random

import datasets
import numpy as np
import torch
from tokenizers import Tokenizer, models, pre_tokenizers
from torch.utils.data import (
    DataLoader,
)
from transformers import (
    BertConfig,
    BertForSequenceClassification,
    DataCollatorWithPadding,
    PreTrainedTokenizerFast,
)

WORDS = ["[PAD]", "fine", "dull", "plot", "cast"]


def Net():
    config = BertConfig(
        vocab_size=len(WORDS),
        hidden_size=8,
        intermediate_size=8,
        num_hidden_layers=1,
        num_attention_heads=2,
        max_position_embeddings=8,
    )
    return BertForSequenceClassification(config)


def load_data(site, size):
    words = Tokenizer(models.WordLevel({word: index for index, word in enumerate(WORDS)}))
    words.pre_tokenizer = pre_tokenizers.Whitespace()
    tokenizer = PreTrainedTokenizerFast(tokenizer_object=words, pad_token="[PAD]")
    rng = random.Random(site)
    texts = [" ".join(rng.choices(WORDS[1:], k=rng.randint(2, 6))) for _ in range(size)]
    table = datasets.Dataset.from_dict(
        {**tokenizer(texts), "labels": [int("fine" in text) for text in texts]}
    )
    return DataLoader(table, batch_size=5, shuffle=True, collate_fn=DataCollatorWithPadding(tokenizer))


def train(net, trainloader, epochs=1, device="cpu"):
    optimizer = torch.optim.AdamW(net.parameters(), lr=5e-4)
    net.to(device).train()
    for _ in range(epochs):
        for batch in trainloader:
            loss = net(**batch.to(device)).loss
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()


@torch.no_grad()
def test(net, testloader, device):
    net.eval()
    loss = 0.0
    hits = []
    for batch in testloader:
        outputs = net(**batch.to(device))
        loss += outputs.loss.item()
        hits += (outputs.logits.argmax(-1) == batch["labels"]).tolist()
    return loss / len(testloader), np.mean(hits)

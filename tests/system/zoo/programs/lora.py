"""LoRA of ``peft`` on a Llama, with a collator and accumulated gradients."""

import random

import numpy as np
import torch
from peft import LoraConfig, get_peft_model
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import (
    DataLoader,
)
from transformers import LlamaConfig, LlamaForCausalLM


def Net():
    config = LlamaConfig(
        vocab_size=16,
        hidden_size=8,
        intermediate_size=8,
        num_hidden_layers=1,
        num_attention_heads=2,
        initializer_range=0.3,
    )
    return get_peft_model(LlamaForCausalLM(config), LoraConfig(task_type="CAUSAL_LM", r=2, lora_dropout=0.1))


def collator(features):
    ids = pad_sequence([torch.tensor(row["input_ids"]) for row in features], batch_first=True)
    return {"input_ids": ids, "attention_mask": ids != 0, "labels": ids.masked_fill(ids == 0, -100)}


def load_data(site, size):
    rng = random.Random(site)
    rows = [{"input_ids": rng.choices(range(1, 16), k=rng.randint(3, 7))} for _ in range(size)]
    return DataLoader(rows, batch_size=4, shuffle=True, collate_fn=collator)


def train(model, train_dataloader, accumulation=2):
    optimizer = torch.optim.AdamW(model.parameters(), 1e-3)
    for step, batch in enumerate(train_dataloader, 1):
        loss = model(**batch).loss
        (loss / accumulation).backward()
        if step % accumulation == 0 or step == len(train_dataloader):
            optimizer.step()
            optimizer.zero_grad()
    return loss.item()


@torch.no_grad()
def test(model, eval_dataloader):
    model.eval()
    return {"eval_loss": np.mean([model(**batch).loss.item() for batch in eval_dataloader])}

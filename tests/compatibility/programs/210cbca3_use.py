"""The fourth release's pages: a training function, a selection of clients, and a language model on a corpus."""

import tempfile

import numpy as np
import torch

import raysim as rs


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.5)
    for x, y in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


own = rs.Simulation(
    data=rs.data.Digits(),
    partition=rs.partitions.Dirichlet(10, 0.5),
    model=rs.models.Linear(),
    local=rs.Local(train=train, batch_size=32),
    rule=rs.rules.FedProx(mu=0.1),
    selection=rs.selection.PowerOfChoice(candidates=4),
    cohort=2,
    rounds=2,
).run(None)
numbers = {"loss": float(own.metrics["loss"].iloc[-1]), "examples": float(own.totals["examples_seen"])}

with tempfile.TemporaryDirectory() as folder:
    (np.arange(2000) % 13).astype(np.uint16).tofile(f"{folder}/train.bin")
    language = rs.Simulation(
        data=rs.data.Corpus(f"{folder}/train.bin", vocabulary=16, length=8),
        partition=rs.partitions.IID(2),
        model=rs.models.Decoder(width=8, depth=1),
        local=rs.Local(rs.optimizers.SGD(0.1), steps=2, batch_size=4),
        rule=rs.rules.DiLoCo(),
        rounds=2,
    ).run(None)
numbers["loss of tokens"] = float(language.metrics["loss"].iloc[-1])
numbers["tokens"] = float(language.totals["tokens_seen"])

"""A VQ-VAE whose codebook is a buffer, set from the first batch and then moved without gradients."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.encoder = nn.Linear(5, 2)
        self.decoder = nn.Linear(2, 5)
        self.register_buffer("codebook", torch.zeros(3, 2))
        self.register_buffer("initialized", torch.tensor(False))

    def forward(self, x):
        z = self.encoder(x)
        if self.training and not self.initialized:
            self.codebook.copy_(z[:3].detach())
            self.initialized.fill_(True)
        codes = torch.cdist(z.detach(), self.codebook).argmin(1)
        nearest = self.codebook[codes]
        if self.training:
            self.codebook.index_add_(0, codes, z.detach() - nearest, alpha=0.1)
        return self.decoder(z + (nearest - z).detach()), F.mse_loss(z, nearest)


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    return DataLoader(torch.randn(size, 5, generator=rng), batch_size=4, shuffle=True)


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x in loader:
        decoded, commitment = model(x)
        loss = F.mse_loss(decoded, x) + 0.25 * commitment
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return {"loss": loss.item(), "commitment": commitment.item()}


def test(model, loader):
    decoded, _ = model.eval()(loader.dataset)
    return F.mse_loss(decoded, loader.dataset).item()

"""A variational autoencoder: three outputs, a summed loss, and noise also in the test."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.encoder = nn.Sequential(nn.Flatten(), nn.Linear(16, 8), nn.ReLU(), nn.Linear(8, 4))
        self.decoder = nn.Sequential(nn.Linear(2, 16), nn.Sigmoid())

    def forward(self, images):
        mu, logvar = self.encoder(images).chunk(2, dim=1)
        z = mu + torch.randn_like(mu) * (logvar / 2).exp()
        return self.decoder(z).view_as(images), mu, logvar


def load_data(site, size):
    images = torch.rand(size, 1, 4, 4, generator=torch.Generator().manual_seed(site))
    return DataLoader(images, batch_size=4, shuffle=True)


def negative_elbo(model, images):
    decoded, mu, logvar = model(images)
    divergence = (mu**2 + logvar.exp() - logvar - 1).sum() / 2
    return F.binary_cross_entropy(decoded, images, reduction="sum") + divergence


def train(model, train_loader, device):
    optimizer = torch.optim.Adam(model.parameters(), lr=1e-3)
    total = 0.0
    for images in train_loader:
        loss = negative_elbo(model, images.to(device))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        total += loss.item()
    return total / len(train_loader.dataset)


@torch.no_grad()
def test(model, test_loader, device):
    model.eval()
    return sum(negative_elbo(model, images.to(device)) for images in test_loader) / len(test_loader.dataset)

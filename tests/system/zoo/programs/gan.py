"""A GAN: no forward, two optimisers, spectral norm, and a critic that is frozen in the generator's step."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
    TensorDataset,
)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.generator = nn.Sequential(
            nn.Linear(3, 8, bias=False), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 2)
        )
        self.critic = nn.Sequential(
            nn.utils.spectral_norm(nn.Linear(2, 8)), nn.LeakyReLU(0.2), nn.Linear(8, 1)
        )


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    return DataLoader(TensorDataset(torch.randn(size, 2, generator=rng) + 1), 4, shuffle=True, drop_last=True)


def train(model, dataloader):
    opt_g = torch.optim.Adam(model.generator.parameters(), 1e-3, betas=(0.5, 0.999))
    opt_d = torch.optim.Adam(model.critic.parameters(), 1e-3, betas=(0.5, 0.999))
    for (real,) in dataloader:
        fake = model.generator(torch.randn(dataloader.batch_size, 3))
        model.critic.requires_grad_(True)
        d_loss = (F.softplus(-model.critic(real)) + F.softplus(model.critic(fake.detach()))).mean()
        opt_d.zero_grad()
        d_loss.backward()
        opt_d.step()
        model.critic.requires_grad_(False)
        g_loss = F.softplus(-model.critic(fake)).mean()
        opt_g.zero_grad()
        g_loss.backward()
        opt_g.step()
    return {"d_loss": d_loss, "g_loss": g_loss}


@torch.no_grad()
def test(model, dataloader):
    model.eval()
    (real,) = dataloader.dataset.tensors
    fake = model.generator(torch.randn(32, 3))
    return {"mean_gap": torch.dist(real.mean(0), fake.mean(0)).item()}

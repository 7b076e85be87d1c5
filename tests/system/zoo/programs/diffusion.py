"""A denoising diffusion model, with its noise schedule in a constant buffer."""

import itertools

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("alpha_bar", torch.linspace(0.99, 0.6, 10).cumprod(0))
        self.time = nn.Embedding(10, 3)
        self.denoiser = nn.Sequential(nn.Linear(5, 8), nn.SiLU(), nn.Linear(8, 2))

    def forward(self, clean):
        t = torch.randint(10, (len(clean),))
        noise = torch.randn_like(clean)
        alpha = self.alpha_bar[t, None]
        noisy = alpha.sqrt() * clean + (1 - alpha).sqrt() * noise
        return F.mse_loss(self.denoiser(torch.cat([noisy, self.time(t)], 1)), noise)


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    return DataLoader(F.normalize(torch.randn(size, 2, generator=rng)), batch_size=4, shuffle=True)


def train(model, dl, steps=5):
    optimizer = torch.optim.AdamW(model.parameters(), 2e-3)
    for clean in itertools.islice(itertools.cycle(dl), steps):
        loss = model(clean)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return loss.item()


def test(model, dl):
    return sum(model(clean).item() for clean in dl) / len(dl)

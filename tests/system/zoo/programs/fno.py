"""A Fourier neural operator, whose spectral weights are complex."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset


class SpectralConv(nn.Module):
    def __init__(self, width, modes):
        super().__init__()
        self.modes = modes
        self.weights = nn.Parameter(torch.rand(width, width, modes, dtype=torch.cfloat) / width**2)

    def forward(self, x):
        low = torch.fft.rfft(x)[..., : self.modes]
        return torch.fft.irfft(torch.einsum("bim,iom->bom", low, self.weights), n=x.size(-1))


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.lift = nn.Linear(2, 4)
        self.spectral = SpectralConv(4, 3)
        self.skip = nn.Conv1d(4, 4, 1)
        self.project = nn.Linear(4, 1)

    def forward(self, a):
        grid = torch.linspace(0, 1, a.size(1), device=a.device).expand_as(a)
        x = self.lift(torch.stack((a, grid), -1)).permute(0, 2, 1)
        x = F.gelu(self.spectral(x) + self.skip(x))
        return self.project(x.permute(0, 2, 1)).squeeze(-1)


def load_data(site, size):
    a = torch.randn(size, 16, generator=torch.Generator().manual_seed(site))
    return DataLoader(TensorDataset(a, a.cumsum(1) / 4), batch_size=4, shuffle=True)


def relative_l2(out, u):
    return ((out - u).norm(dim=1) / u.norm(dim=1)).sum()


def train(model, train_loader, epochs=2):
    optimizer = torch.optim.Adam(model.parameters(), lr=1e-2, weight_decay=1e-4)
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, epochs * len(train_loader))
    for _ in range(epochs):
        train_l2 = 0
        for a, u in train_loader:
            optimizer.zero_grad()
            l2 = relative_l2(model(a), u)
            l2.backward()
            optimizer.step()
            scheduler.step()
            train_l2 += l2.item()
    return train_l2 / len(train_loader.dataset)


def test(model, test_loader):
    with torch.no_grad():
        return sum(relative_l2(model(a), u).item() for a, u in test_loader) / len(test_loader.dataset)

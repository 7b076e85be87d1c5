"""SimCLR: two views of each PIL image, no labels, and a loss that needs full batches."""

import numpy as np
import torch
from PIL import Image
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
    Dataset,
)
from torchvision import transforms


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.encoder = nn.Sequential(nn.Conv2d(3, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.Flatten())
        self.projector = nn.Linear(16, 4)

    def forward(self, first, second):
        return F.normalize(self.projector(self.encoder(torch.cat([first, second]))))


class TwoViews(Dataset):
    def __init__(self, pixels):
        self.images = [Image.fromarray(image) for image in pixels]
        self.transform = transforms.Compose(
            [transforms.RandomCrop(4), transforms.RandomHorizontalFlip(), transforms.ToTensor()]
        )

    def __len__(self):
        return len(self.images)

    def __getitem__(self, index):
        return [self.transform(self.images[index]) for _ in range(2)]


def load_data(site, size):
    pixels = np.random.default_rng(site).integers(256, size=(size, 6, 6, 3), dtype=np.uint8)
    return DataLoader(TwoViews(pixels), batch_size=4, shuffle=True, drop_last=True)


def nt_xent(z, batch_size):
    similarity = (z @ z.T / 0.5).masked_fill(torch.eye(2 * batch_size, dtype=torch.bool), -torch.inf)
    return F.cross_entropy(similarity, torch.arange(2 * batch_size).roll(batch_size))


def train(net, loader):
    optimizer = torch.optim.SGD(net.parameters(), 0.02)
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, len(loader))
    for views in loader:
        loss = nt_xent(net(*views), loader.batch_size)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        scheduler.step()
    return loss


def test(net, loader):
    net.eval()
    return np.mean([nt_xent(net(*views), loader.batch_size).item() for views in loader])

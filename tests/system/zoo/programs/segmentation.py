"""A U-Net with the Dice loss: items are dictionaries with a file name, and are flipped at random."""

import random

import numpy as np
import torch
from torch import nn
from torch.utils.data import (
    DataLoader,
    Dataset,
)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.stem = nn.Conv2d(1, 3, 3, padding=1)
        self.norm = nn.InstanceNorm2d(3, affine=True, track_running_stats=True)
        self.deep = nn.Sequential(nn.MaxPool2d(2), nn.PReLU(), nn.ConvTranspose2d(3, 3, 2, stride=2))
        self.out = nn.Conv2d(6, 1, 1)

    def forward(self, image):
        skip = self.norm(self.stem(image))
        return self.out(torch.cat([skip, self.deep(skip)], 1))


class Scans(Dataset):
    def __init__(self, site, size):
        self.images = np.random.default_rng(site).random((size, 1, 6, 6), dtype=np.float32)

    def __len__(self):
        return len(self.images)

    def __getitem__(self, index):
        image = self.images[index]
        if random.random() < 0.5:
            image = np.flip(image, np.random.randint(1, 3)).copy()  # noqa: NPY002
        return {"image": image, "mask": image > 0.6, "file": f"scan_{index}.nii"}


def load_data(site, size):
    return DataLoader(Scans(site, size), batch_size=4, shuffle=True)


def dice(logits, mask):
    return 2 * (logits.sigmoid() * mask).sum() / (logits.sigmoid().sum() + mask.sum())


def train(model, device, train_loader):
    optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.9, nesterov=True)
    scaler = torch.amp.GradScaler(device.type)
    for batch in train_loader:
        loss = 1 - dice(model(batch["image"].to(device)), batch["mask"].to(device))
        optimizer.zero_grad()
        scaler.scale(loss).backward()
        scaler.step(optimizer)
        scaler.update()
    return loss.item()


@torch.no_grad()
def test(model, val_loader):
    model.eval()
    return {"dice": torch.stack([dice(model(batch["image"]), batch["mask"]) for batch in val_loader]).mean()}

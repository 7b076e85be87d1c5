"""Stochastic weight averaging in mixed precision. Training returns the ``AveragedModel``."""

import torch
from torch import nn
from torch.optim.swa_utils import SWALR, AveragedModel, update_bn
from torch.utils.data import DataLoader, TensorDataset
from torchmetrics import MetricCollection
from torchmetrics.classification import MulticlassAccuracy, MulticlassF1Score


def Net():
    layers = [nn.Conv2d(2, 4, 3, bias=False), nn.BatchNorm2d(4), nn.ReLU(), nn.Flatten(), nn.Linear(16, 3)]
    return nn.Sequential(*layers)


def load_data(site, size):
    x = torch.randn(size, 2, 4, 4, generator=torch.Generator().manual_seed(site))
    return DataLoader(TensorDataset(x, torch.arange(size) % 3), 4, shuffle=True)


def train(model, loader, device):
    model = model.to(device, memory_format=torch.channels_last)
    optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.9)
    scaler = torch.amp.GradScaler(device.type, init_scale=256)
    swa_model = AveragedModel(model)
    swa_scheduler = SWALR(optimizer, swa_lr=0.02, anneal_epochs=2)
    criterion = nn.CrossEntropyLoss(label_smoothing=0.1)
    for epoch in range(3):
        for x, y in loader:
            with torch.autocast(device.type, dtype=torch.bfloat16):
                loss = criterion(model(x.to(device)), y.to(device))
            optimizer.zero_grad(set_to_none=True)
            scaler.scale(loss).backward()
            scaler.step(optimizer)
            scaler.update()
        if epoch > 0:
            swa_model.update_parameters(model)
            swa_scheduler.step()
    update_bn(loader, swa_model, device)
    return swa_model, loss.item()


@torch.no_grad()
def test(model, loader, device):
    metrics = MetricCollection([MulticlassAccuracy(3), MulticlassF1Score(3)], prefix="test_").to(device)
    for x, y in loader:
        metrics.update(model(x.to(device)), y.to(device))
    return metrics.compute()

"""Quantisation-aware training, whose observers begin infinite or empty. The test converts the network to int8."""

import torch
from torch import nn
from torch.ao import quantization
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset


class ConvNet(nn.Module):
    def __init__(self):
        super().__init__()
        self.quant = quantization.QuantStub()
        self.conv = nn.Conv2d(1, 3, 3, bias=False)
        self.bn = nn.BatchNorm2d(3)
        self.relu = nn.ReLU()
        self.fc = nn.Linear(12, 2)
        self.dequant = quantization.DeQuantStub()

    def forward(self, x):
        x = self.relu(self.bn(self.conv(self.quant(x))))
        return self.dequant(self.fc(x.flatten(1)))


def Net():
    model = ConvNet()
    model.qconfig = quantization.get_default_qat_qconfig("x86")
    quantization.fuse_modules_qat(model, [["conv", "bn", "relu"]], inplace=True)
    return quantization.prepare_qat(model)


def load_data(site, size):
    x = torch.randn(size, 1, 4, 4, generator=torch.Generator().manual_seed(site))
    return DataLoader(TensorDataset(x, (x.mean((1, 2, 3)) > 0).long()), 4, shuffle=True)


def train(model, data_loader, device):
    optimizer = torch.optim.SGD(model.parameters(), 0.05)
    for epoch in range(2):
        if epoch == 1:
            model.apply(torch.ao.nn.intrinsic.qat.freeze_bn_stats)
        for image, target in data_loader:
            loss = F.cross_entropy(model(image.to(device)), target.to(device))
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
    return loss.item()


@torch.no_grad()
def test(model, data_loader):
    quantized = quantization.convert(model.cpu().eval(), inplace=False)
    image, target = data_loader.dataset.tensors
    output = quantized(image)
    return F.cross_entropy(output, target).item(), (output.argmax(1) == target).float().mean().item()

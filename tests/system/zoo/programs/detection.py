"""torchvision's Faster R-CNN: lists of images of any size, and a forward that returns losses."""

import numpy as np
import torch
from torch import nn
from torch.utils.data import (
    DataLoader,
)
from torchvision.models.detection import faster_rcnn, rpn
from torchvision.ops import MultiScaleRoIAlign, box_iou


def Net():
    backbone = nn.Conv2d(3, 4, 8, stride=8)
    backbone.out_channels = 4
    return faster_rcnn.FasterRCNN(
        backbone,
        min_size=24,
        max_size=32,
        rpn_anchor_generator=rpn.AnchorGenerator(((12,),), ((1.0,),)),
        box_roi_pool=MultiScaleRoIAlign(["0"], 2, 1),
        box_head=faster_rcnn.TwoMLPHead(16, 8),
        box_predictor=faster_rcnn.FastRCNNPredictor(8, 3),
    )


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    samples = []
    for index in range(size // 3):
        corners = 10 * torch.rand(1 + index % 2, 2, generator=rng)
        target = {"boxes": torch.cat([corners, corners + 11], 1), "labels": 1 + torch.arange(len(corners))}
        samples.append((torch.rand(3, 24, 24 + index, generator=rng), target))
    return DataLoader(samples, 2, shuffle=True, collate_fn=lambda batch: tuple(zip(*batch, strict=True)))


def train(model, data_loader, device):
    optimizer = torch.optim.SGD(model.parameters(), 0.01, momentum=0.9, weight_decay=5e-4)
    for images, targets in data_loader:
        losses = model([image.to(device) for image in images], targets)
        loss = sum(losses.values())
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return losses


@torch.inference_mode()
def test(model, data_loader):
    model.eval()
    overlaps = []
    for images, targets in data_loader:
        for found, target in zip(model(images), targets, strict=True):
            overlaps += box_iou(target["boxes"], found["boxes"]).amax(1).tolist()
    return {"iou": np.mean(overlaps)}

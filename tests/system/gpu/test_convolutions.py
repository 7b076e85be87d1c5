"""Convolutional networks on a GPU: they train as in plain PyTorch, and cost little beside a good loop by hand."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.backends import per_tensor_step
from raysim._clients.neural_network import dropout_keys
from raysim._core import streams
from raysim._tools.bench.cifar_baseline import cifar_experiment
from raysim.data.augment import crop_and_flip
from raysim.data.augmentations.augmentation import Augmented, Levels
from tests.support.cases_in_turn import in_turn
from tests.support.convolutional import (
    NETWORKS,
    SIZES,
    assert_trains_as_pytorch,
    chain,
    experiment,
    plain_fedavg,
)
from tests.system.gpu import convolution_counts, launches
from tests.system.gpu.both import agree, run
from tests.system.gpu.scripts import by_argument

STRICT = rs.Execution(precision="float32")
CHOICES = ["loop", "stacked", "loop_channels_last", "stacked_channels_last"]
A = rs.augmentations

# ---- results ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "sizes", "choice"),
    [
        *in_turn(NETWORKS, SIZES, CHOICES[1::2]),
        *in_turn(["residual", "batch norm", "frozen"], SIZES, CHOICES[::2]),
    ],
)
def test_every_choice_trains_as_pytorch(name, sizes, choice):
    simulation = experiment(name, sizes, execution=STRICT)
    result, ready, warned = run(simulation, rs.Placement(device="cuda", gpu_backend=choice))
    assert (ready.form, warned) == (choice.partition("_")[0], [])
    # Channels last needs images, and a network that does not flatten them by ``view``.
    assert ready.channels_last == (
        "last" in choice
        and name not in ("series", "volumes", "padded words", "functional", "residual", "hooked")
    )
    assert_trains_as_pytorch(result, plain_fedavg(simulation))


@pytest.mark.parametrize(
    ("backend", "fields"),
    in_turn(
        ["loop", "stacked"],
        [{}, {"weight_decay": 0.1}, {"momentum": 0.9, "nesterov": True, "weight_decay": 0.1}],
    ),
)
def test_steps_by_tensor_are_those_of_torch(backend, fields, monkeypatch):
    monkeypatch.setattr(per_tensor_step, "LARGE_ON_GPUS", 100)
    simulation = experiment("group norm", "a few sizes", execution=rs.Execution(backend, precision="float32"))
    simulation = simulation.replaced({"local.optimizer": rs.optimizers.SGD(0.1, **fields)})
    assert_trains_as_pytorch(run(simulation)[0], plain_fedavg(simulation))


@pytest.mark.parametrize(
    "changes",
    [
        {"local.optimizer": rs.optimizers.Adam(0.01)},
        {"local.clip_norm": 0.1},
        {"rule": rs.rules.FedProx(mu=0.5)},
        {"rule": rs.rules.Scaffold(), "local.optimizer": rs.optimizers.SGD(0.1)},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_a_stack_steps_by_tensor_with_other_updates(changes, monkeypatch):
    monkeypatch.setattr(per_tensor_step, "LARGE_ON_GPUS", 100)
    agree(experiment("group norm", "a few sizes").replaced(changes), "stacked")


@pytest.mark.parametrize(
    ("sizes", "name"), in_turn(["a few sizes", "many sizes"], ["residual", "group norm"])
)
def test_a_stack_in_bfloat16_is_as_close_as_autocast(name, sizes):
    simulation = experiment(name, sizes, execution=rs.Execution("stacked", precision="bfloat16"), rounds=1)
    result, ready, warned = run(simulation)
    assert (ready.form, warned) == ("stacked", [])
    exact = plain_fedavg(simulation)
    error = lambda state: sum((state[name] - value).square().sum() for name, value in exact.items()).sqrt()
    assert 0 < error(result.model().state_dict()) < 3 * error(plain_fedavg(simulation, "cuda", half=True))


def test_a_stack_for_each_size_of_batch_has_the_dropout_masks_of_the_cpu():
    layers = lambda: chain(nn.Conv2d(3, 4, 3, bias=False), nn.BatchNorm2d(4), nn.Dropout(0.3))
    agree(experiment(layers, "a few sizes"), "stacked")


# ---- augmentations ---------------------------------------------------------------------------------------------------


def shifts(x, key_C, padding):
    """Draw the first row and column of each image's crop, [C, B] from 0 to 2 padding."""
    draw = lambda word: streams.integers(streams.key(key_C, word), 2 * padding + 1, x.shape[-4])
    return draw("crop row"), draw("crop column")


def crop_and_flip_images(x, top, left, flip, padding):
    """Pad images with zeros, cut them out at ``top`` and ``left``, and flip those in ``flip``; all [C, B]."""
    channels, height, width = x.shape[-3:]
    row = top[..., None] + torch.arange(height, device=x.device)  # [C, B, height]
    column = torch.arange(width, device=x.device)
    column = left[..., None] + torch.where(flip[..., None], column.flip(0), column)  # [C, B, width]
    pixel = row[..., :, None] * (width + 2 * padding) + column[..., None, :]  # [C, B, height, width]
    padded = F.pad(x, (padding,) * 4).flatten(-2)  # [C, B, channels, all pixels]
    index = pixel.flatten(-2).unsqueeze(-2).expand(*pixel.shape[:-2], channels, height * width)
    return padded.gather(-1, index).view_as(x)


def as_released(x, key_C):
    flip = streams.integers(streams.key(key_C, "flip"), 2, x.shape[1]).bool()
    return crop_and_flip_images(x, *shifts(x, key_C, 4), flip, 4)


LIST = Augmented((A.RandomFlip(0.3), A.RandomCrop(2), A.RandomCrop(1)), Levels())


@pytest.mark.parametrize("room", [1, 30, 1 << 20])
@pytest.mark.parametrize(
    ("augment", "on_cpu"), [(crop_and_flip, as_released), (LIST, LIST)], ids=["true", "list"]
)
def test_augmentations_drawn_ahead_have_the_bits_of_each_step(monkeypatch, augment, on_cpu, room):
    """In stacks that shrink, for single clients, in any order, and for batches of other sizes."""
    monkeypatch.setattr(dropout_keys, "KEYS", room)
    key_C = streams.key(1, torch.arange(4))
    keys = dropout_keys.StepKeys(key_C, [5, 5, 3, 1], torch.device("cuda"), 0)
    for step, clients, size in [(0, 4, 3), (1, 3, 3), (2, 3, 2), (3, 2, 4), (4, 2, 4), (1, 3, 3)]:
        x = torch.randn(clients, size, 2, 5, 7)
        expected = on_cpu(x, streams.key(streams.key(key_C[:clients], "step", step), "augment"))
        stack = dropout_keys.derive_key(keys.keys_of_first_clients(step, clients), "augment")
        assert torch.equal(augment(x.cuda(), stack).cpu(), expected)
        one = dropout_keys.derive_key(keys.of_client(step, 1), "augment")
        assert torch.equal(augment(x[1:2].cuda(), one).cpu(), expected[1:2])


@pytest.mark.parametrize("backend", ["loop", "stacked", "own"])
def test_crop_and_flip_take_fewer_launches_than_by_hand(gpu, backend):
    x, y = np.random.default_rng(0).integers(0, 256, (50, 3, 8, 8), np.uint8), np.arange(50) % 3
    local = (
        rs.Local(train=by_argument, batch_size=4)
        if backend == "own"
        else rs.Local(rs.optimizers.SGD(0.01), 5, batch_size=4)
    )

    def simulation(*augment):
        data = rs.data.Arrays(x[:40], y[:40], x[40:], y[40:], augment=augment)
        fields = {"partition": rs.partitions.IID(2), "local": local, "execution": rs.Execution(backend)}
        return experiment("group norm", "equal", data=data, **fields)

    augmented = simulation(A.RandomCrop(2), A.RandomFlip())
    steps = 5 if backend == "stacked" else 10
    assert launches.count_round(augmented).launches - launches.count_round(simulation()).launches <= 8 * steps
    agree(augmented)


# ---- counts ----------------------------------------------------------------------------------------------------------


class InPlace(nn.Module):
    """Is written as torchvision's networks are."""

    def __init__(self):
        super().__init__()
        self.first, self.second = nn.Conv2d(3, 24, 3, padding=1), nn.Conv2d(24, 24, 3, padding=1)
        self.norm, self.head = nn.BatchNorm2d(24), nn.Linear(48, 10)

    def forward(self, x):
        x = F.max_pool2d(F.relu(self.first(x), inplace=True), 2)
        out = self.norm(self.second(x))
        out += x
        x = F.adaptive_avg_pool2d(torch.cat([x, F.relu6(out, inplace=True)], 1), 1)
        return self.head(F.dropout(x.flatten(1), 0.1, self.training))


@pytest.mark.parametrize(
    ("model", "precision"),
    [(rs.models.ResNet(8, "group", groups=2), "bfloat16"), (rs.models.Custom(InPlace), "auto")],
    ids=["ResNet-8", "in place"],
)
def test_a_loop_costs_what_one_by_hand_does_and_a_stack_is_cheap(gpu, model, precision):
    simulation = cifar_experiment(model, clients=10, batch=16, side=16).replaced(
        {"execution.precision": precision}
    )
    hand = convolution_counts.count_by_hand(simulation)
    for backend, most_launches, most_bytes in (("loop", 1.2, 1.1), ("stacked", 0.4, 1.3)):
        counts, taken = convolution_counts.count_raysim(simulation, backend)
        assert taken == backend
        assert backend == "stacked" or counts.convolutions == hand.convolutions
        assert counts.launches <= most_launches * hand.launches
        assert counts.bytes_outside_convolutions <= most_bytes * hand.bytes_outside_convolutions
        assert counts.waits <= 4

"""Every source with the field augment applies it, or says that it does not."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from PIL import Image

import raysim as rs
from raysim._core import torchvision_import
from raysim._core.plugin import field_types
from raysim._tools import describe
from tests.data.image_files import pixels, write_cifar, write_idx

FLIP = (rs.augmentations.RandomFlip(1.0),)
X = pixels("images", 12, 6, 6, 3)
Y = np.arange(12) % 2


def tensor(image):
    return torch.tensor(np.array(image)).permute(2, 0, 1) / 255


def hugging_face(change=None, x=None, **fields):
    rows = pytest.importorskip("datasets").Dataset.from_dict({"x": x or [*map(Image.fromarray, X)], "y": Y})
    if change:
        rows = rows.with_transform(lambda batch: {**batch, "x": [*map(change, batch["x"])]})
    return rs.data.HuggingFace(dataset=rows, x="x", y="y", test=0.25, **fields)


def sources(name, folder, monkeypatch):
    kind = getattr(rs.data, name)
    if name == "HuggingFace":
        changes = (None, tensor, np.array, lambda image: image.convert("L"))
        return [*map(hugging_face, changes), hugging_face(x=(X[..., 0] / 255).tolist())]
    if name == "Arrays":
        return [kind(X, Y, X, Y)]
    if name == "OnDisk":
        np.save(folder / "x.npy", X)
        np.save(folder / "y.npy", Y)
        return [kind(*[folder / "x.npy", folder / "y.npy"] * 2)]
    if name == "Npz":
        np.savez(folder / "a.npz", x_train=X, y_train=Y, x_test=X, y_test=Y)
        return [kind(folder / "a.npz")]
    if name == "ImageFolder":
        for i, image in enumerate(X):
            (folder / str(Y[i])).mkdir(exist_ok=True)
            Image.fromarray(image).save(folder / str(Y[i]) / f"{i}.png")
        return [kind(folder, train=".", test=0.25)]
    if "MNIST" in name:
        write_idx(folder / name / "raw")
    else:
        write_cifar(folder, getattr(torchvision_import.datasets(), name), monkeypatch)
    return [kind(folder)]


def trained(data, local):
    return (
        rs.Simulation(
            data=data, partition=rs.partitions.IID(2), model=rs.models.Linear(), local=local, rounds=1
        )
        .run(None)
        .x_P
    )


def assert_as_on_flipped_images(data, local):
    plain = data.load()
    x = plain.x_train[:][..., ::-1].copy()
    flipped = rs.data.Arrays(x, plain.y_train, plain.x_test, plain.y_test, classes=plain.outputs)
    torch.testing.assert_close(trained(replace(data, augment=FLIP), local), trained(flipped, local))


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [name for name, cls in describe.catalogue()["data"].items() if "augment" in field_types(cls)]
)
def test_a_certain_flip_trains_as_flipped_images_do(name, tmp_path, monkeypatch):
    for data in sources(name, tmp_path, monkeypatch):
        assert_as_on_flipped_images(data, rs.Local(rs.optimizers.SGD(0.1), steps=1, batch_size=2))


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x, y in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


def test_a_training_function_gets_transformed_and_augmented_images():
    assert_as_on_flipped_images(hugging_face(tensor), rs.Local(train=train, batch_size=2))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "field", "value"),
    [
        ({"x": ["a text"] * 12, "tokenizer": rs.data.tokenizers.Bytes()}, "augment", FLIP),
        ({"change": lambda image: tensor(image).flatten()}, "augment", FLIP),
        ({"change": lambda image: tensor(image) + torch.rand(1)}, "augment", FLIP),
        ({"change": tensor}, "size", (4, 4)),
        ({"x": [[0.5]] * 12}, "channels", 1),
    ],
)
def test_fields_without_effect_warn(source, field, value):
    with pytest.warns(UserWarning, match=f"HuggingFace.{field} has no effect"):
        data = hugging_face(**source, **{field: value}).load()
    assert data.augment is None
    assert data.x_train.shape == hugging_face(**source).load().x_train.shape


def test_floats_with_their_channels_last():
    with pytest.raises(rs.ConfigError, match=r"np\.moveaxis\(x, -1, -3\)"):
        rs.data.Arrays(X / 255, Y, X / 255, Y, augment=FLIP).load()
    x = np.moveaxis(X / 255, -1, -3)
    assert_as_on_flipped_images(rs.data.Arrays(x, Y, x, Y), rs.Local(rs.optimizers.SGD(0.1), steps=1))

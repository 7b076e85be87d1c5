"""Batches, splits and crops as the code of papers has them, judged by PyTorch and torchvision."""

import numpy as np
import pytest
import torch
from scipy.stats import ks_2samp
from torch import nn
from torch.utils.data import DataLoader

import raysim as rs
from raysim._core import streams, torchvision_import
from raysim.data.augmentations import resized_crop
from raysim.data.augmentations.augmentation import Levels
from tests.data.shared_data_experiments import SIZE, experiment, note_loader, read, read_by_function
from tests.support.experiments import same

A, P = rs.augmentations, rs.partitions
UNEQUAL = P.Explicit([range(14), range(14, 22), range(22, 45), range(45, 50)])


@pytest.mark.slow
@pytest.mark.parametrize(("partition", "shuffle"), [(UNEQUAL, False), (UNEQUAL, True), (P.Shared(4), True)])
def test_drop_last_as_a_dataloader(partition, shuffle):
    local = {"epochs": 2, "batch_size": 4, "shuffle": shuffle}
    kept = read(experiment(partition, 2, **local))
    dropped = read(experiment(partition, 2, drop_last=True, **local))
    by_function = read_by_function(experiment(partition, 2, drop_last=True, train=note_loader, **local))
    assert kept
    for key, seen in kept.items():
        epochs = np.concatenate(seen["batches"]).reshape(2, -1)
        wanted = [batch.tolist() for order in epochs for batch in DataLoader(order, 4, drop_last=True)]
        assert dropped[key]["batches"] == by_function[key]["batches"] == wanted


def test_dropped_examples_take_no_time_and_small_clients_are_named():
    sim = experiment(UNEQUAL, 1, epochs=1, batch_size=6, drop_last=True)
    with pytest.warns(rs.TrainingWarning, match="1 of 4 clients have fewer examples than a batch"):
        result = sim.replaced(devices=rs.Devices(example_seconds=1.0)).run(None)
    assert result.totals["examples_seen"] == 12 + 6 + 18 + 5
    assert result.metrics["sim_seconds"].iloc[-1] == 18


def labelled(label_n):
    x = np.arange(len(label_n), dtype=np.float32)[:, None]
    return rs.data.Arrays(x, label_n, -x[:5] - 1, label_n[:5])


@pytest.mark.parametrize("alpha", [1e-4, 0.1, 100.0])
@pytest.mark.parametrize(
    ("clients", "counts"), [(7, [50, 3, 400, 1, 60]), (100, [300] * 10), (1, [2, 3]), (5, [2, 3])]
)
def test_clients_of_equal_size(clients, counts, alpha):
    data = labelled(np.repeat(np.arange(len(counts)), counts)).load()
    shares = np.array(list(P.Dirichlet(clients, alpha, equal_sizes=True).split(data, 0)))
    assert shares.shape == (clients, sum(counts) // clients)
    assert len(np.unique(shares)) == shares.size


@pytest.mark.slow
@pytest.mark.parametrize("overlap", [False, True])
def test_each_client_has_a_mixture_of_its_own(overlap):
    """The largest share of a class, beside a plain loop that deals one example at a time."""
    label_n, rng = np.arange(20_000) % 10, np.random.default_rng(0)
    mixtures, left, counts = rng.dirichlet([0.3] * 10, 400), np.full(10, 2000), np.zeros((400, 10))
    for client in np.tile(np.arange(400), 50):
        chance = mixtures[client] * (overlap | (left > 0))
        label = rng.choice(10, p=chance / chance.sum())
        counts[client, label] += 1
        left[label] -= 1
    shares = list(P.Dirichlet(400, 0.3, equal_sizes=True, overlap=overlap).split(labelled(label_n).load(), 1))
    assert (
        ks_2samp([np.bincount(label_n[own]).max() for own in shares], counts.max(1), method="asymp").pvalue
        > 0.01
    )
    assert (len(np.unique(shares)) < 20_000) == overlap


def test_no_client_trains_on_what_another_holds_out():
    overlapping = P.Explicit([range(30), range(10, 40), range(20, SIZE)], overlap=True)
    sim = experiment(overlapping, steps=1).replaced(evaluation=rs.Evaluation(validation=0.2, test=0.2))
    dataset, shards = sim.load()
    sets = [set(dataset.x_train[s.start_N[0] : s.start_N[-1], 0]) for s in (shards, *shards.held.values())]
    assert list(map(len, sets)) == [30, 10, 10]
    assert len(set.union(*sets)) == SIZE
    with pytest.raises(rs.ConfigError, match="set overlap=True"):
        P.Explicit([[0, 1], [1, 2]])


PIXELS, LABELS = np.random.default_rng(0).integers(0, 256, (40, 3, 14, 18), np.uint8), np.arange(40) % 3
KEYS = streams.key(2, torch.arange(2))


@pytest.mark.parametrize("given", ["bytes", "levels", "normalised"])
def test_black_padding_as_torchvision_before_normalize(given):
    x = {"bytes": PIXELS, "levels": PIXELS / 255, "normalised": (PIXELS / 255 - 0.4) / 0.2}[given]
    data = rs.data.Arrays(x[:30], LABELS[:30], x[30:], LABELS[30:], augment=[A.RandomCrop(2, "black")]).load()
    images = torch.tensor(data.x_train)
    slope = (images.amax((0, 2, 3)) - images.amin((0, 2, 3)))[:, None, None] / 255
    padded = torchvision_import.transforms().Pad(2)(torch.tensor(PIXELS[:30]))
    wanted = (padded * slope + images.amin((0, 2, 3))[:, None, None]).unfold(2, 14, 1).unfold(3, 18, 1)
    gap = (wanted - data.augment(images[None], KEYS[:1])[0][:, :, None, None]).abs().amax((1, 4, 5))
    assert gap.flatten(1).amin(1).max() < 1e-5


def boxes(crop, number, height=14, width=18, key=KEYS):
    box = resized_crop._draw_boxes(key, crop, height, width, number)
    return torch.stack([box // resized_crop.SIDE**i % resized_crop.SIDE for i in (0, 2, 1, 3)], -1)


@pytest.mark.parametrize("size", [None, 3, 7, 14, 25])
def test_boxes_are_resized_as_by_torchvision(size):
    crop, x = A.RandomResizedCrop(size), torch.tensor(PIXELS / 255).float().view(2, 20, 3, 14, 18)
    resize = torchvision_import.transforms().functional.resized_crop
    found = crop.changed(x, KEYS, Levels())
    for image, box, cut in zip(
        x.flatten(0, 1), boxes(crop, 20).flatten(0, 1), found.flatten(0, 1), strict=True
    ):
        wanted = resize(image, *box.tolist(), [size or 14, size or 18], antialias=True)
        torch.testing.assert_close(cut, wanted, rtol=0, atol=1e-5)
    assert torch.equal(crop.changed(x[1:, :5], KEYS[1:], Levels()), found[1:, :5])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "scale"), [((40, 50), (0.08, 1.0)), ((12, 90), (0.15, 0.6)), ((90, 12), (0.9, 1.0))]
)
def test_boxes_are_drawn_as_by_torchvision(shape, scale):
    crop = A.RandomResizedCrop(scale=scale)
    torch.manual_seed(0)
    draw = torchvision_import.transforms().RandomResizedCrop.get_params
    theirs = np.array([draw(torch.empty(shape), crop.scale, crop.ratio) for _ in range(1500)])
    for ours_n, theirs_n in zip(boxes(crop, 1500, *shape)[0].T, theirs.T, strict=True):
        assert ks_2samp(ours_n, theirs_n, method="asymp").pvalue > 0.005


def pooled():
    torch.manual_seed(0)
    return nn.Sequential(
        nn.Conv2d(3, 4, 3), nn.ReLU(), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(4, 3)
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("backend", "as_floats"), [("auto", False), ("loop", True), ("stacked", True), ("own", False)]
)
def test_images_on_disk_are_augmented_as_in_memory(backend, as_floats, tmp_path):
    x = (PIXELS / 60 - 2).astype(np.float32) if as_floats else PIXELS
    arrays = x[:30], LABELS[:30], x[30:], LABELS[30:]
    files = [str(tmp_path / f"{i}.npy") for i in range(4)]
    for file, array in zip(files, arrays, strict=True):
        np.save(file, array)
    augment = A.RandomCrop(1, "black"), A.RandomResizedCrop(8), A.RandomFlip()
    sim = experiment(P.IID(4), 2, rs.data.Arrays(*arrays, augment=augment), epochs=1, batch_size=3)
    sim = sim.replaced({"execution.backend": backend}, model=pooled)
    result = sim.run(None)
    assert same(sim.replaced(data=rs.data.OnDisk(*files, augment=augment)).run(None), result)
    plain = sim.replaced({"execution.backend": "loop"}).run(None)
    torch.testing.assert_close(result.model().state_dict(), plain.model().state_dict(), rtol=1e-4, atol=1e-6)
    assert not same(sim.replaced({"data.augment": augment[::2]}).run(None), result)


def test_a_size_of_crops_that_the_network_cannot_take_is_refused():
    def with_size(size):
        x = PIXELS[..., :14]
        data = rs.data.Arrays(x[:30], LABELS[:30], x[30:], LABELS[30:], augment=[A.RandomResizedCrop(size)])
        return experiment(P.IID(4), 1, data, steps=1, batch_size=3).replaced(model=rs.models.Linear())

    assert same(with_size(14).run(None), with_size(None).run(None))
    with pytest.raises(rs.ConfigError, match=r"size is 8, but .* 14 x 14\. Leave size out"):
        with_size(8).run(None)

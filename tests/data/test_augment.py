"""Random crops and flips equal a loop over images."""

import torch

from raysim._core import streams
from raysim.data.augment import crop_and_flip


def stack(clients=3, batch=17, channels=3, height=9, width=12):
    shape = (clients, batch, channels, height, width)
    return streams.normal(streams.key(1, "images"), *shape), streams.key(2, "augment", torch.arange(clients))


def test_equals_padding_cropping_and_flipping_each_image():
    x, key_C = stack()
    out = crop_and_flip(x, key_C)
    clients, batch, channels, height, width = x.shape
    assert out.shape == x.shape
    for c in range(clients):
        top = streams.integers(streams.key(key_C[c], "crop row"), 9, batch)
        left = streams.integers(streams.key(key_C[c], "crop column"), 9, batch)
        flip = streams.integers(streams.key(key_C[c], "flip"), 2, batch)
        for b in range(batch):
            padded = torch.zeros(channels, height + 8, width + 8)
            padded[:, 4:-4, 4:-4] = x[c, b]
            cut = padded[:, top[b] : top[b] + height, left[b] : left[b] + width]
            assert torch.equal(out[c, b], cut.flip(-1) if flip[b] else cut)


def test_a_client_does_not_depend_on_its_neighbours():
    x, key_C = stack()
    assert torch.equal(crop_and_flip(x, key_C)[1:2], crop_and_flip(x[1:2], key_C[1:2]))

"""Writes the files of MNIST and CIFAR."""

import hashlib
import pickle
import struct

import numpy as np

from raysim._core import streams


def pixels(purpose, *shape):
    return streams.integers(streams.key(0, purpose), 256, *shape).numpy().astype(np.uint8)


def write_idx(folder, train=30, test=12):
    """Write four IDX files: a magic number for type and axes, the lengths, the bytes."""
    folder.mkdir(parents=True)
    for part, number in (("train", train), ("t10k", test)):
        image, label = pixels(part, number, 28, 28), np.arange(number, dtype=np.uint8) % 10
        head = struct.pack(">iiii", 0x0803, number, 28, 28)
        (folder / f"{part}-images-idx3-ubyte").write_bytes(head + image.tobytes())
        (folder / f"{part}-labels-idx1-ubyte").write_bytes(
            struct.pack(">ii", 0x0801, number) + label.tobytes()
        )


def write_cifar(root, kind, monkeypatch, per_file=6):
    """Write pickled batches in the set's layout, and replace the expected checksums by theirs."""
    folder = root / kind.base_folder
    folder.mkdir(parents=True)
    fine = "fine_labels" if "100" in kind.__name__ else "labels"
    meta = {kind.meta["key"]: [f"class {i}" for i in range(100 if "100" in kind.__name__ else 10)]}

    def write(name, content):
        (folder / name).write_bytes(pickle.dumps(content))
        return hashlib.md5((folder / name).read_bytes()).hexdigest()

    for field in ("train_list", "test_list"):
        batches = [
            [name, write(name, {"data": pixels(name, per_file, 3072), fine: list(range(per_file))})]
            for name, _ in getattr(kind, field)
        ]
        monkeypatch.setattr(kind, field, batches)
    monkeypatch.setattr(kind, "meta", {**kind.meta, "md5": write(kind.meta["filename"], meta)})

"""Infers the shapes and types of a run's examples for legacy folders, which have no data_outline.json."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from raysim._core.interfaces import Data
from raysim._experiment.storage.data_outline import Array, ExampleForm
from raysim._experiment.storage.manifest import Origin
from raysim.data import CIFAR10, CIFAR100, MNIST, FashionMNIST, Text

_KIND = re.compile(r"[<>|]?([a-z])\w*(\[[\d, ]*])")  # such as float32[60, 4] or <f4[60, 4] on disk
_IMAGES: dict[type, tuple[list[int], int]] = {
    MNIST: ([1, 28, 28], 10),
    FashionMNIST: ([1, 28, 28], 10),
    CIFAR10: ([3, 32, 32], 10),
    CIFAR100: ([3, 32, 32], 100),
}


def from_origin(origin: Origin, notes: Mapping[str, Any]) -> ExampleForm | None:
    """Return the form by the shapes in the fingerprints of the data and of the network's outputs, if they have any."""
    x = _array(origin["data"]["x_test"]["kind"])
    y = _array(origin["data"]["y_test"]["kind"])
    scores = _array(origin["outputs"]["kind"])
    if x is None or y is None or scores is None:
        return None
    outputs = scores["shape"][-1] if scores["shape"] else 1
    tokens = notes.get("tokens", outputs if x["shape"] == y["shape"] else 1)
    x["below"] = tokens if isinstance(tokens, int) else len(tokens)
    y["below"] = outputs
    tokenizer = origin["experiment"]["data"].get("tokenizer")
    inputs = [x]
    if "texts" in notes and isinstance(tokenizer, dict) and tokenizer.get("mask"):
        length = max(1, x["shape"][0] // 2)
        inputs = [_integers([length], x["below"], name) for name in ("input_ids", "attention_mask")]
    standardized = isinstance(notes.get("y"), Mapping) and "std" in notes["y"]
    return ExampleForm(inputs=inputs, targets=y, outputs=outputs, categories=[], standardized=standardized)


def client_names(origin: Origin, notes: Mapping[str, Any]) -> list[str]:
    """Return the owners in the notes, if each of them was one client, in that order."""
    owners = notes.get("clients") or []
    names = owners.get("names", []) if isinstance(owners, Mapping) else owners
    by_owner = origin["experiment"]["partition"]["class"] == "ByGroup"
    all_train = origin["data"]["shares"]["kind"].endswith(f"[{len(names) + 1}]")
    return [str(name) for name in names] if by_owner and all_train else []


def of_text(text: Text, tokens: int) -> ExampleForm:
    """Return the form of a text with so many different tokens, for format 1, which recorded no shapes."""
    window = _integers([text.length], tokens)
    return _with_labels(window, window)


def of_images(data: Data | None) -> ExampleForm | None:
    """Return the form of a known set of images, for that release too; None for other data."""
    if type(data) not in _IMAGES:
        return None
    shape, classes = _IMAGES[type(data)]
    return _with_labels(Array(name="", shape=shape, dtype="float32", below=1), _integers([], classes))


def _with_labels(x: Array, y: Array) -> ExampleForm:
    return ExampleForm(inputs=[x], targets=y, outputs=y["below"], categories=[], standardized=False)


def _integers(shape: list[int], below: int, name: str = "") -> Array:
    return Array(name=name, shape=shape, dtype="int64", below=below)


def _array(kind: str) -> Array | None:
    found = _KIND.match(kind)
    if found is None:
        return None
    dtype = "float32" if found[1] == "f" else "int64"
    return Array(name="", shape=json.loads(found[2])[1:], dtype=dtype, below=1)


ANY = _with_labels(_integers([1], 1), _integers([], 1))
"""For a model that does not look at the data."""

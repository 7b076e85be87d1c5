"""Infers the shapes and types of a run's examples for legacy folders, which have no data_outline.json."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from raysim._core.interfaces import Data
from raysim._experiment.storage.data_metadata import ArraySpec, ExampleSchema
from raysim._experiment.storage.manifest import Origin
from raysim.data import CIFAR10, CIFAR100, MNIST, FashionMNIST, Text

_KIND = re.compile(r"[<>|]?([a-z])\w*(\[[\d, ]*])")  # such as float32[60, 4] or <f4[60, 4] on disk
_IMAGES: dict[type, tuple[list[int], int]] = {
    MNIST: ([1, 28, 28], 10),
    FashionMNIST: ([1, 28, 28], 10),
    CIFAR10: ([3, 32, 32], 10),
    CIFAR100: ([3, 32, 32], 100),
}


def schema_from_fingerprints(origin: Origin, notes: Mapping[str, Any]) -> ExampleSchema | None:
    """Return the form by the shapes in the fingerprints of the data and of the network's outputs, if they have any."""
    x = _parse_array_spec(origin["data"]["x_test"]["kind"])
    y = _parse_array_spec(origin["data"]["y_test"]["kind"])
    scores = _parse_array_spec(origin["outputs"]["kind"])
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
        inputs = [_integer_array_spec([length], x["below"], name) for name in ("input_ids", "attention_mask")]
    standardized = isinstance(notes.get("y"), Mapping) and "std" in notes["y"]
    return ExampleSchema(inputs=inputs, targets=y, outputs=outputs, categories=[], standardized=standardized)


def client_names_from_notes(origin: Origin, notes: Mapping[str, Any]) -> list[str]:
    """Return the owners in the notes, if each of them was one client, in that order."""
    owners = notes.get("clients") or []
    names = owners.get("names", []) if isinstance(owners, Mapping) else owners
    by_owner = origin["experiment"]["partition"]["class"] == "ByGroup"
    all_train = origin["data"]["shares"]["kind"].endswith(f"[{len(names) + 1}]")
    return [str(name) for name in names] if by_owner and all_train else []


def text_example_schema(text: Text, tokens: int) -> ExampleSchema:
    """Return the form of a text with so many different tokens, for format 1, which recorded no shapes."""
    window = _integer_array_spec([text.length], tokens)
    return _classification_schema(window, window)


def image_example_schema(data: Data | None) -> ExampleSchema | None:
    """Return the form of a known set of images, for that release too; None for other data."""
    if type(data) not in _IMAGES:
        return None
    shape, classes = _IMAGES[type(data)]
    return _classification_schema(
        ArraySpec(name="", shape=shape, dtype="float32", below=1), _integer_array_spec([], classes)
    )


def _classification_schema(x: ArraySpec, y: ArraySpec) -> ExampleSchema:
    return ExampleSchema(inputs=[x], targets=y, outputs=y["below"], categories=[], standardized=False)


def _integer_array_spec(shape: list[int], below: int, name: str = "") -> ArraySpec:
    return ArraySpec(name=name, shape=shape, dtype="int64", below=below)


def _parse_array_spec(kind: str) -> ArraySpec | None:
    found = _KIND.match(kind)
    if found is None:
        return None
    dtype = "float32" if found[1] == "f" else "int64"
    return ArraySpec(name="", shape=json.loads(found[2])[1:], dtype=dtype, below=1)


ANY = _classification_schema(_integer_array_spec([1], 1), _integer_array_spec([], 1))
"""For a model that does not look at the data."""

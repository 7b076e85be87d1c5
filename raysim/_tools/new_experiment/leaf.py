"""Propose an experiment for a data set of LEAF."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np

from raysim._core.files.suffixes import in_any_case
from raysim._core.files.tables.columns import WordColumn
from raysim._core.files.tables.formats import read_beginning
from raysim._core.files.tables.sources import Progress
from raysim._tools.new_experiment import texts
from raysim._tools.new_experiment.column_survey import SurveyedColumn
from raysim._tools.new_experiment.draft import Choice, Draft, Request, at_random, fedavg_training
from raysim.data.image_folder import is_image
from raysim.data.leaf import Leaf
from raysim.data.pixels.images import levels

_RECURRENT = [Choice("name", "CharGRU"), Choice("hidden", 64), Choice("layers", 1)]
_MODELS = {
    "femnist": [Choice("name", "CNN")],
    "celeba": [Choice("name", "CNN")],
    "shakespeare": _RECURRENT,
    "reddit": _RECURRENT,
    "sent140": texts.MODEL,
    "synthetic": [Choice("name", "MLP"), Choice("hidden", [64], "[] is a linear model")],
}


def leaf_folder(path: Path) -> Path | None:
    """Return the folder with LEAF's train and test, which is this one or its folder data; None if there is none."""
    for folder in (path, path / "data"):
        for file in _files(folder)[:1]:
            text = read_beginning(file, Progress())
            if text.lstrip().startswith("{") and any(
                f'"{key}"' in text for key in ("users", "user_data", "num_samples")
            ):
                return folder
    return None


def leaf(folder: Path, request: Request) -> Draft:
    """Propose an experiment for the folder that holds train and test."""
    tweets, dataset = _tweets_and_name(_files(folder)[0])
    fields: dict[str, Any] = {}
    if tweets:
        words = WordColumn("text", np.arange(len(tweets)), tweets)
        fields = texts.fields([SurveyedColumn("text", words)], request)
    tokenizer = fields.get("tokenizer")
    loaded = Leaf(dataset, str(folder), tokenizer=tokenizer, length=fields.get("length")).load()
    labelled = loaded.y_train.ndim == 1
    clients = request.number or len(np.unique(np.asarray(loaded.groups)))
    if request.number:
        partition, who = at_random(clients, classes=labelled)
    else:
        partition = [Choice("name", "ByGroup", "each user is a client")]
        who = f"{clients:,}, one for each user"
    data = [
        Choice("name", "Leaf"),
        Choice("dataset", dataset, "says how the examples are read"),
        Choice("folder", request.path_text(folder)),
    ]
    chosen = [
        ("format", f"LEAF, with examples like those of {dataset}"),
        ("target", "y" if labelled else "the next token"),
        ("task", f"classification, {loaded.outputs:,} classes"),
        ("clients", who),
        ("test", f"the {len(loaded.x_test):,} examples in the folder test"),
    ]
    summary = f"Learns from {len(loaded.x_train):,} examples of shape {list(loaded.x_train.shape[1:])}."
    training = fedavg_training(0.05 if labelled else 1.0, clients)
    if tokenizer:
        data.append(Choice("tokenizer", texts.as_yaml(tokenizer, request), "names the encoder too"))
        data.append(Choice("length", fields["length"], "tokens; longer texts lose their end"))
        training = texts.encoder_training(clients)
    return Draft(data, partition, _MODELS[dataset], training, summary, chosen)


def _files(folder: Path) -> list[Path]:
    return sorted((folder / "train").glob(in_any_case("[!.]*.json")))


def _tweets_and_name(file: Path) -> tuple[list[str], Any]:
    """Return the tweets in a file, if it has any, and the name of the data set whose inputs are like its own."""
    try:
        users = list(json.loads(file.read_bytes())["user_data"].values())
        name = _name(users[0]["x"])
        return [str(row[4]) for user in users for row in user["x"] if name == "sent140"], name
    except (ValueError, LookupError, TypeError, AttributeError):
        return [], "synthetic"  # Leaf says what is wrong with the file


def _name(x: list[Any]) -> str:
    if isinstance(x[0], str):
        return "celeba" if is_image(x[0]) else "shakespeare"
    if isinstance(x[0][-1], str):
        return "sent140"
    if isinstance(x[0][0], list) and isinstance(x[0][0][0], str):
        return "reddit"
    return "femnist" if len(x[0]) == 784 and levels(np.asarray(x, float)) is not None else "synthetic"

"""Readable labels for the fields of an experiment, for axes and legends."""

from __future__ import annotations

from collections.abc import Iterable

_OF_PATH = {
    "cohort": "clients per round",
    "data": "data set",
    "local.epochs": "local epochs",
    "local.steps": "local steps",
    "model.hidden": "hidden layers",
    "partition.alpha": "α of the partition",
    "rounds": "communication rounds",
    "rule.batch_size": "batch size of the rule",
    "rule.epochs": "epochs of the rule",
    "rule.lr": "learning rate of the rule",  # for most rules the server's, but not for all
    "rule.momentum": "momentum of the rule",
    "rule.server": "server optimiser",
    "rule.steps": "steps of the rule",
}
_OF_WORD = {
    "alpha": "α", "beta": "β", "beta1": "β₁", "beta2": "β₂", "delta": "δ", "eps": "ε", "epsilon": "ε", "eta": "η",
    "gamma": "γ", "kappa": "κ", "lam": "λ", "lr": "learning rate", "mu": "μ", "optimizer": "optimiser", "rho": "ρ",
    "sigma": "σ", "tau": "τ", "wd": "weight decay",
}  # fmt: skip
_OF_COMPRESSOR = {"fraction": "fraction kept", "k": "entries kept"}
_LINKS = ("uplink", "downlink")


def field_label(path: str) -> str:
    """Return the words for a dotted path: "learning rate" for "local.optimizer.lr".

    Fields that are not known here, such as those of users' parts, are called by their last name.
    """
    path = path.removesuffix(".name")
    if path in _OF_PATH:
        return _OF_PATH[path]
    above, _, name = path.rpartition(".")
    owners = above.split(".")
    if above and name.isdecimal():
        return _list_entry_label(above, int(name))
    if rate := _scheduled_learning_rate_path(owners):
        return _schedule_label(rate, name)
    if owners[:2] == ["rule", "server"]:
        return f"server {_field_name_to_words(name)}"
    if link := next((owner for owner in owners if owner in _LINKS), None):
        return f"{link} {_OF_COMPRESSOR.get(name, _field_name_to_words(name))}"
    return _field_name_to_words(name)


def field_labels(paths: Iterable[str]) -> dict[str, str]:
    """Return a different label for each path; those with the same words also say where their paths differ."""
    plain = {path: field_label(path) for path in paths}
    labels = {}
    for path, words in plain.items():
        twins = [other for other in plain if plain[other] == words]
        labels[path] = words if len(twins) == 1 else f"{words} ({_distinguishing_path(path, twins)})"
    return labels


def _distinguishing_path(path: str, twins: list[str]) -> str:
    """The path without its last name, if that is enough to tell it from its twins."""
    owners = [twin.rpartition(".")[0] for twin in twins]
    return path.rpartition(".")[0] if all(owners) and len(set(owners)) == len(owners) else path


def _field_name_to_words(name: str) -> str:
    return " ".join(_OF_WORD.get(word, word) for word in name.split("_") if word) or name


def _list_entry_label(path: str, index: int) -> str:
    """The label of an entry of a list; readers count from 1."""
    if path == "model.hidden":
        return f"width of hidden layer {index + 1}"
    return f"{field_label(path)}, entry {index + 1}"


def _scheduled_learning_rate_path(owners: list[str]) -> str:
    """The path of the learning rate whose schedule has a field with these owners; "" if there is none."""
    ends = (i + 1 for i, owner in enumerate(owners) if owner == "lr" or owner.endswith("_lr"))
    return ".".join(owners[: next(ends, 0)])


def _schedule_label(rate: str, name: str) -> str:
    words = field_label(rate)
    if name in ("lr", "then"):  # the rate that the schedule scales
        return words
    if name in ("peak", "final", "initial"):
        return f"{name} {words}"
    return f"schedule of the {words}: {_field_name_to_words(name)}"

"""Records what a run begins with: its experiment, and fingerprints of its data and network.

experiment.yaml has the experiment for users, who may edit it and run it again. ``origin`` in run.json and in each
checkpoint's manifest has it for comparisons with what the run is to continue with (``result_matching.py``).

Data and networks that no file can describe are recorded by digests of their numbers, a user's own code by a fingerprint
that covers all that the code uses. A digest notices any changed bit. But computed numbers, such as generated data or
initial weights, may differ by rounding on another kind of CPU. Sums beside the digest tell the two cases apart.
"""

from __future__ import annotations

import copy
import functools
import hashlib
import math
import os
import platform
import re
import sys
import warnings
from collections.abc import Iterable, Iterator
from dataclasses import fields
from importlib import metadata
from pathlib import Path
from typing import Any, NamedTuple, cast

import numpy as np
import torch
from torch import Tensor, nn

from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.file_array import AnyArray, FileArray
from raysim._clients.hardware import hardware_fingerprint
from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.checks.explain_layer_errors import nested_tensors
from raysim._clients.neural_network.copy_network import deep_copy
from raysim._clients.neural_network.pack_multiple_inputs import network_call_arguments, unpack
from raysim._clients.worker import WorkerSetup
from raysim._core import streams
from raysim._core.callable_components import Called, user_code_of_class
from raysim._core.common.auto_values import unmarked
from raysim._core.common.ownership import is_built_in
from raysim._core.files import path_fields
from raysim._core.files.job_input_cache import compute_once_per_job
from raysim._core.files.read_on_driver import fetch_driver_file
from raysim._core.interfaces import Data, Dataset, Model, Partition
from raysim._core.placement import SUBMITTED
from raysim._core.plugin import ConfigError, Opaque, Plugin, field_types, rebuilt_by_name
from raysim._core.seeds import AutoSeed
from raysim._core.traits import get_component_trait
from raysim._core.user_code.code_digests import compute_code_record
from raysim._core.user_code.fingerprint import fingerprint, module_name_for_digest
from raysim._core.user_code.import_paths import import_folder_of, import_path_of, is_own
from raysim._core.user_code.yaml_code_header import format_code_header
from raysim._core.values_by_client_name import client_names_of
from raysim._exchange.clock.devices import Devices
from raysim._exchange.evaluation.evaluation_settings import Evaluation
from raysim._exchange.evaluation.extra_test_sets import TestSet
from raysim._experiment import config, method_settings, secret_noise
from raysim._experiment.config.yaml_text import read_yaml, write_yaml
from raysim._experiment.migrations import table_encodings
from raysim._experiment.simulation import Simulation
from raysim._experiment.stop_rules import written
from raysim._experiment.storage.effects_of_field_changes import NO_NUMBER, has_effect
from raysim._experiment.storage.find_moved_files import read_with_moved_code, with_moved_paths
from raysim._experiment.storage.manifest import FORMAT, ArrayFingerprint, Origin
from raysim.data.common.job_data_cache import content_cache_key
from raysim.data.common.loading import load
from raysim.data.loaders import Loaders
from raysim.data.public import Public
from raysim.data.pytorch.loader_index_ranges import GivenLoaders, loader_fingerprint_arrays

READERS = ("data", "devices", "evaluation", "public")
"""Fields whose files are recorded by digests."""
HIDDEN = "in Python only"
"""Recorded in place of what no file can hold."""
CODE = "code with all it uses"
"""Field of a fingerprint of code. Earlier versions wrote "code", which covered a class alone."""

PIECE = 1 << 20
"""Bytes that are hashed and summed at once, while they are in the cache."""
FEW = 4
"""Inputs on which networks are compared."""
CLOSE = 1e-5
"""Relative difference that counts as rounding: far above the last bits, far below another random draw."""

version = functools.cache(metadata.version)
"""The version of a package, as first seen by this process."""


def origin_of(
    simulation: Simulation,
    setup: WorkerSetup,
    first: Simulation | None = None,
    data: dict[str, ArrayFingerprint] | None = None,
) -> Origin:
    """Return what a run begins with.

    Args:
        simulation: the experiment.
        setup: its data, clients and network.
        first: the experiment with the rounds and stop rules that the run began with, if it continues with others.
        data: the result of ``fingerprint_data``, if it is known.
    """
    end = {
        name: value
        for name, value in experiment_to_plain_data(first or simulation).items()
        if name in ("rounds", "stop")
    }
    return {
        "experiment": experiment_to_plain_data(simulation) | end,
        "data": (data or fingerprint_data(setup.dataset, setup.shards))
        | fingerprint_device_files(simulation.devices),
        "network": of_network(setup.module),
        "weights": fingerprint_weights(setup.module),
        "outputs": fingerprint_arrays([])
        if setup.facts.uncalled
        else fingerprint_outputs(setup.module, setup.dataset),
        "machine": machine(),
        "format": FORMAT,
        **secret_noise.key_entry(simulation),  # type: ignore[typeddict-item]
    }


# ---- experiment.yaml -------------------------------------------------------------------------------------------------


def experiment_text(simulation: Simulation) -> str:
    """Return the text of an experiment for experiment.yaml."""
    hidden = config.opaque(simulation)
    if not hidden:
        return own_code(simulation) + config.dump(simulation)
    return f"# Not complete: {', '.join(hidden)} exists in Python only.\n{comparable_yaml(simulation)}"


def own_code(simulation: Simulation) -> str:
    """Return comments on the user's own code that an experiment names: its fingerprints and folders."""
    parts = [part for part in config.own_parts(simulation) if part.path and is_own(part.thing.__module__)]
    fingerprints = {part.where: compute_code_record(part.thing) for part in parts}
    folders = {folder for part in parts if (folder := import_folder_of(part.thing))}
    if SUBMITTED in os.environ:  # the next attempt must import from its own upload
        folders.discard(os.getcwd())
    return format_code_header(fingerprints, sorted(folders))


def with_versions(text: str) -> str:
    """Return the text of an experiment below a comment with the versions that run it."""
    return (
        f"# raysim {version('raysim')}, torch {version('torch')}, Python {platform.python_version()}\n{text}"
    )


def replace_rounds_and_stops(text: str, simulation: Simulation) -> str:
    """Return the text of experiment.yaml with other rounds and stop rules.

    Args:
        text: of the file.
        simulation: the experiment that has them.
    """
    tree, now = (read_yaml(t, "experiment.yaml") for t in (text, experiment_text(simulation)))
    if not isinstance(tree, dict) or "rounds" not in tree:  # earlier releases wrote only the comment
        return text
    ends = {name: now[name] for name in ("rounds", "stop") if tree.get(name, []) != now[name]}
    comments = "".join(line for line in text.splitlines(keepends=True) if line.startswith("#"))
    return comments + write_yaml(tree | ends) if ends else text


def comparable_yaml(value: Any) -> str:
    """Return YAML that is the same for equal things and differs for others.

    Args:
        value: an experiment, or plain data with parts of experiments in it.
    """
    return write_yaml(_with_fingerprints(value, Plugin))


def _with_fingerprints(value: Any, hint: Any) -> Any:
    """Return a value as plain data, with a fingerprint in place of each object that YAML cannot hold."""
    value = unmarked(value)
    if isinstance(value, AutoSeed):
        return int(value)
    if Opaque in getattr(hint, "__metadata__", ()) and value is not None:
        return compute_code_record(value)
    if isinstance(value, Plugin) and not rebuilt_by_name(value):
        return compute_code_record(value)
    if isinstance(value, Plugin):
        hints = field_types(type(value))
        name = compute_code_record(type(value).thing) if isinstance(value, Called) else type(value).__name__
        if isinstance(value, Loaders):  # the fingerprint of a DataLoader leaves out torch's own data sets
            name += f" {digest_loaders(value)}"
        return {"name": name} | {n: _with_fingerprints(getattr(value, n), h) for n, h in hints.items()}
    if isinstance(value, (tuple, list)):
        return [_with_fingerprints(part, Plugin) for part in value]
    if isinstance(value, dict):
        return {str(key): _with_fingerprints(part, Plugin) for key, part in value.items()}
    return (
        value if value is None or isinstance(value, (bool, int, float, str)) else compute_code_record(value)
    )


def parse_experiment(text: str, place: Any) -> Simulation:
    """Return the experiment of a run, with the new places of files and code that have moved with its folder.

    Args:
        text: the run's experiment.yaml.
        place: the run's folder.

    Raises:
        ConfigError: the text is not an experiment, or one of a version of raysim with other parts.
    """
    try:
        simulation = with_moved_paths(read_with_moved_code(Simulation.from_yaml, text, place), place)
    except ConfigError as error:
        wrote, here = re.match(r"# raysim (\S+),", text), version("raysim")
        other = f" raysim {wrote[1]} wrote it, and this is {here}." if wrote and wrote[1] != here else ""
        raise ConfigError(f"{place}/experiment.yaml cannot be read: {error}{other}") from None
    return with_settings_of_run(simulation, text, place)


def with_settings_of_run(simulation: Simulation, text: str, place: Any) -> Simulation:
    """Return an experiment in which the settings that were not given are those in a run's experiment.yaml."""
    simulation = table_encodings.with_noted_encoding(simulation, place)
    return method_settings.with_stored_settings(simulation, read_yaml(text, "experiment.yaml"))


def data_paths(simulation: Simulation) -> list[str]:
    """Return the paths of the files whose content a run records by digests, as given and absolute."""
    readers = (getattr(simulation, name) for name in READERS)
    paths = [path for part in readers if part is not None for path in path_fields.paths_in_experiment(part)]
    paths = [
        path for path in paths if path != pretrained_network_folder(simulation)
    ]  # no digest of the data covers that
    return [*paths, *(str(Path(path).absolute()) for path in paths)]


def pretrained_network_folder(simulation: Simulation) -> str | None:
    """Return the tokenizer's folder if a pretrained network is loaded from it too."""
    if not get_component_trait(getattr(simulation.model, "model", simulation.model), "from_tokenizer_folder"):
        return None
    return getattr(getattr(simulation.data, "tokenizer", None), "folder", None)


# ---- the experiment in the manifests ---------------------------------------------------------------------------------


def experiment_to_plain_data(simulation: Simulation) -> dict[str, Any]:
    """Return an experiment as plain data, even if some of its parts exist in Python only."""
    tree = cast("dict[str, Any]", component_to_plain_data(simulation)) | {"stop": written(simulation.stop)}
    return {
        name: value for name, value in tree.items() if name != "class" and not has_effect(name, NO_NUMBER)
    }


def component_to_plain_data(value: Any) -> Any:
    """Return the value of a field as ``experiment_to_plain_data`` has it."""
    value = unmarked(value)
    if isinstance(value, AutoSeed):
        return int(value)
    if isinstance(value, np.generic):
        value = value.item()
    if isinstance(value, Plugin):
        hints = field_types(type(value))
        hidden = [name for name in hints if Opaque in getattr(hints[name], "__metadata__", ())]
        parts = {f.name: getattr(value, f.name) for f in fields(cast("Any", value))}
        digested = isinstance(
            value, (Data, Model, Partition, TestSet, Public)
        )  # what they make is compared, not their code
        plain = {
            n: _describe_opaque(v, digested) if n in hidden and v is not None else component_to_plain_data(v)
            for n, v in parts.items()
        }
        thing = user_code_of_class(type(value)) if rebuilt_by_name(value) else value
        return {"class": type(value).__qualname__, **_user_code_fingerprint(thing), **plain}
    if isinstance(value, (list, tuple)):
        return [component_to_plain_data(item) for item in value]
    if isinstance(value, dict):
        return [[str(key), component_to_plain_data(value[key])] for key in sorted(value, key=str)]
    return value if value is None or isinstance(value, (str, bool, int, float)) else HIDDEN


def _describe_opaque(value: Any, digested: bool) -> Any:
    """Describe an object that YAML cannot hold by its import path, if it has one, and its code's fingerprint."""
    if names := client_names_of(value):  # digests of the data leave them out
        return {"class": HIDDEN, "names": fingerprint(names)}
    if digested and isinstance(value, nn.Module):  # its outputs do not show what it does only in training
        kinds = tuple(
            dict.fromkeys(type(layer) for layer in value.modules() if is_own(type(layer).__module__))
        )
        return {"class": HIDDEN, **_user_code_fingerprint(kinds)} if kinds else HIDDEN
    path = _path(value)
    return HIDDEN if path is None and digested else {"class": path or HIDDEN, **_user_code_fingerprint(value)}


def _path(value: Any) -> str | None:
    """Return the import path. Modules may have another name in another script (see ``diff_ignoring_module_names``)."""
    module = getattr(value, "__module__", None)
    name = getattr(value, "__qualname__", "<")
    recorded = module_name_for_digest(module) if isinstance(module, str) else None
    if module == "__main__" != recorded and "<" not in name:
        return f"{recorded}:{name}"
    return import_path_of(value) if recorded == module else None


def _user_code_fingerprint(thing: Any) -> dict[str, str]:
    """Return a fingerprint of a user's own class or function."""
    if is_built_in(thing):
        return {}
    python = f"Python {sys.version_info.major}.{sys.version_info.minor}"  # each compiles to other bytecode
    return {f"{CODE} ({python})": compute_code_record(thing)}


def has_user_code(recorded: Any) -> bool:
    """Return whether a part, as ``experiment_to_plain_data`` recorded it, has a user's class or function in it."""
    if isinstance(recorded, dict):
        return any(name.startswith("code ") or has_user_code(value) for name, value in recorded.items())
    return isinstance(recorded, list) and any(map(has_user_code, recorded))


# ---- data and network ------------------------------------------------------------------------------------------------


def fingerprint_arrays(arrays: Iterable[AnyArray]) -> ArrayFingerprint:
    """Return a fingerprint: shapes and types, a digest of the bytes, and for floats their number, sum and squared sum.

    Arrays on disk are not computed, so that they cannot differ by rounding. Their type is written in another way.
    """
    digest = hashlib.sha256()
    kinds = []
    sums = np.zeros(3)
    for array in arrays:
        if isinstance(array, FileArray):
            kinds.append(f"{array.dtype.str}{list(array.shape)} on disk")
            digest.update(array.digest())
            continue
        kinds.append(f"{array.dtype}{list(array.shape)}")
        for piece in _flat_chunks(array):
            digest.update(piece.view(np.uint8).data)
            if piece.dtype.kind == "f":
                with np.errstate(over="ignore", invalid="ignore"):
                    sums += np.array([len(piece), float(piece.sum()), float(np.vdot(piece, piece))])
    finite = np.nan_to_num(sums).tolist()  # JSON has no NaN or infinities
    return {"kind": " ".join(kinds), "digest": digest.hexdigest(), "sums": finite}


def fingerprints_nearly_equal(then: ArrayFingerprint, now: ArrayFingerprint) -> bool:
    """Return whether two fingerprints are of the same numbers up to rounding."""
    if then["kind"] != now["kind"] or len(then["sums"]) != len(now["sums"]):
        return False
    if then["digest"] == now["digest"]:
        return True
    if "float" not in then["kind"]:
        return False
    number, _, squares = now["sums"]
    apart = np.abs(np.subtract(then["sums"], now["sums"]))
    return bool((apart <= CLOSE * np.array([0, math.sqrt(number * squares), squares])).all())


def _flat_chunks(array: np.ndarray) -> Iterator[np.ndarray]:
    """Yield the array in flat pieces."""
    if not array.size:
        return
    rows = array.reshape(1) if array.ndim == 0 else array
    step = max(1, PIECE // max(1, rows[0].nbytes))
    for begin in range(0, len(rows), step):
        yield np.ascontiguousarray(rows[begin : begin + step]).reshape(-1)


def fingerprint_data(dataset: Dataset, shards: Shards) -> dict[str, ArrayFingerprint]:
    """Return fingerprints of the data's arrays, the training ones in the clients' order, and of the clients' shares."""
    named = {name: getattr(dataset, name) for name in ("x_train", "y_train", "x_test", "y_test")}
    prints = {
        name: fingerprint_arrays([array]) for name, array in (named | {"shares": shards.start_N}).items()
    }
    if isinstance(dataset.items, GivenLoaders):
        prints["x_train"] = fingerprint_arrays(
            [dataset.x_train, *loader_fingerprint_arrays(dataset.items.train.given)]
        )
    if dataset.x_public is not None:
        prints["public"] = fingerprint_arrays(
            array for array in (dataset.x_public, dataset.y_public) if array is not None
        )
    for first, changes in dataset.from_round.items():
        for name in sorted(named.keys() & changes.keys()):
            prints[f"{name} from round {first + 1}"] = fingerprint_arrays([changes[name]])
    for name, further in dataset.test_sets.items():
        prints |= {
            f"x of {name}": fingerprint_arrays([further.x]),
            f"y of {name}": fingerprint_arrays([further.y]),
        }
    return prints


def digest_loaders(data: Loaders) -> str:
    """Return a digest of the settings and first examples of a user's loaders."""
    given = [getattr(data, name) for name in field_types(type(data))]
    return fingerprint_arrays(loader_fingerprint_arrays(given))["digest"][:16]


class FileDigests(NamedTuple):
    """Digests of the content of a data set's files: of the examples, and of their owners."""

    examples: str
    owners: str

    @classmethod
    def of(cls, dataset: Dataset) -> FileDigests:
        """Return those of loaded data."""
        examples = fingerprint_arrays([dataset.x_train, dataset.y_train, dataset.x_test, dataset.y_test])
        owners = fingerprint_arrays([] if dataset.groups is None else [dataset.groups])
        return cls(examples["digest"], owners["digest"])


def file_digests(data: Data) -> FileDigests | None:
    """Return digests of the content of a data set's files; None if the data are not from files."""
    if not path_fields.paths_in_experiment(data):
        return None
    return compute_once_per_job(content_cache_key("digests", data), lambda: FileDigests.of(load(data)))


def digest_example_files(data: Data) -> str | None:
    """Return the digest of the examples alone."""
    digests = file_digests(data)
    return None if digests is None else digests.examples


def digest_test_files(evaluation: Evaluation, public: Public | None = None) -> str | None:
    """Return a digest of the files of further test sets and public data; None if they have none."""
    sets = [*evaluation.test_sets, public] if public else evaluation.test_sets
    digests = [digest_example_files(each.data) for each in sets if each.data is not None]
    for path in (each.path for each in sets if each.path is not None):
        places = path_fields.require_matching_files(path, "Give the file that the test set is in.")
        files = [file for place in places for file in (place, *sorted(place.rglob("*"))) if file.is_file()]
        digests.append(fingerprint_arrays(np.fromfile(file, np.uint8) for file in files)["digest"])
    return " ".join(filter(None, digests)) or None


def fingerprint_device_files(devices: Devices | None) -> dict[str, ArrayFingerprint]:
    """Return the fingerprint of files about devices as "devices"; nothing if there are none."""
    files = [] if devices is None else path_fields.paths_in_experiment(devices)
    if not files:
        return {}
    advice = "Give the table that the experiment's devices are in."
    return {
        "devices": fingerprint_arrays(
            np.fromfile(fetch_driver_file(file, advice), np.uint8) for file in files
        )
    }


def fingerprint_weights(module: nn.Module) -> ArrayFingerprint:
    """Return the fingerprint of a network's first weights, including frozen ones and buffers."""
    return fingerprint_arrays(
        _tensor_to_numpy(value) for value in module.state_dict().values() if isinstance(value, Tensor)
    )


def _tensor_to_numpy(value: Tensor) -> np.ndarray:
    value = value.detach().cpu().contiguous()
    if value.dtype in (torch.bfloat16, torch.complex32) or value.is_quantized:  # types that numpy lacks
        return value.reshape(-1).view(torch.uint8).numpy()
    return value.numpy()


def is_same_network(then: Origin, module: nn.Module) -> bool:
    """Compare a network with a run's digest. That of releases up to format 4 covers a pretrained network's path."""
    tokenizer = then["experiment"]["data"].get("tokenizer")
    folder = tokenizer.get("folder") if isinstance(tokenizer, dict) else None
    return any(of_network(module, source) == then["network"] for source in ("", None, folder))


def of_network(module: nn.Module, source: str | None = "") -> str:
    """Return a digest of a network's layers, their plain settings, and the names and shapes of its parameters.

    Args:
        module: the network.
        source: replaces the path from which transformers loaded it; None keeps that.
    """
    words = [
        f"{name}:{type(layer).__qualname__}:{_layer_settings(layer, source)}"
        for name, layer in module.named_modules()
    ]
    words += [f"{name}:{tuple(p.shape)}:{p.requires_grad}" for name, p in module.named_parameters()]
    return hashlib.sha256("\n".join(words).encode()).hexdigest()


def _layer_settings(layer: nn.Module, source: str | None) -> list[tuple[str, object]]:
    plain = (int, float, bool, str)
    public = [(name, value) for name, value in vars(layer).items() if not name.startswith("_")]
    if source is not None:
        public = [(name, source if name == "name_or_path" and value else value) for name, value in public]
    return sorted((n, v) for n, v in public if type(v) in plain and n != "training")


def fingerprint_outputs(module: nn.Module, dataset: Dataset) -> ArrayFingerprint:
    """Return the fingerprint of a network's outputs for a few test examples.

    Args:
        module: the network, as initialised. It is not changed.
        dataset: the data.
    """
    few = torch.from_numpy(np.array(dataset.x_test[:FEW]))
    args, named = network_call_arguments(unpack(few, dataset.inputs) if dataset.inputs else {"": few})
    try:
        own = deep_copy(module)  # which the network's functions may change
        # Functions that the network holds still refer to ``own``, which is in training mode. Earlier versions computed
        # the outputs that they recorded in this way.
        copied = copy.deepcopy(own).eval()
        with torch.no_grad(), torch_generator.seeded(streams.key(0, "outputs")), warnings.catch_warnings():
            warnings.simplefilter("ignore")
            return fingerprint_arrays(map(_tensor_to_numpy, nested_tensors(copied(*args, **named))))
    except Exception:  # a network that fails is reported when it is trained
        return fingerprint_arrays([])


def machine() -> dict[str, str]:
    """Return what the last bits of computed data and weights depend on."""
    return hardware_fingerprint.kernels() | {
        "threads": os.environ.get("OMP_NUM_THREADS", str(os.cpu_count()))
    }

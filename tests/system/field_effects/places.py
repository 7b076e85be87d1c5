"""Tiny experiments, and a place in them for each kind of part."""

import dataclasses
import functools
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd
import torch

import raysim as rs
from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.pack_multiple_inputs import unpack
from raysim._core.client_kinds import ModelWithKinds
from raysim._core.placement import Placement
from raysim._experiment import config
from raysim._experiment.component_compatibility import warn_of_unused_fields
from tests.support.experiments import needs_of

D, R, SGD = rs.devices, rs.rules, rs.optimizers.SGD
RNG = np.random.default_rng(0)
LABELS = RNG.integers(0, 3, 150)
PIXELS = (RNG.integers(0, 200, (150, 1, 4, 4)) + 25 * LABELS[:, None, None, None]).astype(np.uint8)
ARRAYS = {"x_train": PIXELS[:120], "y_train": LABELS[:120], "x_test": PIXELS[120:], "y_test": LABELS[120:]}
UNEQUAL = rs.Devices(speed=D.Tiers((1.0, 0.45, 0.2), (0.34, 0.33, 0.33)), up=4000.0, down=4000.0)


def experiment(rule=None, **fields):
    """Six unequal clients with images of 16 pixels, and local training that the rule accepts."""
    rule = rule or R.Averaging()
    local = {"optimizer": {"name": "SGD", "lr": 0.1}, "steps": 3, "batch_size": 4, **rule.local_needs}
    if local["optimizer"]["name"] == "Armijo":  # so long that it has to search
        local["optimizer"] = {"name": "Armijo", "lr": 30.0}
    given = {
        "data": rs.data.Arrays(**ARRAYS),
        "partition": rs.partitions.Sizes(6, exponent=0.5),
        "model": rs.models.MLP(hidden=(4,), activation="tanh"),
        "local": config.build(rs.Local, local, ""),
        "rule": rule,
        "rounds": 12 if not rule.waits else 5 if rule.two_level_groups else 3,  # the top must update twice
        "devices": None if rule.waits else UNEQUAL,
        "execution": rs.Execution(form="inplace"),
        "placement": Placement(device="cpu"),
    }
    return rs.Simulation(**(given | needs_of(rule) | fields))


# ---- what is seen of an experiment: a list of arrays and texts ---------------------------------------------------


def _columns(table):
    return [] if table is None else [v for name in table if name != "seconds" for v in (name, table[name])]


def run(simulation, folder=None):
    result = simulation.run(folder)
    record = result.cohort() if simulation.record else None
    return [result.status, result.x_P, *_columns(result.metrics), *_columns(record)]


def files(simulation):
    with tempfile.TemporaryDirectory() as folder:
        seen = run(simulation, Path(folder, "run"))
        return [*seen, *sorted(str(path.relative_to(folder)) for path in Path(folder).rglob("*"))]


def loaded(data):
    dataset = data.load()
    arrays = [getattr(dataset, name)[:] for name in ("x_train", "y_train", "x_test", "y_test")]
    inputs = torch.from_numpy(arrays[0][:4].copy())[None]
    changed = dataset.augment and dataset.augment(inputs, torch.zeros(1, dtype=torch.int64))
    return [*arrays, changed, dataset.groups, repr((dataset.outputs, dataset.loss, dataset.inputs))]


def computed(model):
    """A network's trained parameters, and its outputs in training after all of them have moved."""
    if isinstance(model, ModelWithKinds):
        return run(experiment(model=model))
    words = type(model).__name__ in ("CharGRU", "CharLSTM", "Decoder", "Transformer")
    table = type(model).__name__ == "Tabular"
    data = rs.data.Text(_text(), length=8) if words else _images(32)
    data = rs.data.Table(**_table(), encode="integers") if table else data
    data = rs.data.Teacher(examples=20, test=10) if type(model).__name__ == "TwoLayer" else data
    dataset = data.load()
    simulation = experiment(data=data, model=model)
    warn_of_unused_fields(simulation)
    network = simulation.initial_model(dataset).train()
    x = torch.from_numpy(dataset.x_train[:2])
    with torch.no_grad(), torch_generator.seeded(torch.tensor(0)):
        trained = [p.add_(0.01) for p in network.parameters() if p.requires_grad]
        shapes = repr([p.shape for p in trained])
        return [shapes, network(**unpack(x, dataset.inputs)) if table else network(x)]


# ---- files of data sets ----------------------------------------------------------------------------------------------


@functools.cache
def _folder():
    return tempfile.TemporaryDirectory()


def _file(name):
    path = Path(_folder().name, name)
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def _images(size):
    x = np.random.default_rng(0).integers(0, 255, (6, 3, size, size), np.uint8)
    return rs.data.Arrays(x, np.arange(6) % 3, x, np.arange(6) % 3)


def _text():
    _file("text.txt").write_text("Thé cat, and the dog; " * 20 + "a bird flew by. " * 30, encoding="utf-8")
    return str(_file("text.txt"))


def _table():
    rng = np.random.default_rng(0)
    columns = {"a": rng.normal(size=60).round(2), "b": rng.integers(0, 3, 60), "c": list("xyz") * 20}
    columns |= {
        "y": rng.integers(0, 4, 60),
        "z": rng.normal(size=60),
        "site": np.repeat([0, 1, 2], [30, 27, 3]),
    }
    columns["a"][::7] = np.nan
    pd.DataFrame(columns).to_csv(_file("table.csv"), index=False)
    return {"path": str(_file("table.csv")), "y": "y", "clients": "site", "missing": "mean"}


def _npz():
    np.savez(_file("arrays.npz"), **ARRAYS)
    return {"path": str(_file("arrays.npz"))}


def _on_disk():
    for name, array in ARRAYS.items():
        np.save(_file(f"{name}.npy"), array)
    return {name: str(_file(f"{name}.npy")) for name in ARRAYS}


def _corpus():
    np.random.default_rng(0).integers(0, 50, 2000).astype(np.uint16).tofile(_file("tokens.bin"))
    return {"path": str(_file("tokens.bin")), "vocabulary": 50, "length": 8, "test_tokens": 64}


def _image_folder():
    from PIL import Image

    for i, pixels in enumerate(np.random.default_rng(0).integers(0, 255, (24, 6, 6, 3), np.uint8)):
        Image.fromarray(pixels).save(_file(f"images/class{i % 2}/{i}.png"))
    return {"folder": str(_file("images")), "train": ".", "test": 0.25}


def _torch_dataset():
    pairs = torch.utils.data.TensorDataset(torch.from_numpy(PIXELS[:12]), torch.from_numpy(LABELS[:12]))
    return {"train": pairs, "test": pairs}


def _devices():
    rows = {"client": range(6), "fast": [1, 2, 3, 4, 5, 6], "slow": [0.5, 0.4] * 3, "other": range(6)[::-1]}
    pd.DataFrame(rows).to_csv(_file("devices.csv"), index=False)
    return {"path": str(_file("devices.csv")), "column": "fast"}


def _trace():
    rows = {"client": range(6), "start": [0] * 6, "end": [4, 5, 6, 7, 8, 9]}
    pd.DataFrame(rows).to_csv(_file("trace.csv"), index=False)
    return {"path": str(_file("trace.csv"))}


SMALL = {"examples": 40, "test": 20}
STARTS = {
    "Arrays": ARRAYS,
    "ComponentDecoupled": SMALL,
    "Corpus": _corpus,
    "GaussianRegression": SMALL,
    "ImageFolder": _image_folder,
    "Logistic": SMALL | {"clients": 4},
    "Npz": _npz,
    "OnDisk": _on_disk,
    "Table": _table,
    "Teacher": SMALL,
    "Text": lambda: {"path": _text(), "length": 8},
    "TorchDataset": _torch_dataset,
    "UnitSphere": {"data": rs.data.Digits()},
    "IID": {"clients": 6},
    "ByGroup": {},
    "Dirichlet": {"clients": 6, "alpha": 0.5, "min_examples": 8},
    "LabelShards": {"clients": 6},
    "Shared": {"clients": 6},
    "Sizes": {"clients": 6},
    "SortedMix": {"clients": 6},
    "CharGRU": {"hidden": 8},
    "CharLSTM": {"hidden": 8},
    "DenseNet": {"blocks": (1, 1)},
    "ResNet": {"depth": 20, "groups": 4},
    "Transformer": {"width": 16},
    "Words": {"size": 20},
    "Constant": {"lr": 0.1},
    "Cosine": {"lr": 0.1, "rounds": 4},
    "InverseSqrt": {"lr": 0.1},
    "Layers": {"lr_factor": 0.5},
    "DPSGD": {"clip": 0.1, "noise_multiplier": 1.0},
    "Step": {"lr": 0.1, "every": 1},
    "WarmUp": {"rounds": 2, "then": 0.1},
    "ErdosRenyi": {"probability": 0.7},
    "RandomRegular": {"degree": 3},
    "Bucketing": {"aggregator": rs.aggregators.Median()},
    "CenteredClipping": {"radius": 0.05},
    "Krum": {"byzantine": 1},
    "TrimmedMean": {"trim": 1},
    "Bulyan": {"byzantine": 0},
    "Backdoor": {"hostile": 0.3, "trigger": 2, "at": (1, 1), "shape": (4, 4)},
    "Column": _devices,
    "Pareto": {"cap": 2.0},
    "Diurnal": {"on": 8.0, "spread": 6.0, "day": 16.0},
    "Sessions": {"on": 8.0, "off": 4.0},
    "Trace": _trace,
    "Deadline": {"seconds": 8.0, "at_least": 2},
    "Adversarial": {"radius": 0.3, "steps": 2},
    "TopKAccuracy": {"k": 1},
    "Armijo": {"lr": 30.0},
    "Chosen": {"clients": (0,), "value": 0.1},
    "FedGA": {"beta": 0.5},
    "GossipAGA": {"topology": rs.topologies.Ring(), "period": 1},
    "Graph": {"edges": [(i, (i + 1) % 6) for i in range(6)]},
    "MajorityVote": {"vote": rs.compressors.Sign(scale="row"), "lr": 0.01},
    "Oort": {"window": 2, "decay": 0.7, "least": 0.3, "seconds": 2.0},
    "PowerOfChoice": {"candidates": 6},
    "RandomK": {"fraction": 0.25},
    "Stop": {"patience": 2, "metric": "train_loss", "min_change": 0.2},
    "Leader": {"pull": 0.2, "global_pull": 0.1, "groups": 2},
}
"""Fields of parts whose own examples are missing, large, or without consequence in so short a run."""


def start_of(cls):
    start = STARTS.get(cls.__name__)
    return start() if callable(start) else start


# ---- places ----------------------------------------------------------------------------------------------------------


def _local(**fields):
    base = experiment()
    return base.replaced(local=dataclasses.replace(base.local, **fields))


def _with_loss(loss):
    real = isinstance(loss, rs.losses.Huber)
    data = rs.data.Teacher(examples=60, test=20) if real else rs.data.Arrays(**ARRAYS)
    return run(experiment(data=data, loss=loss, execution=rs.Execution()))


def _with_rule(rule):
    """With personal models measured, and with ReLU, whose gradients have zeros."""
    if isinstance(rule, (R.HeteroFL, R.FjORD)):
        model = rs.models.Widths(rs.models.MLP(hidden=(8,)))
        return run(experiment(rule, model=model, partition=rs.partitions.Dirichlet(6, alpha=0.3)))
    return run(
        experiment(rule, model=rs.models.MLP(hidden=(4,)), evaluation=rs.Evaluation(test=0.2 * rule.personal))
    )


def _split(partition):
    data = rs.data.Logistic(examples=200, test=20) if isinstance(partition, rs.partitions.ByGroup) else None
    simulation = experiment(data=data or rs.data.Arrays(**ARRAYS), partition=partition)
    dataset, _ = simulation.load()
    return [*simulation.split(simulation.data.load()), dataset.x_train, dataset.y_train]


def _timed(**fields):
    return run(experiment(devices=dataclasses.replace(UNEQUAL, **fields), record="clients"))


def _on_uplink(part):
    return run(experiment(uplink=(part,)))


def _selecting(part):
    partition = rs.partitions.Sizes(24, 0.5)
    return run(experiment(selection=part, partition=partition, cohort=4, devices=UNEQUAL, rounds=12))


PLACES = {
    "data": loaded,
    "partition": _split,
    "tokenizer": lambda part: loaded(rs.data.Text(_text(), length=4, tokenizer=part)),
    "augmentation": lambda part: run(experiment(data=rs.data.Arrays(**ARRAYS, augment=(part,)))),
    "model": computed,
    "optimizer": lambda part: run(_local(optimizer=part)),
    "schedule": lambda part: run(_local(optimizer=SGD(lr=part))),
    "rule": _with_rule,
    "topology": lambda part: run(experiment(R.StochasticGradientPush(part))),
    "aggregator": lambda part: run(experiment(R.Robust(part))),
    "attack": lambda part: run(experiment(uplink=(part,), cohort=4, rounds=4)),
    "privacy": _on_uplink,
    "compressor": _on_uplink,
    "distribution": lambda part: _timed(speed=part),
    "availability": lambda part: _timed(availability=part),
    "waiting": lambda part: run(experiment(devices=UNEQUAL, waiting=part)),
    "selection": _selecting,
    "objective": lambda part: run(_local(objective=part)),
    "probe": lambda part: run(experiment(probes=(part,))),
    "loss": _with_loss,
    "metric": lambda part: run(experiment(evaluation=rs.Evaluation(metrics=(part,)))),
    "Layers": lambda part: run(_local(layers=(part,))),
    "DPSGD": lambda part: run(experiment(execution=rs.Execution()).replaced({"local.privacy": part})),
    "TestSet": lambda part: run(experiment(evaluation=rs.Evaluation(test_sets=(part,)))),
    "Public": lambda part: run(experiment(R.FedMD(pretrain=1), public=part)),
    "Stop": lambda part: run(experiment(stop=(part,), rounds=12)),
}
"""By kind of part: what is seen of an experiment that has the part."""

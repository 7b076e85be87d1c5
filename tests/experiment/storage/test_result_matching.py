"""One answer to "is this the same experiment?", for each field and for everything that stores results."""

import dataclasses
import json
import shutil
import warnings

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, Subset, TensorDataset

import raysim as rs
from raysim._experiment.storage.effects_of_field_changes import EFFECTS, NO_NUMBER, fields_without_effects
from raysim._experiment.storage.input_digests import DigestCache
from raysim._experiment.storage.result_matching import ExperimentRecord
from raysim._tools.planning.measure_rounds import calibrate
from tests.compatibility.sweeps.make_wrong import on_loaders
from tests.tuning.parts import tiny

pytestmark = pytest.mark.usefixtures("blank_figures")

BASE = tiny(cohort=1, rounds=2, devices=rs.Devices(step_seconds=1.0))
STEPS = {"local.steps": [2]}
ALL = "resume read study sweep plan"
CHANGES = {
    "data": (rs.data.Digits(test=99), ""),
    "partition": (rs.partitions.IID(clients=4), ""),
    "model": (rs.models.Linear(bias=False), ""),
    "loss": (rs.losses.Focal(), ""),
    "local": (rs.Local(rs.optimizers.SGD(lr=0.2), steps=2, batch_size=8), ""),
    "keep": (("*bias",), ""),
    "rule": (rs.rules.FedProx(mu=0.1), ""),
    "uplink": ((rs.compressors.TopK(fraction=0.5),), ""),
    "downlink": (rs.compressors.TopK(fraction=0.5), ""),
    "cohort": (1.0, "plan"),  # all clients for one; a plan scales to other cohorts
    "devices": (rs.Devices(step_seconds=2.0), ""),
    "waiting": (rs.devices.Deadline(seconds=9.0), ""),
    "rounds": (3, "resume read plan"),
    "stop": ((rs.Stop(patience=5, validate=False),), "resume read plan"),
    "seed": (1, ""),
    "evaluate_every": (2, "plan"),
    "evaluation": (rs.Evaluation(validation=0.2), ""),
    "checkpoint_every": (1, ALL),
    "probes": ((rs.probes.GradientVariance(),), ""),
    "loggers": ((), ALL),  # any logger needs its package; tests/loggers resumes with others
    "execution": (rs.Execution(form="loop"), "resume"),  # whose checkpoint has the form
    "placement": (rs.Placement(wait=7), ALL),
    "name": ("other", ALL),
    "keep_checkpoints": (3, ALL),
    "record": ("clients", ALL),
    "selection": (rs.selection.RoundRobin(), ""),
    "checkpoint_seconds": (5.0, ALL),
    "public": (0.1, ""),
}
"""Another value for each field, and who uses what it has stored in spite of it."""


def test_every_field_has_an_effect():
    assert set(EFFECTS) == set(CHANGES) == {field.name for field in dataclasses.fields(rs.Simulation)}


def test_a_field_without_an_effect_always_counts():
    later = dataclasses.make_dataclass(
        "Later", [("new", int, 0)], bases=(rs.Simulation,), frozen=True, kw_only=True
    )
    assert "new" in fields_without_effects(later(**vars(BASE)), NO_NUMBER)


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    place = tmp_path_factory.mktemp("stored")
    BASE.run(place / "run")
    rs.Study("s", {"one": BASE}).run(place / "study")
    rs.tuning.sweep(BASE, STEPS, folder=place / "sweep")
    calibration = calibrate(BASE, ray=False, seconds=0.0)
    calibration.save(place / "plan.json")
    return place, type(calibration)


@pytest.mark.slow
@pytest.mark.parametrize("field", CHANGES)
def test_who_accepts_another_value(stored, field, tmp_path):
    place, other = shutil.copytree(stored[0], tmp_path / "copy"), BASE.replaced(**{field: CHANGES[field][0]})

    def sweep():
        lines = []
        rs.tuning.sweep(other, STEPS, folder=place / "sweep", resume=True, tell=lines.append)
        return not any(line.startswith("1/1") for line in lines)

    users = {
        "read": lambda: rs.Result.read(place / "run", other),
        "resume": lambda: rs.resume(place / "run", other.replaced(rounds=other.rounds + 1)),
        "study": lambda: rs.Study("s", {"one": other}).read(place / "study"),
        "sweep": sweep,
        "plan": lambda: stored[1].read(place / "plan.json", other),
    }
    accepted = set()
    for name, use in users.items():
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            try:
                accepted |= {name} if use() else set()
            except rs.ConfigError:
                continue
    assert accepted == set(CHANGES[field][1].split())


def key(simulation):
    """As a later process reads it from a file."""
    written = json.dumps(ExperimentRecord.of(simulation, DigestCache()).to_json())
    record = ExperimentRecord(**json.loads(written))
    assert record.differences(simulation, digests=DigestCache()) == []
    return record.key


def test_a_record_leaves_out_defaults_so_that_new_fields_do_not_change_it():
    fields = ExperimentRecord.of(tiny(name="n", evaluate_every=1), DigestCache()).fields
    assert set(fields) == {"data", "partition", "model", "local", "rounds"}
    assert fields["local"]["optimizer"] == {"name": "SGD", "lr": 0.1}


def test_a_file_counts_by_its_content(tmp_path):
    def on_file(name, shift):
        x, y = np.arange(24, dtype=np.float32).reshape(12, 2) + shift, np.arange(12) % 2
        np.savez(tmp_path / name, x_train=x, y_train=y, x_test=x, y_test=y)
        return tiny(data=rs.data.Npz(str(tmp_path / name)))

    def read():
        return dict(np.load(tmp_path / "a.npz"))

    first, by_function = key(on_file("a.npz", 0)), key(tiny(data=read))
    assert key(on_file("b.npz", 0)) == first
    assert key(tiny(data=read)) == by_function
    assert key(on_file("a.npz", 1)) != first
    assert key(tiny(data=read)) != by_function


@pytest.mark.parametrize(
    "data",
    [
        lambda sets: rs.data.Loaders([DataLoader(each, 8) for each in sets]),
        lambda sets: rs.data.TorchDataset(sets),
    ],
)
def test_the_last_example_inside_torchs_wrappers_counts(data):
    def wrapped(last):
        x = torch.zeros(3000, 2)
        x[-1] = last
        whole = TensorDataset(x, torch.arange(3000) % 2)
        return key(tiny(data=data([Subset(whole, range(i, 3000, 3)) for i in range(3)])))

    assert wrapped(0) == wrapped(0) != wrapped(1)


def test_a_run_on_loaders_is_recognised(tmp_path):
    study = lambda shift: rs.Study("s", {"one": on_loaders(shift)})
    table = study(0.0).run(tmp_path).table()
    assert study(0.0).run(tmp_path).table().equals(table)
    with pytest.raises(rs.ConfigError, match="data"):
        study(1.0).run(tmp_path)

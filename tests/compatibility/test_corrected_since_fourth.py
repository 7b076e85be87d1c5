"""A run of the fourth release warns as it resumes if that release got it wrong, and only then."""

import json
import warnings

import pytest

import raysim as rs
from raysim._coordinator.legacy.data_reader_bugs import format_4_augmentation_bugs
from raysim._experiment.storage import manifest
from tests.exchange.clock.test_nothing_is_free import SGD, experiment, frozen_body, plain
from tests.losses.test_ignored_tokens import Tagger, X, Y
from tests.optimizers.test_muon import DATA, Mixture

RING = rs.Devices(collectives=True, up=1e6)
MUON = rs.optimizers.Muon(0.02)
MIXTURE = {"data": DATA, "model": Mixture}
CASES = [
    ({}, ""),
    ({"local": rs.Local(SGD, steps=2, batch_size=8, shuffle=False)}, ""),  # a whole epoch
    ({"devices": RING, "uplink": [rs.compressors.TopK(0.1)]}, ""),
    ({"local": rs.Local(SGD, steps=1, batch_size=8, shuffle=False)}, "same batches"),
    ({"data": (X, Y, X, Y), "model": Tagger}, "labels of -100"),
    (MIXTURE | {"local": rs.Local(MUON, steps=1)}, "all experts"),
    (MIXTURE | {"rule": rs.rules.Averaging(MUON)}, "all experts"),
    (
        MIXTURE | {"local": rs.Local(MUON, steps=1, layers=[rs.optimizers.Layers("experts", optimizer=SGD)])},
        "",
    ),
    ({"model": frozen_body}, "frozen layers"),
    ({"local": rs.Local(train=plain)}, "batches that it drew"),
    ({"local": rs.Local(train=plain)}, "weights that a training function returned"),
    ({"local": rs.Local(train=plain), "rule": rs.rules.FedProx(0.1)}, "GradScaler"),
    ({"local": rs.Local(rs.optimizers.Armijo(lr=1.0), steps=1)}, "line search"),
    ({"devices": RING, "uplink": [rs.compressors.Natural()]}, "all-gather"),
    ({"uplink": [rs.privacy.AdaptiveClip(initial=0.1), rs.privacy.Clip(1.0)]}, "AdaptiveClip followed"),
    ({"keep": ["3.*"], "evaluation": rs.Evaluation(test=0.25), "stop": [rs.Stop(patience=5)]}, "patience"),
]


@pytest.mark.parametrize(("changes", "fault"), CASES)
def test_the_warning_names_the_fault(changes, fault, tmp_path):
    def said(rounds):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            rs.resume(tmp_path, simulation.replaced(rounds=rounds))
        return " ".join(str(w.message) for w in caught if "earlier release" in str(w.message))

    simulation = experiment(**changes, rounds=1, execution=rs.Execution(block=8))
    simulation.run(tmp_path)
    assert not said(2)
    for file in tmp_path.glob("checkpoints/*/manifest.json"):
        file.write_text(
            json.dumps(manifest.add_format_and_digest(json.loads(file.read_text()) | {"format": 4}))
        )
    text = said(3)
    assert fault in text
    assert bool(text) == bool(fault)


@pytest.mark.parametrize("transformed", [False, True])
def test_augment_after_a_transform(transformed):
    import datasets

    rows = datasets.DatasetDict(train=datasets.Dataset.from_dict({"x": [[0.0]], "y": [0]}))
    rows = rows.with_transform(dict) if transformed else rows
    data = rs.data.HuggingFace(dataset=rows, x="x", y="y", augment=(rs.augmentations.RandomFlip(),))
    assert len(list(format_4_augmentation_bugs(data))) == transformed

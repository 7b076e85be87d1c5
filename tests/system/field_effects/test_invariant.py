"""Every field of every component has an effect, or raysim refuses it or warns; see ``invariant.py``."""

import dataclasses
from fnmatch import fnmatchcase

import pytest
from torch import nn

import raysim as rs
from raysim._core.plugin import field_types
from raysim._tools import describe
from tests.system.field_effects import invariant
from tests.system.field_effects.places import experiment

RIGHTLY_NOTHING = {
    "Execution.* Placement.* Simulation.execution Simulation.placement": "how and where to compute, not what",
    "Simulation.name": "names the folder",
    "*.mask": "marks padding, and joined text has none",
    "ImageFolder.channels Stop.mode Table.target Text.speakers": "one value states what is detected without it",
    "Hierarchical.evaluated PowerSGD.shared": "one value states what raysim chooses without it",
    "MajorityVote.zeros": "one value states the vote's own default",
}
TRIED_ELSEWHERE = {
    "*.path *.folder Arrays.?_* OnDisk.?_* OnDisk.groups OnDisk.x OnDisk.y OnDisk.owner ImageFolder.train "
    "Corpus.test Corpus.dtype "
    "TorchDataset.train TorchDataset.test TorchDataset.[xy] Trace.clients Table.sheet": "say where the data are",
    "Custom.* Explicit*.* OwnLoss.* OwnMetric.* ModelLoss.*": "hold the user's own object",
    "CIFAR*.* *MNIST.* TFF.* Leaf.* HuggingFace.* Pretrained.*": "need their makers' files; tests/data has these",
    "MLflow.* TensorBoard.* Trackio.* WandB.* Simulation.loggers": "tests/loggers reads back what they write",
    "Table.text Table.tokenizer Table.length TextEncoder.*": "need texts; test_text_classification.py has these",
    "TestSet.name TestSet.[xy] TestSet.change": "name columns, or are the user's own; test_test_sets.py has these",
    "Simulation.checkpoint_seconds": "depends on the wall clock; see test_timed_checkpoints.py",
    "Public.[xy]": "are the user's own; tests/data/test_public.py has these",
    "Loaders.*": "need a training function; tests/data/test_loaders.py has these",
    "Shared.independent": "changes the batches, not the split; tests/data/test_shared.py has it",
    "Local.restart_scheduler": "needs a torch scheduler; test_long_schedulers.py has it",
    "Local.drop_last": "shows only at the end of an epoch; the pair tests have it under every rule",
    "Table.encoding": "is for files that are not UTF-8; tests/system/advice has one",
    "DenseNet121.*": "is built as DenseNet is, and takes seconds",
    "Simulation.data Simulation.model Simulation.local Simulation.rule Local.optimizer": "their fields are tried",
}
PATTERNS = [p for names in (*RIGHTLY_NOTHING, *TRIED_ELSEWHERE) for p in names.split()]

REFUSED = """
    Adversarial.clip Backdoor.shape BatchLoss.loss Bulyan.byzantine ByClient.assign Cosine.steps Devices.overlap
    Evaluation.better Evaluation.statistics ExactDiffusion.lazy ImageFolder.layout LoRA.targets Local.privacy
    Local.scheduler Local.train MaSS.alpha MaSS.kappa Public.data Public.labels RandomResizedCrop.size
    Stop.bits_down Stop.bits_up Stop.client_updates Stop.epsilon Stop.example_epsilon Stop.examples_seen
    Stop.seconds Stop.sim_seconds Stop.target Stop.tokens_seen Table.decimal Table.separator Table.standardize_y
    TestSet.data Tiers.shares TorchDataset.sizes Torchvision.transform WarmUp.steps Widths.assign Widths.layers
"""
"""Every other value that is tried for these fields is refused in their experiment, so no effect is shown here."""
REFUSED_UNDER_FEDBUFF = """
    Devices.bandwidths Devices.collectives Local.head_steps Local.work Simulation.downlink Simulation.probes
    Simulation.selection Simulation.waiting
"""
WARNED = """
    Hierarchical.down Hierarchical.latency Hierarchical.up Leader.global_link Devices.dropout_steps
    Devices.server_speed
"""
"""These have no effect in their experiment, and raysim says so."""
LISTED = dict.fromkeys(REFUSED.split(), "refused") | dict.fromkeys(WARNED.split(), "warned")


def listed_for(*classes):
    return {name: text for name, text in LISTED.items() if name.partition(".")[0] in classes}


def exempt(name):
    return any(fnmatchcase(name, pattern) for pattern in PATTERNS)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "cls"), list(invariant.parts()), ids=lambda value: getattr(value, "__name__", value)
)
def test_fields_of_a_part(kind, cls):
    assert invariant.of_part(cls, kind, exempt) == listed_for(cls.__name__)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "refused"),
    [(rs.rules.Averaging, ""), (rs.rules.FedBuff, REFUSED_UNDER_FEDBUFF)],
    ids=["Averaging", "FedBuff"],
)
def test_fields_of_the_experiment(rule, refused):
    expected = listed_for("Simulation", "Local", "Devices", "Evaluation")
    expected |= dict.fromkeys(["SGD.nesterov", *refused.split()], "refused")  # this SGD has no momentum
    assert dict(invariant.under_rule(rule, exempt)) == expected


def test_every_exemption_names_a_field():
    classes = [cls for group in describe.catalogue().values() for cls in group.values()]
    fields = [f"{cls.__name__}.{field}" for cls in classes for field in field_types(cls)]
    assert [p for p in (*PATTERNS, *LISTED) if not any(fnmatchcase(field, p) for field in fields)] == []


@pytest.mark.slow
def test_the_law_finds_a_field_that_is_never_read():
    @dataclasses.dataclass(frozen=True)
    class Forgetful(rs.rules.Averaging):
        share: float = 0.5

    assert invariant.of_part(Forgetful, "rule", exempt) == {"Forgetful.share": "0.25 changes nothing"}


WITH_DROPOUT = rs.models.Custom(nn.Sequential(nn.Flatten(), nn.Dropout(), nn.Linear(16, 3)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "changes", "words"),
    [
        (rs.rules.GradAlign(0.1), {"local.batch_size": 4}, "Local.batch_size is 4"),
        (
            rs.rules.GradAlign(0.1),
            {"model": WITH_DROPOUT, "execution.form": "auto", "local.batch_size": None},
            "dropout",
        ),
        (rs.rules.LocalOnly(), {"devices": rs.Devices(up=1e6)}, "Devices.up"),
        (rs.rules.Gossip(rs.topologies.Ring()), {"devices": rs.Devices(server_up=1e6)}, "Devices.server_up"),
        (
            rs.rules.Gossip(rs.topologies.Ring(), period=2),
            {"devices": rs.Devices(collectives=True, overlap=0.5)},
            "Devices.overlap",
        ),
        (rs.rules.FedAsync(b=2.0), {}, "FedAsync.b is 2"),
        (rs.rules.Leader(groups=2, global_every=3), {}, "Leader.global_every"),
    ],
)
def test_warnings_name_what_has_no_effect(rule, changes, words):
    with pytest.warns(UserWarning, match=f"{words}.* no effect"):
        experiment(rule, rounds=1).replaced(changes).run(None)

"""Words for fields on axes and in legends."""

import itertools

import pytest

from raysim._report.field_labels import field_label, field_labels

LABELS = {
    "local.optimizer.lr": "learning rate",
    "local.optimizer.momentum": "momentum",
    "local.optimizer.name": "optimiser",
    "local.batch_size": "batch size",
    "local.steps": "local steps",
    "cohort": "clients per round",
    "partition.clients": "clients",
    "rounds": "communication rounds",
    "model.hidden.0": "width of hidden layer 1",
    "uplink.0.compressor.fraction": "uplink fraction kept",
    "uplink.1.fraction": "uplink fraction kept",
    "rule.downlink.levels": "downlink levels",
    "local.train.lr": "learning rate",
    "local.train.label_smoothing": "label smoothing",
    "local.train.betas.1": "betas, entry 2",
    "rule.mu": "μ",
    "rule.lr": "learning rate of the rule",
    "rule.server_lr": "server learning rate",
    "rule.server.lr": "server learning rate",
    "rule.server.beta2": "server β₂",
    "local.optimizer.lr.peak": "peak learning rate",
    "local.optimizer.lr.then.lr": "learning rate",
    "rule.server.lr.final": "final server learning rate",
    "local.optimizer.lr.rounds": "schedule of the learning rate: rounds",
    "something.of_mine": "of mine",
    "_": "_",
}


def test_fields_in_words():
    assert {path: field_label(path) for path in LABELS} == LABELS


def test_no_two_fields_have_one_label():
    paths = [*LABELS, "local.optimizer", "momentum", "local.train.learning_rate"]
    for some in [paths, *itertools.combinations(paths, 2)]:
        assert len(set(field_labels(some).values())) == len(some)


@pytest.mark.parametrize("other", ["cohort", "rule.server.lr"])
def test_only_fields_with_the_same_words_say_where_they_are(other):
    labels = field_labels(["uplink.0.fraction", "uplink.1.fraction", other])
    assert list(labels.values()) == [
        "uplink fraction kept (uplink.0)",
        "uplink fraction kept (uplink.1)",
        LABELS[other],
    ]

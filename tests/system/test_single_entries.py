"""A field that takes a list takes a single part or word too, in Python as in YAML."""

import pytest

import raysim as rs
from raysim._core.plugin import ConfigError
from tests.data.pytorch.dataset_experiments import SETS, experiment


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("uplink", rs.privacy.Clip(1.0)),
        ("stop", rs.Stop(target={"loss": 0.1})),
        ("loggers", rs.loggers.TensorBoard()),
        ("keep", "head.*"),
    ],
)
def test_fields_of_the_experiment(field, value):
    assert experiment(SETS, **{field: value}) == experiment(SETS, **{field: [value]})


def test_fields_of_parts():
    assert rs.Evaluation(metrics=rs.metrics.AUROC()) == rs.Evaluation(metrics=[rs.metrics.AUROC()])
    assert rs.Evaluation(test=0.2, models="tuned").models == ("tuned",)
    assert rs.data.CIFAR10(augment=rs.augmentations.RandomFlip()).augment == (rs.augmentations.RandomFlip(),)


def test_a_part_of_another_kind_is_refused_for_its_kind():
    with pytest.raises(ConfigError, match="must be Attack or Privacy or Compressor"):
        experiment(SETS, uplink=rs.optimizers.SGD(lr=0.1))

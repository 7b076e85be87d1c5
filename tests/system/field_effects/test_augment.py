"""Augmentations reach every gradient that trains."""

import dataclasses

import pytest
import torch

import raysim as rs
from raysim._experiment import config
from raysim._tools import describe
from tests.system.field_effects.places import ARRAYS, experiment

FLIP = rs.augmentations.RandomFlip(1.0)
FLIPPED = rs.data.Arrays(**ARRAYS | {"x_train": ARRAYS["x_train"][..., ::-1].copy()})
# One of each family, and the rules that take gradients in a way of their own. AgnosticFL, QFedAvg, FedProto and IFCA
# cannot be among them: they measure losses or prototypes, on unchanged images.
NAMES = """
    Averaging Gossip Leader Hierarchical FedBuff AsyncSGD HeteroFL APFL Ditto PFedMe PerFedAvg FedRep FedRoD MOON FedMD
    FedGA GradAlign SequentialGradAlign GradientTracking MajorityVote MimeLite SharedStep DeMo EAMSGD
"""
RULES = [config.examples(describe.catalogue()["rule"][name])[0] for name in NAMES.split()]


def assert_as_on_flipped_images(simulation):
    augmented = simulation.replaced(data=rs.data.Arrays(**ARRAYS, augment=(FLIP,))).run(None)
    torch.testing.assert_close(augmented.x_P, simulation.replaced(data=FLIPPED).run(None).x_P)


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule", [*RULES, rs.rules.Scaffold(option="I")], ids=lambda rule: type(rule).__name__
)
def test_a_certain_flip_trains_as_flipped_images_do_on_whole_batches(rule):
    simulation = experiment(rule)
    if simulation.public:  # these are never augmented, so both runs get the same
        simulation = simulation.replaced(public=rs.Public(x=ARRAYS["x_test"]))
    assert_as_on_flipped_images(
        simulation.replaced(local=dataclasses.replace(simulation.local, batch_size=None))
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "size"),
    [(rs.rules.Averaging(), None), (rs.rules.FedBuff(buffer=3), 4)],
)
@pytest.mark.parametrize("form", ["loop", "stacked", "inplace", "fused"])
def test_single_steps_are_augmented_in_every_form(rule, form, size):
    local = rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, batch_size=size)
    assert_as_on_flipped_images(experiment(rule, local=local, execution=rs.Execution(form=form)))


def test_probes_measure_gradients_on_unchanged_images():
    data, probes = rs.data.Arrays(**ARRAYS, augment=(FLIP,)), (rs.probes.GradientVariance(),)
    plain, augmented = (
        experiment(probes=probes, rounds=1, **given).run(None) for given in ({}, {"data": data})
    )
    column = next(name for name in plain.metrics if "variance" in name)
    assert plain.metrics[column].iloc[-1] == augmented.metrics[column].iloc[-1]

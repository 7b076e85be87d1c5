"""Laws over every attack, privacy mechanism and compressor in an experiment: nothing depends on where it ran."""

import pytest

import raysim as rs
from raysim._exchange.channel.transform_base_classes import Compressor, Privacy
from tests.exchange.channel.every_transform import EXAMPLES, LOCAL, TRANSFORMS, experiment
from tests.rules.every_rule import FEW
from tests.support import invariants
from tests.support.experiments import same

pytestmark = pytest.mark.slow

KINDS = ("Mimic", "InnerProduct", "AdaptiveClip", "GaussianMechanism", "Feedback", "PowerSGD")
"""One for each way in which a transform receives shared values or keeps memory."""


@pytest.mark.parametrize(
    "transform", [t for t in TRANSFORMS if t.id.endswith("-0") or isinstance(t.values[0], Privacy)]
)
def test_same_bits_for_any_number_of_hosts_and_interruptions(transform, tmp_path):
    invariants.assert_same_everywhere(experiment(transform), tmp_path)


def test_a_resumed_run_continues_the_state_of_all_transforms(tmp_path):
    """At the server: clipping norm, copies for the downlink, optimiser. At the clients: errors of the compressor."""
    sim = experiment(
        rs.privacy.AdaptiveClip(initial=1.0),
        rs.compressors.Feedback(rs.compressors.TopK(fraction=0.1)),
        rule=rs.rules.Averaging(server=rs.optimizers.SGD(lr=0.5, momentum=0.9)),
        downlink=rs.compressors.TopK(fraction=0.1),
    )
    sim.replaced(rounds=2).run(tmp_path / "run")
    assert same(sim.run(None), rs.resume(tmp_path / "run", sim))


@pytest.mark.parametrize("name", KINDS)
def test_two_messages_in_a_round_do_not_meet(name):
    """SCAFFOLD sends an update and a control variate. Both are transformed, each with its own memory."""
    result = experiment(EXAMPLES[name][0], rule=rs.rules.Scaffold(option="I"), rounds=2).run(None)
    assert result.x_P.isfinite().all()
    last = result.metrics.iloc[-1]
    assert 0 < last["bits_up"] <= 2 * 5 * 2 * (32 * len(result.x_P) + 600)


def test_yaml_keeps_every_transform():
    for many in EXAMPLES.values():
        for transform in many:
            sim = experiment(transform, data=rs.data.Digits())
            assert rs.Simulation.from_yaml(sim.to_yaml()) == sim


DIFFERENCES = [
    t
    for t in TRANSFORMS
    if t.id.endswith("-0") and isinstance(t.values[0], Compressor) and not t.values[0].remembers
]


@pytest.mark.filterwarnings("ignore:.*may diverge:UserWarning")  # for which three rounds are too few
@pytest.mark.parametrize("transform", DIFFERENCES)
def test_every_compressor_serves_the_downlink(transform):
    """Clients' copies follow the server's model; the first message is the model itself."""
    result = invariants.ragged(rs.rules.Averaging(), LOCAL, downlink=transform, data=FEW, rounds=3).run(None)
    assert result.x_P.isfinite().all()
    first, second = result.metrics["bits_down"].iloc[1:3]
    assert first == 13 * 32 * len(result.x_P)
    assert 0 < second - first <= 13 * (32 * len(result.x_P) + 600)

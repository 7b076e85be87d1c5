"""Every transform, with an experiment that uses it."""

import pytest

import raysim as rs
from raysim._exchange.channel.transform_base_classes import Attack, Compressor, Privacy
from raysim._experiment import config
from tests.rules.every_rule import FEW
from tests.support import invariants

EXAMPLES = {
    name: config.examples(cls)[: 2 if kind is Compressor else None]
    for kind in (Attack, Privacy, Compressor)
    for name, cls in config.classes(kind).items()
}
TRANSFORMS = [
    pytest.param(t, id=f"{name}-{i}") for name, many in EXAMPLES.items() for i, t in enumerate(many)
]
LOCAL = rs.Local(optimizer=rs.optimizers.SGD(lr=0.05, momentum=0.9), epochs=1, batch_size=8, keep_state=True)


def experiment(*uplink, rule=None, **changes):
    """Unlike clients, five of thirteen a round; with uniform weights, as privacy wants them."""
    rule = rule or rs.rules.Averaging(weighting="uniform")
    return invariants.ragged(rule, LOCAL, uplink=uplink, **({"data": FEW} | changes))

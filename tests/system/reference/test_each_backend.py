"""One quick comparison with the plain simulator for each form that compiles nothing."""

import pytest

from tests.system.reference.comparison import COVERING, differences
from tests.system.reference.features import experiment
from tests.system.reference.simulator import Simulator


@pytest.mark.parametrize("form", ["looped", "stacked", "in place"])
def test_as_the_plain_simulator(form):
    choice = dict(COVERING.completed([("form", form)]))
    result = experiment(choice).run(None)
    reference = Simulator(experiment(choice | {"form": "looped"})).run()
    assert list(differences(result, reference)) == []

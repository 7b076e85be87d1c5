"""Clients with different networks give the CPU's numbers on a GPU."""

import raysim as rs
from tests.clients.kind_experiments import Nested, experiment
from tests.system.gpu.both import agree


def test_kept_rows_and_running_statistics():
    agree(experiment(model=Nested(norm=True), rule=rs.rules.Scaffold(), cohort=3, rounds=2))

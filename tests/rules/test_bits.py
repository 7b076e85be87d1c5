"""Bits that rules with a server send and receive."""

import pytest

import raysim as rs
from tests.support.experiments import digits
from tests.support.invariants import local_for

r = rs.rules


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "rows", "more_up", "more_down"),
    [
        (r.Averaging(), 1, 0, 0),
        (r.FedProx(mu=0.1), 1, 0, 0),
        (r.SlowMo(), 1, 0, 0),
        (r.DiLoCo(), 1, 0, 0),
        (r.FedExP(), 1, 0, 0),
        (r.FedDyn(), 1, 0, 0),
        (r.Robust(aggregator=rs.aggregators.Median()), 1, 0, 0),
        (r.Ditto(lam=0.1), 1, 0, 0),
        (r.PFedMe(), 1, 0, 0),
        (r.APFL(adaptive=True), 1, 0, 0),
        (r.LocalOnly(), 0, 0, 0),
        (r.QFedAvg(q=1.0), 1, 1, 0),  # h_k
        (r.AgnosticFL(), 1, 1, 0),  # its loss
        (r.FedNova(), 1, 1, 0),  # how much work a client has done
        (r.SharedStep(), 1, 1, 1),  # the step it found, the step it shall take
        (r.Scaffold(option="I"), 2, 0, 0),
        (r.Scaffold(option="II"), 2, 0, 0),
        (r.Scaffold(option="fresh"), 2, 0, 0),
        (r.MimeLite(), 2, 0, 0),
        (r.GradAlign(beta=0.3), 2, 0, 0),
        (r.FedGA(beta="neutral"), 2, 0, 0),
        (r.SequentialGradAlign(beta=0.3), 2, 0, 0),
    ],
    ids=repr,
)
def test_bits_of_each_rule(rule, rows, more_up, more_down):
    """Three rounds of eight clients."""
    result = digits(rule=rule, local=local_for(rule), rounds=3).run(None)
    last, P = result.metrics.iloc[-1], result.x_P.numel()
    assert last["bits_up"] == 3 * 8 * 32 * (rows * P + more_up)
    assert last["bits_down"] == 3 * 8 * 32 * (rows * P + more_down)
    assert last["client_updates"] == 3 * 8

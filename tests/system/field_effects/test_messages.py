"""Uplink, downlink and the record, with messages of any shape and client functions of any kind."""

import collections
import dataclasses
import functools

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.broadcast_table import Table
from raysim._exchange.rule import Rule
from tests.support.experiments import same
from tests.system.field_effects.places import experiment

C = rs.compressors
FEEDBACK = (C.Feedback(C.TopK(0.1)),)


def rule_of(function):
    return type("Own", (Rule,), {"round": lambda self, clients, server: function(clients, server)})()


def scaled(cohort, x_P, factor=1.0):
    return factor * cohort.update(x_P)


@dataclasses.dataclass
class Scaling:
    factor: float

    def __call__(self, cohort, x_P):
        return scaled(cohort, x_P, self.factor)

    def method(self, cohort, x_P):
        return self(cohort, x_P)


def closure(factor):
    def inner(cohort, x_P):
        return scaled(cohort, x_P, factor)

    return inner


def nothing(cohort, x_P):
    return scaled(cohort, x_P, 0.0)


PAIRS = {
    "lambdas": lambda: (lambda c, x: scaled(c, x), lambda c, x: nothing(c, x)),
    "defaults": lambda: [lambda c, x, factor=factor: scaled(c, x, factor) for factor in (1.0, 0.0)],
    "partials": lambda: [functools.partial(scaled, factor=factor) for factor in (1.0, 0.0)],
    "closures": lambda: (closure(1.0), closure(0.0)),
    "objects": lambda: (Scaling(1.0), Scaling(0.0)),
    "methods": lambda: (Scaling(1.0).method, Scaling(0.0).method),
}


def two_messages(pair, first_in=lambda round: True):
    def round(clients, server):
        first, second = pair()
        delta_P = clients.mean(first, server.x_P) if first_in(server.round) else 0
        return server.at(server.x_P + delta_P + clients.mean(second, 2 * server.x_P))

    return experiment(rule_of(round), uplink=FEEDBACK, downlink=C.TopK(0.5), rounds=4)


@pytest.mark.slow
@pytest.mark.parametrize("kind", PAIRS)
def test_functions_with_one_name_have_their_own_memories_and_copies(kind):
    assert same(two_messages(PAIRS[kind]).run(None), two_messages(lambda: (scaled, nothing)).run(None))


def test_a_lambda_keeps_its_memory_in_rounds_without_the_one_before_it():
    pairs = PAIRS["lambdas"], lambda: (scaled, nothing)
    assert same(*(two_messages(pair, lambda round: round % 2 == 0).run(None) for pair in pairs))


def test_a_function_that_is_made_anew_in_each_round_keeps_its_memory():
    rebuilt = rule_of(lambda clients, s: s.at(s.x_P + clients.mean(closure(1.0 + 0 * s.x_P[0]), s.x_P)))
    assert same(experiment(rebuilt, uplink=FEEDBACK).run(None), experiment(uplink=FEEDBACK).run(None))


def two_rows(cohort, *given):
    """Updates from two models, which come and go in one tensor or in two."""
    rows = [cohort.update(x_P).clone() for x_P in (given if len(given) == 2 else given[0])]
    return tuple(rows) if len(given) == 2 else torch.stack(rows, 1)


Pair = collections.namedtuple("Pair", "a b")
PACKED = {"matrix": torch.stack, "named tuple": lambda rows: Pair(*rows)}


@pytest.mark.slow
@pytest.mark.parametrize("packed", PACKED)
@pytest.mark.parametrize(
    "channel",
    [{"downlink": C.TopK(0.2)}, {"uplink": (rs.attacks.LittleIsEnough(0.3, z=1.0), *FEEDBACK)}],
    ids=["down", "up"],
)
def test_rows_that_travel_together_are_treated_as_separate_ones(packed, channel):
    def run(pack):
        def round(clients, server):
            a_P, b_P = clients.mean(two_rows, *pack([server.x_P, 0.5 * server.x_P]))
            return server.at(server.x_P + a_P + 0.1 * b_P)

        return experiment(rule_of(round), **channel).run(None)

    together, apart = run(lambda rows: [PACKED[packed](rows)]), run(list)
    torch.testing.assert_close(together.x_P, apart.x_P)
    assert together.metrics[["bits_up", "bits_down"]].equals(apart.metrics[["bits_up", "bits_down"]])


DOWN = {
    "halves": lambda clients, x_P: clients.mean(lambda c, *parts: c.update(torch.cat(parts)), *x_P.chunk(2)),
    "array": lambda clients, x_P: clients.mean(lambda c, x: c.update(torch.from_numpy(x)), x_P.numpy()),
    "closure": lambda clients, x_P: clients.mean(lambda c: c.update(x_P)),
    "table": lambda clients, x_P: clients.mean(lambda c, t: c.update(t), Table(x_P[None], np.zeros(6, int))),
}
UP = {
    "halves": lambda clients, x_P: torch.cat(clients.mean(lambda c, x: c.update(x).chunk(2, 1), x_P)),
    "a few": lambda clients, x_P: clients.mean(lambda c, x: c.update(x)[:, :2], x_P).sum(),
}


@pytest.mark.parametrize(
    ("link", "send"),
    [*(("downlink", send) for send in DOWN.values()), *(("uplink", send) for send in UP.values())],
)
def test_messages_that_a_link_cannot_change_get_a_warning(link, send):
    rule = rule_of(lambda clients, server: server.at(server.x_P + send(clients, server.x_P)))
    with pytest.warns(UserWarning, match=f"Simulation.{link}"):
        experiment(rule, rounds=1, **{link: C.Natural() if link == "downlink" else (C.Natural(),)}).run(None)


def smoothed(clients, server):
    x_P = server.state.get("fast", server.x_P)
    x_P = x_P + 8 * clients.mean(scaled, x_P, uniform=True)
    return server.at(torch.lerp(server.x_P, x_P, 0.1), fast=x_P)


@pytest.mark.parametrize("rule", [rs.rules.FedExP(eps=1e-9, weighting="uniform"), rule_of(smoothed)])
def test_cosines_are_with_the_step_of_the_model_that_clients_start_from(rule):
    """That step is along the mean update, so a single client's cosine is 1."""
    local = rs.Local(rs.optimizers.SGD(lr=0.5), steps=3, batch_size=4)
    table = experiment(rule, local=local, cohort=1, rounds=6, record="clients").run(None).cohort()
    np.testing.assert_allclose(table["cosine"], 1, atol=1e-4)


def test_a_probe_after_the_round_works_with_a_downlink():
    class Length(rs.probes.Probe):
        after = True

        def measure(self, clients, rule, server):
            return {"length": float(server.x_P.norm())}

    result = experiment(probes=(Length(),), downlink=C.Natural()).run(None)
    assert result.metrics["length"].iloc[-1] == pytest.approx(float(result.x_P.norm()))

"""``rs.check`` names state that is computed and dropped, however that is spelled, and leaves right methods alone."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from scipy.sparse import csr_array

import raysim as rs
from raysim import parts
from tests.coordinator.invariants.mistakes import experiment, normalised

IMPORTS = {"torch": torch, "np": np, "parts": parts, "rs": rs, "dataclass": dataclass, "__name__": __name__}


def define(text):
    variables = dict(IMPORTS)
    exec(compile(text, __file__, "exec"), variables)
    return variables["Mine"]()


def indented(lines):
    return "".join(f"\n        {line}" for line in lines)


def at_clients(*lines):
    """The lines have ``cohort``, ``x``, ``zeros`` and the clients' update ``d``."""
    text = (
        "class Mine(parts.Rule):\n    def round(self, clients, server):\n"
        "        return server.at(server.x_P + clients.mean(self.work, server.x_P))\n"
        "    def work(self, cohort, x):\n        d, zeros = cohort.update(x), torch.zeros_like(x)"
    )
    return {"rule": define(text + indented(lines))}


def at_server(*lines):
    """The lines have ``clients``, ``server``, ``x`` and the mean update ``d``."""
    text = (
        "class Mine(parts.Rule):\n    gathers = True\n    def round(self, clients, server):\n"
        "        x = server.x_P\n        d = clients.mean(parts.local_update, x)"
    )
    return {"rule": define(text + indented(lines))}


def in_optimizer(*lines):
    text = (
        "@dataclass(frozen=True)\nclass Mine(parts.Optimizer):\n    lr: parts.Rate = 0.1\n"
        "    def init(self, x):\n        return {'m': torch.zeros_like(x), 't': x.new_zeros(len(x), 1)}\n"
        "    def update(self, x, g, state, lr):"
    )
    return {"local": rs.Local(define(text + indented(lines)), steps=8, batch_size=8)}


def in_compressor(*lines):
    text = "class Mine(parts.Compressor):\n    def apply(self, rows, sender):\n        zeros = 0 * rows[0]"
    return {"uplink": [define(text + indented(lines))]}


ROWS = "cohort.state.rows('m', zeros)"
FEEDBACK = ("e = sender.memory('e', zeros)", "sent = (rows + e).half().float()")
MISTAKES = {
    "add for add_": at_clients(f"m = {ROWS}", "m.add(d)", "return m + d"),
    "a clone": at_clients(f"m = {ROWS}.clone()", "m += d", "return m"),
    "another dtype": at_clients(f"m = {ROWS}.double()", "m += d", "return m.float()"),
    "in a dictionary": at_clients(f"s = dict(m={ROWS})", "s['m'] = s['m'] + d", "return s['m']"),
    "training not in place": at_clients("cohort.train(cohort.state.rows('own', x))", "return d"),
    "a setter": at_clients("new = cohort.state.rows('v', x) + d", "cohort.state.rows('v', new)", "return d"),
    "no keyword": at_server("m = 0.5 * server.state.get('m', 0) + d", "return server.at(x + m)"),
    "a lost server": at_server(
        "m = server.state.get('m', 0) + d", "server.at(x, m=m)", "return server.at(x + m)"
    ),
    "a default in place": at_server("m = server.state.get('m', 0 * d).add_(d)", "return server.at(x + m)"),
    "the old value": at_server("m = server.state.get('m', 0 * d)", "return server.at(x + m + d, m=m)"),
    "a lost optimiser": at_server("return server.at(server.step(rs.optimizers.Adam(0.01), -d).x_P)"),
    "momentum in a variable": in_optimizer("m = 0.9 * state['m'] + g", "x -= lr * m"),
    "a norm in the seventh step": in_optimizer(
        "state['t'] += 1", "x -= lr * g / (g.norm() if state['t'][0] == 7 else 1)"
    ),
    "an error that is assigned": in_compressor(*FEEDBACK, "e = rows + e - sent", "return sent, 16.0"),
    "an error that is forgotten": in_compressor(*FEEDBACK, "return sent, 16.0"),
}
RIGHT = {
    "an anchor": at_clients("a = cohort.state.rows('first', x)", "return d + 0.1 * (a - x)"),
    "a later round": at_clients(f"m = {ROWS}", "if cohort.round % 50 == 49:", "    m += d", "return d + m"),
    "a mask that is empty": at_clients(f"m = {ROWS}", "m[d > 99] = 1", "return d + m"),
    "a guard": at_clients(
        f"m = {ROWS}", "if len(d) > 99:", "    raise ValueError(len(d))", "return m.add_(d) / 9"
    ),
    "a variable used again": at_clients(f"m = {ROWS}", "m += d", "m = m / 9", "return m"),
    "roles by id": at_clients("return d * torch.tensor(np.isin(cohort.ids_C, [0, 3]))[:, None]"),
    "after a warm-up": at_server(
        "if server.round > 20:",
        "    return server.at(x + d, m=d)",
        "return server.at(x + d + server.state.get('m', 0))",
    ),
    "state in place": at_server(
        "m = server.state.get('m', 0 * d).add_(d)", "return server.at(x + m / 9, m=m)"
    ),
    "rows in the cohort's order": at_server(
        "return server.at(x + d, last=clients.rows(parts.local_update, x))"
    ),
    "a count of zeros": at_server(
        "n = server.state.get('n', torch.zeros(1)) + d.isnan().any()", "return server.at(x + d, n=n)"
    ),
    "a replaced entry": in_optimizer("state['m'] = 0.5 * state['m'] + g", "x -= lr * state['m']"),
    "no error to feed back": in_compressor(
        "e = sender.memory('e', zeros)", "e.copy_(rows - rows)", "return rows + e, 32.0"
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a later round", "after a warm-up"])
def test_what_an_unreached_line_may_store_is_not_judged(name):
    [writing] = [each for each in rs.check(experiment(**RIGHT[name])).findings if each.law == "writing"]
    assert writing.status == "not tried"
    assert "do not reach line" in writing.evidence


@pytest.mark.slow
@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_planted_mistake_is_named(mistake):
    broken = rs.check(experiment(**MISTAKES[mistake]), raises=False).broken
    assert [finding.law for finding in broken[:1]] == ["blocks" if "norm" in mistake else "writing"]


@pytest.mark.slow
@pytest.mark.parametrize("method", RIGHT)
def test_a_right_method_passes(method):
    assert rs.check(experiment(**RIGHT[method]))


def test_a_check_that_could_try_nothing_does_not_pass():
    sim = experiment(**at_server("return server.at(x + d * (0 * d).sum() / (0 * d).sum())"))
    assert not rs.check(sim, raises=False)
    with pytest.raises(rs.ConfigError, match="could try no invariant: the run diverges"):
        rs.check(sim)


@pytest.mark.slow
def test_models_in_the_state_of_the_server_count():
    def with_rows(index):
        return at_server(
            "models = server.state.get('models', x.repeat(clients.total, 1))",
            f"models = models + clients.rows(parts.local_update, parts.Table(models, np.arange(6))){index}",
            "return server.at(x, models=(-torch.cdist(models, models)).softmax(1) @ models)",
        )

    assert rs.check(experiment(**with_rows("[np.argsort(clients.ids)]")))
    assert [each.law for each in rs.check(experiment(**with_rows("")), raises=False).broken] == [
        "renumbering"
    ]


@pytest.mark.slow
def test_a_topology_whose_rows_alone_sum_to_one_passes():
    class ByDegree(parts.Topology):
        def mixing(self, clients, round):
            links = np.eye(clients) + np.eye(clients, k=1) + np.eye(clients, k=-1)
            return csr_array(links / links.sum(1, keepdims=True))

    assert rs.check(experiment(rule=rs.rules.Gossip(ByDegree()), model=normalised()))

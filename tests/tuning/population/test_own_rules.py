"""A user's rule is vectorised unasked only if that gives the results of single runs."""

import pytest

from tests.tuning.stacks import held, rules
from tuning.population.limits import stackable

RULE = """
import torch
from dataclasses import dataclass
from raysim.parts import Rule, correction, local_update, proximal
SEEN = []

@dataclass(frozen=True)
class Mine(Rule):
    a: float
    tuned_fields = dict(a="log")

    def round(self, clients, server):
        m_P = self.a * server.state.get("m", 0.0)
        {}
        m_P = m_P + clients.mean(sent, server.x_P + m_P, self.a)
        return server.at(server.x_P + m_P / max(1.0, float(m_P.norm())), m=m_P)

def sent(cohort, x_P, a):
    {}
"""
PLAIN = "return cohort.update(x_P)"


def trials(at_server, at_clients):
    names = {"__name__": __name__}
    exec(RULE.format(at_server, at_clients), names)
    return rules(*map(names["Mine"], (0.1, 0.3, 0.6)), rounds=4)


@pytest.mark.parametrize(
    ("at_server", "at_clients"),
    [
        ("", "return cohort.update(x_P, term=proximal(a, x_P))"),
        ("", "return (1 - a) * local_update(cohort, x_P - a * cohort.lr * cohort.gradient(x_P))"),
        (
            "",
            "c = cohort.state.rows('c', torch.zeros_like(x_P)); return c.mul_(a).add_(cohort.update(x_P)).clone()",
        ),
        ("if self.a > 0.2: m_P = clients.mean(local_update, server.x_P)", PLAIN),
        ("x_P = server.x_P; x_P *= 1 - self.a", PLAIN),
    ],
)
def test_safe_rules_are_vectorised(at_server, at_clients):
    assert stackable(trials(at_server, at_clients)) is None
    held(trials(at_server, at_clients))


@pytest.mark.parametrize(
    ("at_server", "at_clients"),
    [
        ("", f"{PLAIN} / x_P.norm()"),
        ("", f"{PLAIN} * x_P[0]"),
        ("", f"{PLAIN} / len(x_P)"),
        ("", f"{PLAIN} * (x_P @ x_P)"),
        ("", f"{PLAIN} if a else x_P"),
        ("", f"a *= 2; {PLAIN} * a"),
        ("", f"{PLAIN} + torch.randn_like(x_P)"),
        ("SEEN.append(m_P)", PLAIN),
        ("object.__setattr__(self, 'm', m_P)", PLAIN),
        ("self.__dict__['m'] = m_P", PLAIN),
        ("clients.mean(lambda cohort, x: cohort.update(x) / x.norm(), server.x_P)", PLAIN),
        ("clients.module(server.x_P)", PLAIN),
    ],
)
def test_others_are_told_what_to_write(at_server, at_clients):
    assert "write stacks = True" in stackable(trials(at_server, at_clients))

"""A user's rule is vectorised unasked only if that gives the results of single runs."""

import pytest

from tests.system.user_code.brought_rules import RULES
from tests.tuning.stacks import as_job, as_stack, held, rules, why_not_stacked
from tests.tuning.vectorised.divided import ends_in_parts

pytestmark = pytest.mark.slow

RULE = """
import torch
from dataclasses import dataclass
from raysim.parts import Rule, correction, local_update, proximal
SEEN = []
COUNT = torch.zeros(1)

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
    return rules(*map(names["Mine"], (0.1, 0.3, 0.6)), rounds=7)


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
    assert why_not_stacked(trials(at_server, at_clients)) is None
    held(trials(at_server, at_clients))


@pytest.mark.parametrize(
    ("at_server", "at_clients"),
    [
        ("", f"{PLAIN} / x_P.norm()"),
        ("", f"{PLAIN} * x_P[0] / len(x_P) * (x_P @ x_P)"),
        ("", f"{PLAIN} / (x_P.norm() if cohort.round > 4 and a > 0.2 else 1)"),
        ("", f"a *= 2; {PLAIN} * a"),
        ("clients.mean(sent, server.x_P, 0.5)", "return cohort.update(x_P.mul_(0.9))"),
        ("m_P = clients.mean(lambda cohort, x: cohort.update(x) * self.a, server.x_P)", PLAIN),
    ],
)
def test_client_functions_get_the_values_of_a_single_run(at_server, at_clients):
    held(trials(at_server, at_clients))


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("at_server", "at_clients", "reason"),
    [
        ("if server.round > 4: SEEN.append(1); m_P = m_P * len(SEEN)", PLAIN, "changes its attributes"),
        ("if server.round > 4: m_P = m_P * COUNT.add_(1)", PLAIN, "changes its attributes"),
        ("if server.round > 4: Mine.n = getattr(Mine, 'n', 0) + 1; m_P *= Mine.n", PLAIN, "changes its"),
        ("self.__dict__['m'] = m_P", PLAIN, "changes its attributes"),
        ("SEEN.append(self.a); clients.mean(sent, server.x_P, 1); m_P *= SEEN.pop()", PLAIN, "changes its"),
        ("", f"{PLAIN} + (torch.randn_like(x_P) if cohort.round > 4 else 0)", "global random generator"),
        ("", "u = cohort.update(x_P); return u / u.norm()", "breaks the invariant of blocks"),
        ("", f"getattr(cohort, 'state').rows('c', x_P); {PLAIN}", "Declare kept_rows"),
    ],
)
def test_others_run_one_by_one_and_say_why(at_server, at_clients, reason):
    lines = []
    tables = as_job(trials(at_server, at_clients), lines)
    [line] = lines
    assert reason in line
    for table, sim in zip(tables, trials(at_server, at_clients), strict=True):
        assert table["loss"].equals(sim.run(None).metrics["loss"])


@pytest.mark.parametrize("rule", RULES)
def test_rules_from_papers_are_vectorised(rule):
    held(rules(rule(a=0.2), rule(a=0.5), rounds=6))


@pytest.mark.parametrize("at_clients", [PLAIN, f"{PLAIN} / x_P.norm()"])
def test_a_part_of_a_stack_has_the_same_bits(at_clients):
    sims = [sim.replaced({"execution.form": "fused"}) for sim in trials("", at_clients)]
    assert ends_in_parts(sims)
    for sim, result in zip(sims, held(sims, divisible=True), strict=True):
        assert result.x_P.equal(as_stack([sim], divisible=True)[0].x_P)

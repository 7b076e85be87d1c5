"""The reported ε equals that of dp-accounting, fed with the participation that a run has recorded."""

from dataclasses import dataclass

import dp_accounting as dp
import numpy as np
import pytest

import raysim as rs
from raysim import parts
from tests.privacy.own_parts import Adding, update
from tests.selection.small import clients

pytestmark = pytest.mark.filterwarnings("ignore:A round is skipped")
S, D, Z, DELTA, ROUNDS = rs.selection, rs.devices, 4.0, 1e-5, 8
SIZES = [4, 4, 6, 6, 8, 8, 12, 12]
EQUAL = rs.rules.Averaging(weighting="uniform")
JITTER = rs.Devices(step_seconds=1.0, jitter=D.LogNormal(sigma=1.0))
WHO = {
    "all": {"cohort": None},
    "uniform": {},
    "poisson": {"selection": S.Poisson(), "cohort": 1},
    "by size": {"selection": S.BySize()},
    "in turn": {"selection": S.RoundRobin()},
    "first": {"devices": JITTER, "waiting": D.FirstOf(count=1)},
    "skipped rounds": {"devices": JITTER, "waiting": D.Deadline(seconds=2.0, at_least=3)},
    "dropout": {"devices": rs.Devices(dropout=0.5)},
    "sessions": {"devices": rs.Devices(step_seconds=1.0, availability=D.Sessions(on=5.0, off=3.0))},
}


@dataclass(frozen=True)
class TwoRows(parts.Rule):
    """Does not declare its second row."""

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(twice, server.x_P)[0])


def twice(cohort, x_P):
    return (update(cohort, x_P),) * 2


def run(**fields):
    return clients(range(8), SIZES, **({"cohort": 4, "rounds": ROUNDS} | fields)).run(None)


def expected(accountant, event, times):
    """Return dp-accounting's ε. That of PLD depends a little on the spacing of losses, where raysim has another."""
    if accountant == "rdp":
        return pytest.approx(dp.rdp.RdpAccountant().compose(event, times).get_epsilon(DELTA), rel=1e-6)
    composed = dp.pld.PLDAccountant(value_discretization_interval=1e-3).compose(event, times)
    return pytest.approx(composed.get_epsilon(DELTA), rel=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("who", "at", "rows", "accountant"),
    [
        (who, at, 1 + (i + j) % 2, ("rdp", "pld")[(i // 2 + j) % 2])
        for i, who in enumerate(WHO)
        for j, at in enumerate(["server", "client"])
    ],
)
def test_known_cohorts(who, at, rows, accountant):
    mechanism = rs.privacy.GaussianMechanism(Z, at=at, accountant=accountant)
    result = run(
        uplink=[mechanism],
        rule=TwoRows() if rows == 2 else rs.rules.Averaging(weighting="examples"),
        **WHO[who],
    )
    table = result.cohort()
    if at == "server":
        table = table[table["train_loss"].notna()]  # those that were counted
    most = int(table["client"].value_counts().max())
    assert result.metrics["epsilon"].iloc[-1] == expected(accountant, dp.GaussianDpEvent(Z / 2), rows * most)


def test_clients_pay_for_rounds_that_are_all_skipped():
    uplink = [rs.privacy.GaussianMechanism(Z, at="client")]
    result = run(uplink=uplink, rule=TwoRows(), cohort=None, devices=JITTER, waiting=D.Deadline(seconds=1e-3))
    assert result.metrics["epsilon"].iloc[-1] == expected("rdp", dp.GaussianDpEvent(Z / 2), 2 * ROUNDS)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:In a cohort of fixed size")
@pytest.mark.parametrize(
    ("who", "accountant"), [("all", "pld"), ("uniform", "pld"), ("poisson", "rdp"), ("dropout", "rdp")]
)
def test_an_added_client(who, accountant):
    mechanism = rs.privacy.GaussianMechanism(Z, neighbours="add_or_remove", accountant=accountant)
    result = run(uplink=[mechanism], rule=EQUAL, **WHO[who])
    sizes = result.cohort().groupby("round")["train_loss"].count().tolist()
    rates = [1 / 8] * ROUNDS if who == "poisson" else [size / 8 for size in sizes]
    release = dp.GaussianDpEvent(Z if who in ("all", "poisson") else Z / 2)
    event = dp.ComposedDpEvent([dp.PoissonSampledDpEvent(rate, release) for rate in rates if rate])
    assert result.metrics["epsilon"].iloc[-1] == expected(accountant, event, 1)


BY_SPEED = rs.Local(rs.optimizers.SGD(lr=0.01), steps=2, work="equal time")


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        {"rule": Adding("ids")},
        {"rule": Adding("number"), "selection": S.Poisson()},
        {"rule": Adding("memory")},
        {"rule": EQUAL, "local": BY_SPEED, "devices": rs.Devices(speed=D.LogNormal())},
    ],
    ids=["ids", "size of a Poisson sample", "memory after the message", "equal time"],
)
def test_a_cohort_that_shows_in_the_model_is_not_secret(fields):
    result = run(uplink=[rs.privacy.GaussianMechanism(Z)], **fields)
    most = int(result.cohort()["client"].value_counts().max())
    assert result.metrics["epsilon"].iloc[-1] == expected("rdp", dp.GaussianDpEvent(Z / 2), most)


def private_steps(**fields):
    privacy = rs.privacy.DPSGD(1.0, accountant="pld", **fields)
    local = rs.Local(rs.optimizers.SGD(lr=0.01), steps=2, batch_size=2, privacy=privacy)
    return {"local": local, "execution": rs.Execution()}


def of_examples(rounds_by_client, sigma):
    kinds = {(2 / SIZES[client], 2 * rounds) for client, rounds in rounds_by_client.items()}
    found = [expected("pld", dp.PoissonSampledDpEvent(q, dp.GaussianDpEvent(sigma)), n) for q, n in kinds]
    return max(found, key=lambda approximate: approximate.expected)


@pytest.mark.slow
@pytest.mark.parametrize("who", ["poisson", "first", "skipped rounds", "dropout", "sessions"])
def test_single_examples(who):
    result = run(**private_steps(noise_multiplier=Z), **WHO[who])
    rounds = result.cohort()["client"].value_counts()
    assert result.metrics["example_epsilon"].iloc[-1] == of_examples(rounds, Z)


@pytest.mark.slow
def test_pld_lets_each_client_spend_its_budget():
    result = run(**private_steps(noise_multiplier=Z, epsilon=1.5), cohort=None)
    rounds = int((result.cohort()["client"] == 0).sum())
    assert of_examples({0: rounds}, Z).expected <= 1.5 < of_examples({0: rounds + 1}, Z).expected


@pytest.mark.slow
@pytest.mark.parametrize("column", ["epsilon", "example_epsilon"])
def test_pld_finds_the_noise_for_a_budget(column):
    mechanism = rs.privacy.GaussianMechanism(epsilon=2, neighbours="add_or_remove", accountant="pld")
    of_clients = {"uplink": [mechanism], "rule": EQUAL, "selection": S.Poisson()}
    fields = of_clients if column == "epsilon" else private_steps(epsilon=2) | {"cohort": None}
    last = run(**fields).metrics.iloc[-1]
    release = dp.GaussianDpEvent(last[column.replace("epsilon", "noise_multiplier")])
    times = ROUNDS if column == "epsilon" else 2 * ROUNDS
    assert last[column] == expected("pld", dp.PoissonSampledDpEvent(0.5, release), times)
    assert 1.99 < last[column] <= 2


@pytest.mark.slow
def test_pld_falls_back_where_it_has_no_bound():
    mechanisms = [rs.privacy.GaussianMechanism(Z, accountant=name) for name in ("pld", "rdp")]
    pld, rdp = (run(uplink=[each], rule=EQUAL, rounds=1).metrics["epsilon"].iloc[-1] for each in mechanisms)
    assert pld == rdp < np.inf

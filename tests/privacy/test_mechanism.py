"""The Gaussian mechanism equals a naive DP-FedAvg and adds noise of the right size."""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
import pytest
import torch
from scipy.stats import chi2

import raysim as rs
from raysim._clients.client_blocks import sample_cohort_ids
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._core import streams
from raysim._exchange.rule import Rule
from tests.privacy.senders import sender
from tests.rules.flat import ByHand
from tests.support.experiments import digits
from tests.support.personal_models import Stepwise

AdaptiveClip, Clip, Gaussian = rs.privacy.AdaptiveClip, rs.privacy.Clip, rs.privacy.GaussianMechanism
UNIFORM = rs.rules.Averaging(weighting="uniform")


def gaussian(z=0.5, norm=1.0, **fields):
    return Gaussian(**({"noise_multiplier": z, "clip": Clip(norm=norm), "delta": 1e-5} | fields))


# ---- against a naive implementation ----------------------------------------------------------------------------


def naive(sim, z, S, at, uniform):
    """Run McMahan et al. 2018 with cohorts of fixed size, client by client, with noise from the same streams."""
    clients = ByHand(sim)
    x = clients.start

    def trained(start, client):
        y = start
        for _ in range(2):
            y = y - 0.2 * clients.gradient(client, y)
        return y

    for round in range(sim.rounds):
        ids = sample_cohort_ids(sim.seed, round, len(clients.shares), sim.cohort)
        sizes = np.array([1 if uniform else clients.sizes[i] for i in ids])
        mean = torch.zeros_like(x)
        for i, share in zip(ids, sizes / sizes.sum(), strict=True):
            row = trained(x, i) - x
            row = row * min(1.0, S / float(row.norm()))
            if at == "client":
                key = streams.key(sim.seed, round, "client", int(i), "uplink.local_update.0.0")
                row = row + z * S * streams.normal(streams.key(streams.key(key, "noise"), 0), len(x))
            mean += float(share) * row
        if at == "server":
            key = streams.key(streams.key(sim.seed, round, "uplink", 0), "noise", 0)
            mean += z * S * float(sizes.max() / sizes.sum()) * streams.normal(streams.key(key, 0), len(x))
        x = x + mean
    return x


@pytest.mark.slow
@pytest.mark.parametrize("at", ["server", "client"])
@pytest.mark.parametrize("weighting", ["uniform", "examples"])
def test_equals_naive_over_four_rounds(at, weighting):
    z, S = (0.05, 0.3) if at == "server" else (0.01, 0.3)
    sim = digits(
        model=rs.models.MLP(hidden=(16,), activation="tanh"),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.2), steps=2),
        rule=rs.rules.Averaging(weighting=weighting),
        uplink=(gaussian(z, S, at=at),),
        rounds=4,
    )
    expected = naive(sim, z, S, at, weighting == "uniform")
    for block in (1, 3) if weighting == "examples" else (8,):
        result = sim.replaced(execution=rs.Execution(block=block)).run(None)
        torch.testing.assert_close(result.x_P, expected, rtol=1e-4, atol=1e-4)
        assert result.metrics["clipped"].iloc[-1] > 0


# ---- the noise -------------------------------------------------------------------------------------------------


def at_rest(rule, *uplink, sizes=(4,) * 6, **changes):
    """Return an experiment whose gradients are all zero, so that only noise changes the 1000 parameters."""
    x, y = np.zeros((sum(sizes), 200), np.float32), np.zeros((sum(sizes), 5), np.float32)
    shares = [np.arange(n) + sum(sizes[:i]) for i, n in enumerate(sizes)]
    fields = {
        "data": rs.data.Arrays(x_train=x, y_train=y, x_test=x, y_test=y),
        "partition": rs.partitions.Explicit(indices=shares),
        "model": rs.models.Linear(bias=False),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1),
        "rounds": 4,
    }
    return rs.Simulation(**(fields | changes), rule=rule, uplink=uplink)


def assert_normal(noise, std):
    """Check mean and variance of independent N(0, std²), with bounds that fail by chance once in 10^8 times."""
    n = noise.numel()
    assert abs(float(noise.double().mean())) < 5.7 * std / np.sqrt(n)
    low, high = chi2.ppf([1e-8, 1 - 1e-8], n)
    assert low < float(noise.double().square().sum()) / std**2 < high


def moved(sim):
    """Return what each round added to the model, [rounds, P]."""
    run, models = Stepwise(sim), []
    for _ in range(sim.rounds):
        models.append(run.server.x_P.clone())
        run.step()
    return torch.stack([*models, run.server.x_P]).diff(dim=0)


def assert_uncorrelated(rows):
    assert torch.corrcoef(rows.double()).fill_diagonal_(0).abs().max() < 6 / np.sqrt(rows.shape[1])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "mechanism", "changes", "std"),
    [
        (UNIFORM, gaussian(2.0, 0.5), {}, 2.0 * 0.5 / 6),
        (UNIFORM, gaussian(0.1, 4.0), {"cohort": 3}, 0.1 * 4.0 / 3),
        (
            rs.rules.Averaging(weighting="examples"),
            gaussian(2.0, 0.5),
            {"sizes": (2, 3, 4, 1, 10)},
            2.0 * 0.5 / 2,
        ),
        (UNIFORM, gaussian(2.0, 0.5, at="client"), {}, 2.0 * 0.5 / np.sqrt(6)),
    ],
    ids=["z S over all", "z S over the cohort", "for the largest weight", "clients' own averages out"],
)
def test_each_round_adds_noise_of_the_right_size(rule, mechanism, changes, std):
    steps_RP = moved(at_rest(rule, mechanism, **changes))
    assert_normal(steps_RP, std)
    assert_uncorrelated(steps_RP)


def test_rows_have_independent_noise_in_any_block():
    P = 70_000  # more than gets noise at once
    mechanism, x_CP = gaussian(2.0, 0.5, at="client"), streams.normal(streams.key(1), 8, P)
    sent_CP, bits = mechanism.apply(x_CP.clone(), sender(8)[0])
    noise_CP = sent_CP - x_CP * (0.5 / x_CP.norm(dim=1, keepdim=True))
    for noise_P in noise_CP:
        assert_normal(noise_P, 1.0)
    assert_uncorrelated(noise_CP)
    assert_uncorrelated(noise_CP[:, 65_536:])
    assert_uncorrelated(torch.stack([noise_CP[0, :4464], noise_CP[0, 65_536:]]))
    assert bits is None
    for block in (1, 3):
        blocks = [(a, x_CP[a : a + block].clone()) for a in range(0, 8, block)]
        pieces = [mechanism.apply(rows_CP, sender(len(rows_CP), first)[0])[0] for first, rows_CP in blocks]
        assert torch.equal(torch.cat(pieces), sent_CP)


def nothing(cohort, x_P):
    return torch.zeros(len(cohort), len(x_P))


def nothing_twice(cohort, x_P):
    return nothing(cohort, x_P), nothing(cohort, x_P)


@dataclass(frozen=True)
class Several(Rule):
    """Four rows per round: both parts of one function, and another function twice."""

    def round(self, clients, server):
        parts = clients.sum(nothing_twice, server.x_P)
        again = [clients.mean(nothing, server.x_P, uniform=True) for _ in range(2)]
        return server.at(server.x_P, got=torch.stack([*parts, *again]))


@pytest.mark.parametrize("at", ["server", "client"])
def test_all_rows_of_a_round_have_independent_noise(at):
    coordinator = start_standalone_coordinator(at_rest(Several(), gaussian(2.0, 0.5, at=at)))
    server = coordinator.server
    clients = coordinator.clients(server)
    got_4P = clients.settled(Several().round(clients, server)).state["got"]
    for row_P, std in zip(got_4P, (1, 1, 1 / 6, 1 / 6), strict=True):
        assert_normal(row_P, std if at == "server" else np.sqrt(6) * std)
    assert_uncorrelated(got_4P)


def test_rows_that_are_not_finite_are_sent_as_zeros():
    x_CP = torch.ones(4, 1000)
    x_CP[1, 7], x_CP[2, 7], x_CP[3, 7] = torch.nan, torch.inf, -torch.inf
    sent_CP, _ = gaussian(1.0, 2.0).apply(x_CP, sender(4)[0])
    assert sent_CP[0].norm() == pytest.approx(2.0, rel=1e-5)
    assert (sent_CP[1:] == 0).all()


# ---- what is refused -------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Gathers(Rule):
    """A rule that uses single rows, and declares it."""

    gathers: ClassVar[bool] = True

    def round(self, clients, server):
        rows_CP = clients.rows(nothing, server.x_P)
        return server.at(server.x_P + rows_CP.median(0).values)


@dataclass(frozen=True)
class Secretly(Gathers):
    gathers: ClassVar[bool] = False


def test_rules_that_use_single_rows_need_noise_at_the_client():
    with pytest.raises(rs.ConfigError, match=r"Gathers.*at='client'"):
        at_rest(Gathers(), gaussian()).run(None)
    with pytest.raises(rs.ConfigError, match=r"0 means.* 1 rows"):
        at_rest(Secretly(), gaussian()).run(None)
    noised = at_rest(Gathers(), gaussian(at="client"), rounds=2).run(None)
    assert noised.metrics["epsilon"].iloc[-1] > 0


@pytest.mark.parametrize("at", ["server", "client"])
def test_rules_that_send_further_numbers_are_refused(at):
    with pytest.raises(rs.ConfigError, match=r"\(1,\) .*normalised_update"):
        digits(rule=rs.rules.FedNova(), uplink=(gaussian(at=at),)).run(None)


@pytest.mark.slow
def test_noise_at_the_server_must_be_the_last_transform():
    topk = rs.compressors.TopK(fraction=0.5)
    with pytest.raises(rs.ConfigError, match=r"GaussianMechanism.*TopK"):
        digits(uplink=(gaussian(), topk)).run(None)
    for uplink in ((topk, gaussian()), (gaussian(at="client"), topk)):
        assert digits(uplink=uplink, rounds=1).run(None).x_P.isfinite().all()

"""Privacy of whole clients under each selection."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from scipy.special import logsumexp
from scipy.stats import norm

import raysim as rs
from raysim._core import streams
from raysim.privacy import accounting
from tests.selection.small import MODEL, clients, cohorts

dp = pytest.importorskip("dp_accounting")
S, Z, CLIP, DELTA = rs.selection, 1.5, 0.01, 1e-5
SEED = 1  # one of its Poisson samples is empty


def private(selection, rounds=12, weighting="uniform", devices=None, **fields):
    """Every update is clipped to (1, 1) CLIP / √2."""
    fields = {"noise_multiplier": Z, "clip": rs.privacy.Clip(CLIP), "neighbours": "add_or_remove"} | fields
    uplink, rule = [rs.privacy.GaussianMechanism(**fields)], rs.rules.Averaging(weighting=weighting)
    return clients(
        [50] * 8, seed=SEED, selection=selection, uplink=uplink, rule=rule, rounds=rounds, devices=devices
    )


def epsilon(event, times):
    return dp.rdp.RdpAccountant().compose(event, times).get_epsilon(DELTA)


@pytest.mark.slow
@pytest.mark.parametrize("devices", [None, rs.Devices()])
def test_poisson_is_dp_fedavg_with_a_fixed_denominator(devices):
    result = private(S.Poisson(), devices=devices).run(None)
    sizes, x_P = list(map(len, cohorts(result))), torch.zeros(2)
    assert min(sizes) == 0 < 2 < max(sizes)
    for round, size in enumerate(sizes):
        key = streams.key(streams.key(streams.key(SEED, round, "uplink", 0), "noise", 0), 0)
        x_P += (size * CLIP / 2**0.5 + Z * CLIP * streams.normal(key, 2)) / 2
    torch.testing.assert_close(result.x_P, x_P)
    assert result.totals["client_updates"] == sum(sizes)
    assert result.totals["bits_up"] == result.totals["bits_down"] == MODEL * sum(sizes)
    sampled = dp.PoissonSampledDpEvent(2 / 8, dp.GaussianDpEvent(Z))
    assert result.metrics["epsilon"].notna()[1:].all()
    assert result.metrics["epsilon"].iloc[-1] == pytest.approx(epsilon(sampled, 12))


@pytest.mark.slow
def test_adaptive_clipping_hides_the_size_too():
    result = private(S.Poisson(), clip=rs.privacy.AdaptiveClip(CLIP, noise=1.0, rate=0.1)).run(None)
    limit = CLIP
    for round, cohort in enumerate(cohorts(result)):
        assert result.metrics["clip_norm"][round + 1] == pytest.approx(limit, rel=1e-5)
        noise = float(streams.normal(streams.key(streams.key(SEED, round, "uplink", 0), "quantile")))
        limit *= np.exp(-0.1 * (noise - len(cohort) / 2) / 2)  # no row is short


@pytest.mark.slow
@pytest.mark.parametrize(("z", "cohort"), [(1.0, 1), (2.0, 10), (4.0, 50)])
def test_the_bound_for_a_replaced_client_holds_and_is_close(z, cohort):
    """Against the divergence of two mixtures, by integration, for a row that turns around."""
    x, q = np.linspace(-60, 60, 24_001), cohort / 100
    p, r = (
        np.logaddexp(np.log1p(-q) + norm.logpdf(x, 0, z), np.log(q) + norm.logpdf(x, s, z)) for s in (1, -1)
    )
    bound = dict(
        zip(accounting._rdp_orders(), accounting.poisson_cohort_rdp(z / 2, cohort, 100), strict=True)
    )
    true = {
        a: (logsumexp(a * p + (1 - a) * r) + np.log(x[1] - x[0])) / (a - 1)
        for a in (1.5, 2.0, 3.0, 8.0, 20.0)
    }
    assert all(true[a] <= bound[a] for a in true)
    assert bound[3.0] < 2 * true[3.0]


class Favourite(S.Uniform):
    def choose(self, pool):
        return [0, 1]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:A round is skipped")
@pytest.mark.parametrize(
    "sim",
    [
        private(S.BySize()),
        private(S.RoundRobin()),
        private(Favourite()),
        private(lambda pool: pool.uniform()),
        private(S.Poisson(), weighting="examples"),
        private(S.Poisson(), at="client"),
        private(S.Poisson(), devices=rs.Devices(dropout=1e-9)),
    ],
)
def test_no_amplification_otherwise(sim):
    """Known cohorts hide no client's presence, so they have an ε only for a replaced one."""
    result = sim.replaced(uplink=[replace(sim.uplink[0], neighbours="replace")]).run(None)
    most = int(result.cohort()["client"].value_counts().max())
    assert result.metrics["epsilon"].max() == pytest.approx(epsilon(dp.GaussianDpEvent(Z / 2), most))
    with pytest.warns(UserWarning, match="whether a client exists"):
        assert sim.run(None).metrics["epsilon"].isna().all()


@pytest.mark.slow
@pytest.mark.parametrize("selection", [S.PowerOfChoice(4), S.Oort()], ids=repr)
def test_losses_are_not_covered(selection):
    with pytest.warns(UserWarning, match="losses, which reach the server without noise"):
        result = private(selection, neighbours="replace").run(None)
    assert np.isnan(result.metrics["epsilon"].iloc[-1])


def test_losses_are_refused_where_no_epsilon_can_be_withdrawn():
    signs = clients(uplink=[rs.compressors.DPSign(0.5, 0.001, 1.0)], rounds=1)
    with pytest.raises(rs.ConfigError, match=r"uplink does not protect.*BySize"):
        signs.replaced(selection=S.PowerOfChoice(4)).run(None)
    assert signs.replaced(selection=S.BySize()).run(None).totals["round"] == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("selection", "neighbours"),
    [(S.Poisson(), "add_or_remove"), (S.RoundRobin(), "replace"), (Favourite(), "replace")],
)
def test_a_budget_lasts_for_all_rounds(selection, neighbours):
    result = private(selection, noise_multiplier=None, epsilon=4.0, neighbours=neighbours).run(None)
    assert result.totals["round"] == 12
    assert 3.96 < result.metrics["epsilon"].iloc[-1] <= 4

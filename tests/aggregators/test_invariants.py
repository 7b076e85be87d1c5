"""Laws of aggregators: robustness to hostile rows, symmetries, and refusals."""

import math
from dataclasses import replace

import pytest
import torch

import raysim as rs
from raysim._experiment import config
from raysim.aggregators import (
    Aggregator,
    Bucketing,
    Bulyan,
    CenteredClipping,
    GeometricMedian,
    Krum,
    Mean,
    Median,
    TrimmedMean,
)
from tests.aggregators.rows import KEY, combined, rows
from tests.system.reference.bulyan import bulyan

N, F, P = 21, 6, 40
EVERY = [
    Mean(),
    Median(),
    TrimmedMean(trim=F),
    TrimmedMean(trim=0.3),
    Krum(byzantine=F),
    Krum(byzantine=F, best=N - F),
    Bulyan(byzantine=4),
    Bulyan(byzantine=1),
    GeometricMedian(iterations=60),
    CenteredClipping(radius=8.0, iterations=60),
    Bucketing(aggregator=Median()),
]


def test_every_aggregator_is_here():
    assert {type(a).__name__ for a in EVERY} == set(config.classes(Aggregator))


def attacked(scale=1e6, count=F, seed=0):
    """Return honest rows around (1, ..., 1) and hostile ones far away, in random order."""
    x_CP = rows(N, P, seed) * 0.5 + 1
    far_CP = rows(count, P, seed + 1)
    x_CP[N - count :] = far_CP / far_CP.norm(dim=1, keepdim=True) * scale
    return x_CP[: N - count], x_CP[torch.randperm(N, generator=torch.Generator().manual_seed(seed))]


def furthest(point_P, rows_CP):
    return (rows_CP - point_P).norm(dim=1).max().item()


@pytest.mark.parametrize("aggregator", [Median(), TrimmedMean(trim=F), TrimmedMean(trim=0.28)], ids=repr)
@pytest.mark.parametrize("scale", [1.0, 1e6, 1e30, math.inf, math.nan])
def test_coordinatewise_rules_stay_between_honest_values(aggregator, scale):
    honest, all_rows = attacked(scale)
    out_P = combined(aggregator, all_rows)
    assert (out_P >= honest.amin(0)).all()
    assert (out_P <= honest.amax(0)).all()


@pytest.mark.parametrize("scale", [1.0, 1e6, 1e30, math.inf, math.nan])
def test_bulyan_stays_between_honest_values(scale):
    honest, all_rows = attacked(scale, count=4)
    out_P = combined(Bulyan(byzantine=4), all_rows)
    assert (out_P >= honest.amin(0)).all()
    assert (out_P <= honest.amax(0)).all()


def test_bulyan_stops_the_attack_on_one_coordinate_that_krum_accepts():
    """The paper's attack: the honest mean, moved along one axis by less than the distance between honest rows."""
    honest = rows(17, 2000)
    lie_P = honest.mean(0)
    lie_P[0] += 20
    all_rows = torch.cat([honest, lie_P.expand(4, -1)])
    assert combined(Krum(byzantine=4), all_rows)[0] > 19
    assert combined(Bulyan(byzantine=4), all_rows)[0] <= honest[:, 0].max()


@pytest.mark.slow
@pytest.mark.parametrize(("n", "f"), [(3, 0), (7, 1), (8, 1), (11, 2), (12, 2), (21, 4)])
def test_bulyan_as_in_its_paper(n, f):
    for seed in range(3):
        x_CP = rows(n, P, seed) * (1 + rows(n, 1, seed + 9).abs())
        order = torch.randperm(n, generator=torch.Generator().manual_seed(seed))
        for given in (x_CP, x_CP[order]):  # with few rows Krum's last choices are ties
            torch.testing.assert_close(combined(Bulyan(f), given), bulyan(x_CP.double(), f).float())


@pytest.mark.parametrize("best", [1, 5, N - F])
@pytest.mark.parametrize("scale", [1.0, 1e6, 1e25, math.inf, math.nan])
def test_krum_stays_near_honest_rows(best, scale):
    """Each chosen row is within √((n-f-2)/(n-2f-1)) honest diameters of an honest row."""
    honest, all_rows = attacked(scale)
    out_P = combined(Krum(byzantine=F, best=best), all_rows)
    diameter = torch.cdist(honest, honest).max().item()
    assert furthest(out_P, honest) <= diameter * (1 + math.sqrt((N - F - 2) / (N - 2 * F - 1)))
    if scale > 1:
        choices = honest if best > 1 else honest[(honest == out_P).all(1)]
        assert len(choices)
        assert (out_P >= choices.amin(0) - 1e-6).all()
        assert (out_P <= choices.amax(0) + 1e-6).all()


@pytest.mark.parametrize("scale", [1.0, 1e6, 1e25, math.inf, math.nan])
@pytest.mark.parametrize("aggregator", [GeometricMedian(), GeometricMedian(iterations=60)], ids=repr)
def test_the_geometric_median_stays_near_honest_rows(aggregator, scale):
    """Within 2 (1 - a) / (1 - 2 a) times the honest rows' radius around their mean."""
    honest, all_rows = attacked(scale)
    centre_P = honest.mean(0)
    bound = 2 * (1 - F / N) / (1 - 2 * F / N) * furthest(centre_P, honest)
    assert (combined(aggregator, all_rows) - centre_P).norm() <= bound


@pytest.mark.parametrize("scale", [1.0, 1e6, 1e25, math.inf, math.nan])
def test_centered_clipping_converges_near_honest_rows(scale):
    """It moves by at most τ per step, and ends within τ f / (n - f) of the mean of honest rows within τ."""
    honest, all_rows = attacked(scale)
    tau = 2 * furthest(honest.mean(0), honest)
    step = CenteredClipping(radius=tau, iterations=1)
    v_P = torch.zeros(P)
    for _ in range(60):
        before, v_P = v_P, combined(step, all_rows, v_P)
        assert (v_P - before).norm() <= tau * (1 + 1e-5)
    assert furthest(v_P, honest) < tau
    assert (v_P - honest.mean(0)).norm() <= tau * F / (N - F) * (1 + 1e-3)


def test_bucketing_is_robust_with_few_hostile_buckets():
    """Five hostile rows affect at most five of eleven buckets, in any order."""
    for seed in range(10):
        honest, all_rows = attacked(1e6, count=5, seed=seed)
        out_P = combined(Bucketing(aggregator=Median()), all_rows)
        assert furthest(out_P, honest) < 2 * torch.cdist(honest, honest).max().item()


@pytest.mark.parametrize("aggregator", EVERY, ids=repr)
def test_equal_rows_give_that_row(aggregator):
    row_P = rows(1, P)[0]
    start_P = row_P if aggregator.keeps else None
    out_P = combined(aggregator, row_P.repeat(N, 1), start_P)
    torch.testing.assert_close(out_P, row_P, rtol=1e-6, atol=1e-7)


@pytest.mark.parametrize("aggregator", EVERY, ids=repr)
def test_zero_rows_give_zero(aggregator):
    assert torch.equal(combined(aggregator, torch.zeros(N, P)), torch.zeros(P))


@pytest.mark.parametrize("aggregator", [a for a in EVERY if not isinstance(a, Bucketing)], ids=repr)
def test_the_order_of_rows_does_not_matter(aggregator):
    x_CP = rows(N, P)
    order = torch.randperm(N, generator=torch.Generator().manual_seed(1))
    a, b = combined(aggregator, x_CP), combined(aggregator, x_CP[order])
    torch.testing.assert_close(a, b, rtol=1e-5, atol=1e-6)


@pytest.mark.parametrize("aggregator", EVERY, ids=repr)
def test_shifted_rows_give_the_shifted_row(aggregator):
    """For the geometric median and clipping only after convergence, or from a shifted start."""
    x_CP, shift_P = rows(N, P), 3 * rows(1, P, 4)[0]
    start_P = shift_P if aggregator.keeps else None
    moved = combined(aggregator, x_CP + shift_P, start_P)
    torch.testing.assert_close(moved, combined(aggregator, x_CP) + shift_P, rtol=1e-4, atol=1e-4)


@pytest.mark.parametrize("aggregator", EVERY, ids=repr)
def test_scaled_rows_give_the_scaled_row(aggregator):
    clips, x_CP = isinstance(aggregator, CenteredClipping), rows(N, P)
    scaled = replace(aggregator, radius=2 * aggregator.radius) if clips else aggregator
    expected = 2 * combined(aggregator, x_CP)
    torch.testing.assert_close(combined(scaled, 2 * x_CP), expected, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize("aggregator", EVERY, ids=repr)
def test_results_do_not_depend_on_pieces(aggregator, monkeypatch):
    """Except for rounding."""
    x_CP = rows(N, 301)
    whole = combined(aggregator, x_CP)
    monkeypatch.setattr("raysim.aggregators.columns.PIECE", N * 16)
    torch.testing.assert_close(combined(aggregator, x_CP), whole, rtol=1e-5, atol=1e-6)


@pytest.mark.parametrize("aggregator", EVERY, ids=repr)
def test_the_same_rows_give_the_same_bits(aggregator):
    x_CP = rows(N, P)
    assert torch.equal(combined(aggregator, x_CP), combined(aggregator, x_CP.clone()))
    wide = torch.zeros(N, 2 * P)
    wide[:, :P] = x_CP
    torch.testing.assert_close(combined(aggregator, wide[:, :P]), combined(aggregator, x_CP))


@pytest.mark.parametrize("aggregator", EVERY, ids=repr)
def test_rows_of_nan_only_give_nan(aggregator):
    out_P = aggregator.combine(torch.full((N, P), math.nan), KEY, torch.zeros(P))
    assert out_P.isnan().all()


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: TrimmedMean(trim=0.5), "TrimmedMean.trim must be"),
        (lambda: TrimmedMean(trim=-1), "TrimmedMean.trim must be"),
        (lambda: TrimmedMean(trim=3).fit(6), "at most 2"),
        (lambda: TrimmedMean(trim=0.45).fit(9), "TrimmedMean.trim=0.45 removes the 5"),
        (lambda: Krum(byzantine=2).fit(6), "2 f + 3 = 7"),
        (lambda: Krum(byzantine=0.3).fit(5), "Krum.byzantine=0.3 is 2 of 5 rows"),
        (lambda: Krum(byzantine=2, best=9).fit(10), "at most 8"),
        (lambda: Krum(byzantine=2, best=0), "Krum.best"),
        (lambda: Bulyan(byzantine=2).fit(10), "4 f + 3 = 11"),
        (lambda: Bulyan(byzantine=0.3).fit(20), "at most 4 Byzantine rows"),
        (lambda: GeometricMedian(iterations=0), "GeometricMedian.iterations must be"),
        (lambda: GeometricMedian(smoothing=0.0), "GeometricMedian.smoothing"),
        (lambda: CenteredClipping(radius=-1.0), "CenteredClipping.radius"),
        (lambda: Bucketing(aggregator=Median(), size=0), "Bucketing.size must be"),
        (lambda: Bucketing(aggregator=Median(), size=4).fit(4), "size=4"),
        (lambda: Bucketing(aggregator=Krum(byzantine=3)).fit(16), "8 buckets of 2. Krum.byzantine=3"),
    ],
)
def test_invalid_fields_are_refused(make, words):
    with pytest.raises(rs.ConfigError) as error:
        make()
    assert words in str(error.value)
    assert "\n" not in str(error.value)


@pytest.mark.parametrize("aggregator", EVERY, ids=repr)
def test_valid_fields_are_accepted(aggregator):
    aggregator.fit(N)

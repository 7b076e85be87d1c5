"""EASGD and EAMSGD against naive versions, and their refusals. ``test_late.py`` has cohorts, and DOWNPOUR."""

import pytest
import torch

import raysim as rs
from tests.support.personal_models import few, played, workers_of

P_WORKERS = 5


def naive_elastic(sim, optimizer, alpha, beta):
    """Worker after worker: x_i <- (1 - alpha) x_i + alpha z, z <- (1 - beta) z + beta mean_i x_i before the pull."""
    workers = workers_of(sim, optimizer)
    z = workers[0].flat
    for _ in range(sim.rounds):
        before = []
        for w in workers:
            w.train(3)
            before.append(w.flat)
            w.flat = (1 - alpha) * w.flat + alpha * z
        z = (1 - beta) * z + beta * torch.stack(before).mean(0)
    return z, torch.stack([w.flat for w in workers])


NESTEROV = {"lr": 0.05, "momentum": 0.9, "nesterov": True}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "sgd", "alpha", "beta", "near", "form"),
    [
        (rs.rules.EASGD(), {"lr": 0.2}, 0.9 / P_WORKERS, 0.9, 1e-5, "loop"),
        (rs.rules.EASGD(beta=0.43, alpha=0.3), {"lr": 0.2}, 0.3, 0.43, 1e-5, "stacked"),
        (rs.rules.EAMSGD(), NESTEROV, 0.9 / P_WORKERS, 0.9, 1e-4, "inplace"),
    ],
)
def test_equals_naive_elastic_averaging(rule, sgd, alpha, beta, near, form):
    """The naive workers' torch optimisers live as long as they do: a velocity is kept and not pulled."""
    local = rs.Local(optimizer=rs.optimizers.SGD(**sgd), steps=3, keep_state="momentum" in sgd)
    sim = few(rule, local=local, execution=rs.Execution(form=form, block=2))
    z, models = naive_elastic(sim, lambda p: torch.optim.SGD(p, **sgd), alpha, beta)
    ours, own, _ = played(sim)
    torch.testing.assert_close(ours, z, rtol=near, atol=1e-5)
    torch.testing.assert_close(own, models, rtol=near, atol=1e-5)


@pytest.mark.parametrize("fields", [{"beta": 0.0}, {"beta": 1.1}, {"alpha": 1.0}, {"alpha": -0.1}])
def test_shares_out_of_range_are_refused(fields):
    with pytest.raises(rs.ConfigError, match=r"EASGD\.(alpha|beta) must be"):
        rs.rules.EASGD(**fields)


@pytest.mark.parametrize(
    ("optimizer", "keep_state"),
    [
        (rs.optimizers.SGD(lr=0.1), True),
        (rs.optimizers.SGD(lr=0.1, momentum=0.9), True),
        (rs.optimizers.SGD(**NESTEROV), False),
        (rs.optimizers.Adam(lr=0.1), True),
    ],
)
def test_eamsgd_without_kept_nesterov_momentum_is_refused(optimizer, keep_state):
    words = r"keeps? from round to round.*keep_state=True, or the rule EASGD"
    with pytest.raises(rs.ConfigError, match=words):
        few(rs.rules.EAMSGD(), local=rs.Local(optimizer=optimizer, steps=1, keep_state=keep_state))

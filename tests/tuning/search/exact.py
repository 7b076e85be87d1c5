"""Methods whose expected results are known exactly, tuned by raysim's own sweeps with made-up runs.

Only the training is replaced: a run's loss is the exact value times a log-normal noise. The experiments are real, so
ranges, neutral values, stages and finalists are those of a study.
"""

import functools
import math
import zlib
from collections.abc import Callable
from typing import NamedTuple

import numpy as np
from numba import njit
from scipy import optimize

import raysim as rs
from raysim.tuning import Sweep
from tests.tuning.parts import LR, defined, tiny
from tuning.storage.run_records import Run
from tuning.sweeps.sweep_config import parse_sweep_config
from tuning.variants import build_variant_sweeps
from tuning.variants.special_case_variants import link_special_cases
from tuning.variants.variant_sweep import VariantSweep

MOMENTUM, SECONDARY = "local.optimizer.momentum", "local.optimizer.secondary"
SERVER, SERVER_MOMENTUM = "rule.server.lr", "rule.server.momentum"
CURVATURES = np.geomspace(1, 0.01, 16)


@njit
def _steps(batch, lr, momentum, of_gradient, of_velocity):
    """Steps until the loss of least squares with Gaussian inputs has fallen by 1e-4, from the second moments of
    v ← momentum v + g, x ← x - lr (of_gradient g + of_velocity v) in each direction."""
    h = CURVATURES
    xx, xv, vv = np.ones(16), np.zeros(16), np.zeros(16)
    by_g, by_v = lr * (of_gradient + of_velocity), lr * of_velocity * momentum
    keep, loss = 1 - by_g * h, 1.0
    for step in range(4000):
        noise = h * (h * xx + loss * h.sum()) / batch
        xx, xv, vv = (
            keep**2 * xx - 2 * keep * by_v * xv + by_v**2 * vv + by_g**2 * noise,
            keep * h * xx + (keep * momentum - by_v * h) * xv - by_v * momentum * vv - by_g * noise,
            h**2 * xx + 2 * h * momentum * xv + momentum**2 * vv + noise,
        )
        before, loss = loss, (h * xx).sum() / h.sum()
        if loss <= 1e-4:
            return step + math.log(before / 1e-4) / math.log(before / max(loss, 1e-300))
        if not loss < 1e6:
            return math.inf
    return 4000 * math.log(1e-4) / math.log(loss) if loss < 1 - 1e-12 else math.inf


def _least_squares(batch, looks_ahead=True):
    def steps(point):
        momentum = point.get(MOMENTUM, 0.0)
        weights = (1.0, momentum - point.get(SECONDARY, 0.0)) if looks_ahead else (0.0, 1.0)
        return _steps(float(batch), float(point[LR]), float(momentum), *weights)

    return steps


_RNG = np.random.default_rng(0)
_H_CD, _OPTIMA_CD = CURVATURES * _RNG.lognormal(0, 0.5, (50, 16)), _RNG.normal(0, 1, (50, 16))


def _federated(point):
    """The loss of FedAvgM on 50 quadratic clients, after 30 rounds with cohorts of 10 and 10 local steps."""
    rate, momentum = point.get(SERVER, 1.0), point.get(SERVER_MOMENTUM, 0.0)
    with np.errstate(all="ignore"):
        pull = 1 - (1 - point[LR] * _H_CD) ** 10
        bias = pull * (_OPTIMA_CD - (_H_CD * _OPTIMA_CD).sum(0) / _H_CD.sum(0))
        a, b = pull.mean(0), bias.mean(0)
        var_a, var_b, cov = pull.var(0), bias.var(0), (pull * bias).mean(0) - a * b
        x, v, xx, xv, vv, keep, by_v = 1.0, 0.0, 0.0, 0.0, 0.0, 1 - rate * a, rate * momentum
        for _ in range(30):
            noise = (var_a * (xx + x * x) - 2 * cov * x + var_b) / 10
            v = momentum * v + a * x - b
            x = x - rate * v
            xx, xv, vv = (
                keep**2 * xx - 2 * keep * by_v * xv + by_v**2 * vv + rate**2 * noise,
                keep * a * xx + (keep * momentum - by_v * a) * xv - by_v * momentum * vv - rate * noise,
                a**2 * xx + 2 * a * momentum * xv + momentum**2 * vv + noise,
            )
        share = float((_H_CD.mean(0) * (xx + x * x)).sum() / _H_CD.mean(0).sum())
    return 0.05 + share if 0 <= share < 1e3 else math.inf


class Problem(NamedTuple):
    """The changes that make the method, the fields that it tunes, and its exact result."""

    changes: dict
    fields: tuple
    exact: Callable


_SGD, _MASS = rs.optimizers.SGD, {"local.optimizer": rs.optimizers.MaSS(0.1, 0.9, 0.5)}
_NESTEROV = {"local.optimizer": _SGD(0.1, 0.9, nesterov=True)}
PROBLEMS = {
    "SGD 256": Problem({}, (LR,), _least_squares(256)),
    "heavy 16": Problem({"local.optimizer": _SGD(0.1, 0.9)}, (LR, MOMENTUM), _least_squares(16, False)),
    "Nest. 1": Problem(_NESTEROV, (LR, MOMENTUM), _least_squares(1)),
    "Nest. 256": Problem(_NESTEROV, (LR, MOMENTUM), _least_squares(256)),
    "MaSS 8": Problem(_MASS, (LR, MOMENTUM, SECONDARY), _least_squares(8)),
    "MaSS 256": Problem(_MASS, (LR, MOMENTUM, SECONDARY), _least_squares(256)),
    "FedAvg": Problem({"rule": rs.rules.Averaging(server=_SGD(1.0))}, (LR, SERVER), _federated),
    "FedAvgM": Problem({"rule": rs.rules.FedAvgM()}, (LR, SERVER, SERVER_MOMENTUM), _federated),
}
SPECIAL = {
    "SGD 1": (Problem({}, (LR,), _least_squares(1)), "Nest. 1"),
    "SGD 16": (Problem({}, (LR,), _least_squares(16, False)), "heavy 16"),
    "two rates": (PROBLEMS["FedAvg"], "FedAvgM"),
}
"""Special cases, each with the name of the general method. In the first and the last it gains 3 % at most."""


@functools.cache
def optimum(name):
    """The best learning rate, and the best value."""
    problem = PROBLEMS[name]
    values = {LR: lambda u: 10 ** (4 * u - 3), SERVER: lambda u: 10 ** (4 * u - 2), SECONDARY: lambda u: u}
    point = lambda us: {
        path: values.get(path, lambda u: 1 - 10 ** (-3 * u))(u)
        for path, u in zip(problem.fields, us, strict=True)
    }
    objective = lambda us: math.log(min(problem.exact(point(us)), 1e30))
    found = optimize.differential_evolution(
        objective, [(0, 1)] * len(problem.fields), maxiter=60, tol=1e-4, seed=0, polish=False
    )
    return point(found.x)[LR], math.exp(found.fun)


def measured(problem, point, seed, noise):
    luck = np.random.default_rng([seed, zlib.crc32(repr(sorted(point.items())).encode())]).normal()
    return problem.exact(point) * math.exp(noise * luck)


def start_of(name, repeat, off):
    """A learning rate that is up to ``off`` times too high or too low."""
    return float(f"{optimum(name)[0] * off ** (2 * ((0.5 + repeat * 0.618034) % 1) - 1):.1g}")


def tuned(problems, start, repeat, trials="auto", noise=0.05, at_once=None):
    """The sweep of some problems by label, after all its runs."""
    block = parse_sweep_config({"search": "adaptive", "trials": trials, "seed": repeat, "at_once": at_once})
    experiments = {
        label: tiny(seed=10 * repeat, evaluation=rs.Evaluation(validation=0))
        .replaced(each.changes)
        .replaced({LR: start})
        for label, each in problems.items()
    }
    sweep = VariantSweep(
        "exact", build_variant_sweeps.define_variant_sweeps("exact", experiments, block, {}), None
    )
    for label, found in sweep.variants.items():
        assert tuple(found.definition.spaces) == problems[label].fields

    def rows_of_run(label, point, seed):
        return [{"round": 1, "loss": measured(problems[label], point, seed, noise)}]

    finish_searches(sweep.variants, rows_of_run)
    return sweep


def finish_searches(sweeps, rows_of_run):
    """Run some sweeps by label to their end, with ``rows_of_run(label, point, seed)`` in the place of training.

    Each sweep gets the attributes ``stages``, which counts its batches, and ``stage_sizes``.
    """
    for label in link_special_cases({label: found.search for label, found in sweeps.items()}):
        found = sweeps[label]
        found.stages, found.stage_sizes = 0, []
        while batch := found.search.ask():
            found.stages += 1
            found.stage_sizes.append(len(batch))
            for proposal in batch:
                rows = rows_of_run(label, proposal.values, proposal.seed)
                status = "finished" if rows[-1]["loss"] < math.inf else "diverged"
                found.runs.append(Run(*proposal, status, rows))
                found.search.mark(found.runs[-1])
            found.search.tell(found.runs)


def search_on(rows, over=None, rule=None, stored=(), looks=None, **block):
    """The finished sweep whose runs have ``rows(point, seed)``, after ``stored`` runs and a study's ``looks``."""
    block = {"search": "adaptive", "trials": "auto"} | block
    sweep = Sweep(defined(over, tiny(rule=rule or rs.rules.FedAvg()), **block), None)
    if stored:
        sweep.runs += stored
        sweep.search.restore_trials(stored)
        sweep.search.tell(stored)
    if looks:
        sweep.search.allow((looks, looks))
    finish_searches({"": sweep}, lambda _, point, seed: rows(point, seed))
    return sweep


def tried(sweep):
    """The values of each trial."""
    return list({run.trial: run.values for run in sweep.runs}.values())


def chosen(sweep):
    """The values in the first row of a sweep's table."""
    best = sweep.table()["trial"].iloc[0]
    return next(run.values for run in sweep.runs if run.trial == best)


def finalists(sweep):
    """The values of the trials that were run again on further seeds."""
    return [sweep.search.points[trial] for trial in sweep.search.state.finalists]


def chosen_before_probes(sweep):
    return sweep.search.state.first_winner


def ratios_to_optimum(name, repeats, trials, off):
    """The exact value of each winner over the optimum, for independent tunings from drawn starts."""
    sweeps = [tuned({"": PROBLEMS[name]}, start_of(name, i, off), i, trials) for i in range(repeats)]
    values = np.array([PROBLEMS[name].exact(each.winner_runs("")[0].values) for each in sweeps])
    return np.minimum(values / optimum(name)[1], 10)


def regret(ratios):
    """The geometric mean of ratios, less 1."""
    return math.expm1(np.log(ratios).mean())

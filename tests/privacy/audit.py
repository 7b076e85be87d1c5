"""``python -m tests.privacy.audit [SEEDS]``: a membership test's lower bound on ε, beside the reported ε.

Each setting runs with and without a planted client or example, on different seeds. An observer computes one score from
what is released. The first quarter of the seeds chooses a threshold. On the others, (ε, δ)-privacy demands
true positives <= e^ε false positives + δ, and Clopper-Pearson intervals turn the two rates into a bound that holds with
95 % confidence. δ is large, because few runs cannot show rare events.

With 400 seeds, δ = 0.05 and the accountant "pld":

    setting                                                           lower bound   reported ε
    a client is added; Poisson, 5 of 10, 4 rounds                            0.83         2.01
    a client is added; Uniform, 18 of 20, 1 round                            1.82         4.36
    a large client is replaced; weights by examples, 2 rounds                1.02         2.68
    a client that is always late is replaced; at="client", 9 rounds          1.55         2.93
    an example is added; DPSGD, 10 of 20, 4 steps                            0.53         2.01
"""

import sys
import warnings
from dataclasses import dataclass

import numpy as np
import torch
from scipy.stats import beta
from torch import nn

import raysim as rs
from raysim import parts
from raysim._clients.rows.personal_layers import server_model_with_personal_mean
from raysim._coordinator.run_driver import start_standalone_coordinator

DELTA = 0.05
FAR = 1e4  # a target so far away that every row and gradient is clipped
STEP = rs.optimizers.SGD(lr=1.0)


def mechanism(z, **fields):
    return rs.privacy.GaussianMechanism(z, delta=DELTA, accountant="pld", **fields)


def run(seed, pulls, sizes=1, width=2, inputs=1.0, **fields):
    """Return how a run moved the server's model, and its last metrics. Client i pulls weight 0 up or down."""
    owner = np.repeat(np.arange(len(pulls)), sizes)
    x = np.zeros((len(owner), width), "float32")
    x[:, 0] = inputs
    y = FAR * np.float32(pulls)[owner, None]
    usual = {
        "data": rs.data.Arrays(x, y, x[-1:], y[-1:], groups=owner, normalize=False),
        "model": rs.models.Linear(bias=False),
        "local": rs.Local(STEP, steps=1),
        "rule": rs.rules.Averaging(weighting="uniform"),
        "rounds": 1,
        "evaluate_every": 100,
        "execution": rs.Execution(form="loop" if "model" in fields else "inplace"),
    }
    coordinator = start_standalone_coordinator(rs.Simulation(seed=seed, **(usual | fields)))
    coordinator.begin()
    outcome = coordinator.run()
    return server_model_with_personal_mean(
        outcome.server
    ) - coordinator.prepared.network.initial(), outcome.rows[-1]


# ---- settings: (planted, seed) -> (score, reported ε) --------------------------------------------------------------


def poisson_sample(planted, seed):
    uplink = [mechanism(1.0, neighbours="add_or_remove")]
    inputs = [0] * 9 + [1] * planted  # the others send zeros
    fields = {"cohort": 5, "selection": rs.selection.Poisson(), "rounds": 4, "uplink": uplink}
    moved_P, last = run(seed, [1] * len(inputs), inputs=inputs, **fields)
    return moved_P[0], last["epsilon"]


def fixed_sample(planted, seed):
    uplink = [mechanism(1.0, neighbours="add_or_remove")]
    moved_P, last = run(seed, [-1] * 19 + [1] * planted, cohort=18, uplink=uplink)
    return moved_P[0], last["epsilon"]


def replaced_large_client(planted, seed):
    pulls = [1 if planted else -1, -1, -1]
    moved_P, last = run(
        seed,
        pulls,
        [8, 1, 1],
        rule=rs.rules.Averaging(weighting="examples"),
        rounds=2,
        uplink=[mechanism(2.0)],
    )
    return moved_P[0], last["epsilon"]


HEARD = set()


@dataclass(frozen=True)
class Overhearing(parts.Privacy):
    """Notes what client 0 sends. Late clients compute their messages if a user's transform may change the lengths."""

    def apply(self, rows_CP, sender):
        HEARD.update(rows_CP[torch.from_numpy(sender.ids_C == 0), 0].tolist())
        return rows_CP, None


def with_the_next(pool):
    return [0, pool.round + 1]


def late_client(planted, seed):
    HEARD.clear()
    _, last = run(
        seed,
        [1 if planted else -1] + [-1] * 9,
        [2] + [1] * 9,
        local=rs.Local(rs.optimizers.SGD(lr=0.01), epochs=1, batch_size=1),
        selection=with_the_next,
        devices=rs.Devices(step_seconds=1.0),
        waiting=rs.devices.FirstOf(count=1),
        rounds=9,
        uplink=[mechanism(4.0, at="client"), Overhearing()],
    )
    assert len(HEARD) == 9
    return sum(HEARD), last["epsilon"]


def single_example(planted, seed):
    privacy = rs.privacy.DPSGD(1.0, 1.0, delta=DELTA, accountant="pld")
    local = rs.Local(STEP, steps=4, batch_size=10, privacy=privacy)
    inputs = [0] * 19 + [1] * planted
    moved_P, last = run(seed, [1], len(inputs), inputs=inputs, local=local, execution=rs.Execution())
    return moved_P[0], last["example_epsilon"]


def added_large_client(planted, seed):
    sizes = [1] * 10 + [20] * planted
    uplink = [mechanism(5.0, neighbours="add_or_remove")]
    moved_P, last = run(
        seed, [1] * len(sizes), sizes, 50, rule=rs.rules.Averaging(weighting="examples"), uplink=uplink
    )
    return moved_P.std(), last["epsilon"]


def normalised():
    return nn.Sequential(nn.BatchNorm1d(1, affine=False), nn.Linear(1, 1))


def kept_statistics(planted, seed):
    inputs = [100 * planted, 1, 0, 1]
    kept = {
        "keep": ["*.running_*"],
        "evaluation": rs.Evaluation(test=0.0),
    }  # or the planted one might be held out
    moved_P, last = run(seed, [1, 1], 2, 1, inputs, model=normalised, uplink=[mechanism(10.0)], **kept)
    return moved_P[2], last["epsilon"]


SHOWN = (poisson_sample, fixed_sample, replaced_large_client, late_client, single_example)


# ---- the test ------------------------------------------------------------------------------------------------------


def _bound(without_S, with_S, threshold):
    n, false, true = len(with_S), (without_S >= threshold).sum(), (with_S >= threshold).sum()
    most = beta.ppf(0.975, false + 1, n - false) if false < n else 1.0
    least = beta.ppf(0.025, true, n - true + 1) if true else 0.0
    return np.log(max(least - DELTA, 1e-9) / most)


def lower_bound(without_S, with_S):
    """Return the bound on ε from the scores of equally many runs without and with the planted unit."""
    n = len(with_S) // 4
    scores = np.unique(np.r_[without_S[:n], with_S[:n]])
    thresholds = [*(scores[1:] + scores[:-1]) / 2, scores[0]]
    best = max(thresholds, key=lambda threshold: _bound(without_S[:n], with_S[:n], threshold))
    return max(0.0, _bound(without_S[n:], with_S[n:], best))


def audit(setting, seeds):
    """Return the lower bound, and the least ε that a run with the planted unit reported; NaN if one had none."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        without_S2, with_S2 = (
            np.array([list(map(float, setting(planted, 2 * s + planted))) for s in range(seeds)])
            for planted in (0, 1)
        )
    return lower_bound(without_S2[:, 0], with_S2[:, 0]), with_S2[:, 1].min()


if __name__ == "__main__":
    for shown in SHOWN:
        bound, reported = audit(shown, int(sys.argv[1]) if sys.argv[1:] else 400)
        print(f"{shown.__name__:22} lower bound {bound:.2f}, reported {reported:.2f}", flush=True)

"""Ten thousand clients train on one machine, with the same result on any number of actors.

This is raysim's own claim, not a paper's. A thousand of the clients train a small network on digits in each round.
Five rounds are repeated on two Ray actors. See [Speed](../../docs/speed.md) for how fast such runs are.
"""

import functools

from raysim.tuning.papers import Claim, Paper, Size, final

import raysim as rs


def experiments(size):
    return {
        "10,000 clients": rs.Simulation(
            data=rs.data.Digits(copies=20),
            partition=rs.partitions.Dirichlet(clients=10_000, alpha=1.0, min_examples=1),
            model=rs.models.MLP(hidden=(32,)),
            local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=5, batch_size=8),
            cohort=1000,
            rounds=60,
        )
    }


@functools.cache
def differing():
    """Parameters that differ after some rounds in this process and on two actors."""
    sim = experiments(Size())["10,000 clients"].replaced(rounds=5)
    here, there = (sim.replaced(placement=rs.Placement(actors=n)).run(None).x_P for n in (0, 2))
    return int((here != there).sum())


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim(
            "Ten thousand clients learn",
            "test accuracy",
            lambda runs: final(runs["10,000 clients"], "accuracy"),
            above=0.9,
        ),
        Claim(
            "Two actors give the same model as one process, bit for bit",
            "parameters that differ",
            lambda _: differing(),
            below=1,
        ),
    ),
    draws=(("accuracy", "round"),),
    summary="Ten thousand clients train on one machine, and one process and two actors agree bit for bit.",
)

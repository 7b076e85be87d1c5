"""A program under raysim, and the comparison with the plain loop. The two share only first weights and seeds."""

import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST, TEST
from raysim._clients.hardware import global_random_generators
from raysim._core import streams
from tests.system.zoo.catalogue import PROGRAMS, SIZES
from tests.system.zoo.plain_loop import PlainLoop, precise

ROUNDS = 3
SEED = 4
TOLERANCE = 1e-5
EXPECTED_WARNINGS = pytest.mark.filterwarnings(
    "ignore:Local training first changes the model's 'backbone.weight' in round 2",
    # Lightning's, most of which depend on the machine.
    "ignore:.*(`srun` command|does not have many workers|available but not used|LeafSpec)",
    # Those of torch's quantisation.
    "ignore:.*(quantization is deprecated|quantize_per_tensor|reduce_range|must run observer)",
)


def new_network(program):
    with global_random_generators.seed_generators_inside("zoo"):
        return program.code.Net()


def simulation(program, **changes):
    loaders = program.loaders() or {"train": None, "clients": len(SIZES)}
    fields = {
        "data": rs.data.Loaders(**loaders),
        "model": new_network(program),
        "local": rs.Local(train=program.code.train),
        "evaluation": rs.Evaluation(function=program.code.test),
        "rounds": ROUNDS,
        "evaluate_every": 1,
        "seed": SEED,
    }
    return rs.Simulation(**(fields | changes))


def long_run(name):
    program = PROGRAMS[name]
    return simulation(
        program, model=program.code.Net, keep=[program.keep], cohort=2, rounds=7, checkpoint_every=3
    )


def seeded(part, round, client):
    """The global generators as raysim seeds them for a call, so that programs may shuffle and draw noise."""
    if part == "train":
        return global_random_generators.seed_generators_inside(
            streams.key(SEED, round, "client", client, "own code")
        )
    name = TEST if part == "test" else CLIENTS_TEST
    return global_random_generators.seed_generators_inside(
        streams.key(SEED, round, "evaluation", name, client)
    )


def plain_loop(program, **options):
    return PlainLoop(program, new_network(program).state_dict(), seeded, **options)


def assert_agrees(result, loop, **options):
    """Run the plain loop, and compare the numbers of every round and the last weights."""
    start = dict(loop.shared)
    metrics = result.metrics.set_index("round")
    for round in range(1, ROUNDS + 1):
        expected = loop.step(**options)
        found = metrics.loc[round, list(expected)].to_dict()
        assert found == pytest.approx(expected, rel=TOLERANCE, abs=TOLERANCE), f"round {round}"
    parameters = dict(loop.model(start).named_parameters())
    moved = max(
        torch.dist(precise(start[name]), precise(loop.shared[name]), torch.inf) for name in parameters
    )
    assert moved > 100 * TOLERANCE
    if not loop.kept:
        assert_weights(result.model(), loop.model(loop.shared), loop.mu)
        return
    for client in range(len(SIZES)):
        assert_weights(result.model(client=client), loop.model(loop.weights(client)), loop.mu)


def assert_weights(found, expected, mu):
    # raysim sends this counter only if the layer computes with it.
    left_out = ("num_batches_tracked",)
    if mu:
        # Softmax ignores this bias, so its gradient is rounding error, which Adam and the term blow up to whole steps.
        left_out += ("attention.self.key.bias",)
    states = [
        {name: tensor.cpu() for name, tensor in model.state_dict().items() if not name.endswith(left_out)}
        for model in (found, expected)
    ]
    torch.testing.assert_close(*states, rtol=0, atol=TOLERANCE)


def assert_same_bits(found, expected):
    clients = range(len(SIZES)) if expected.simulation.keep else ()
    for client in ("server", *clients):
        torch.testing.assert_close(found.weights(client), expected.weights(client), rtol=0, atol=0)
    tables = [result.metrics.drop(columns="seconds") for result in (found, expected)]
    pd.testing.assert_frame_equal(*tables, check_exact=True, check_like=True)

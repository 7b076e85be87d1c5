"""Rounds are shared out equally between actors with GPUs, in every way that a cohort comes about."""

import itertools
import re

import numpy as np
import pytest
from hypothesis import given, settings, strategies as st

import raysim as rs
from raysim._clients.backends.block_size import (
    choose_block_size,
    count_work_shares,
    idle_actor_advice,
    idle_actors_and_best_block,
)
from raysim._clients.client_blocks import (
    PerClientOverrides,
    Shards,
    assign_blocks_to_actors,
    number_of_blocks,
    plan_async_round,
    plan_round,
    sample_cohort_ids,
)
from raysim._core.local_training_settings import Local
from raysim.optimizers import SGD
from tests.support.experiments import digits

EPOCH = Local(SGD(lr=0.1), epochs=1, batch_size=4)


def shards(sizes):
    return Shards(np.concatenate([[0], np.cumsum(sizes)]).astype(np.int64))


def work(plan, data, actors):
    """Each actor's part of the work, as a multiple of the mean."""
    parts = [plan.part(*run) for run in assign_blocks_to_actors(plan, EPOCH, data, actors)]
    done = np.array([EPOCH.work_of(data.sizes_N[part.ids_C]).sum() for part in parts])
    return done * actors / done.sum()


@pytest.mark.parametrize("actors", [1, 3, 8])
@pytest.mark.parametrize("cohort", [8, 100, 1000, 10_000])
def test_every_gpu_has_an_equal_share(cohort, actors):
    """The largest client has some fifty times as many steps as the smallest."""
    data = shards(np.ceil(np.random.default_rng(0).lognormal(3, 1, cohort)))
    block = choose_block_size(cohort, 100, "cuda")
    plan = plan_round(
        EPOCH, data, np.arange(cohort), 0, block, shares=count_work_shares("cuda", actors, None)
    )
    sizes = np.diff(plan.bounds)
    assert plan.blocks % actors == 0
    assert sizes.max() <= min(256, sizes.min() + 1)
    found = work(plan, data, actors)
    assert found.min() > 0
    assert found.max() < 1.3 or cohort == actors


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    sizes=st.lists(st.integers(1, 50), min_size=1, max_size=60),
    block=st.integers(1, 20),
    shares=st.integers(1, 9),
    neighbours=st.booleans(),
    draw=st.randoms(use_true_random=False),
)
def test_any_clients_in_any_shares(sizes, block, shares, neighbours, draw):
    """Also after some have dropped out: all clients are there, and those with most steps come first in each block."""
    data, everyone = shards(sizes), np.arange(len(sizes))
    plan = plan_round(EPOCH, data, everyone, 0, block, neighbours, shares=shares)
    chosen_C = np.array([draw.random() < 0.7 for _ in sizes])
    fewer = plan.only(chosen_C, plan.steps_C(EPOCH, data.sizes_N[plan.ids_C]))
    for found, ids in ((plan, everyone), (fewer, plan.ids_C[chosen_C])):
        assert sorted(found.ids_C) == sorted(ids)
        assert np.array_equal(found.weight_C, data.sizes_N[found.ids_C])
        for a, b in itertools.pairwise(found.bounds):
            assert (np.diff(EPOCH.steps_of(data.sizes_N[found.ids_C[a:b]])) <= 0).all()
        runs = assign_blocks_to_actors(found, EPOCH, data, shares)
        assert (runs[0][0], runs[-1][1], len(runs)) == (0, found.blocks, shares)
        if len(ids):
            largest = block if found is plan else int(np.diff(plan.bounds).max())
            assert found.blocks == number_of_blocks(len(ids), largest, shares)
            assert sum(end > begin for begin, end in runs) == min(shares, len(ids))


def test_arrivals_at_a_rule_that_does_not_wait():
    """Ten clients are done; the cohort, and so the largest block, is far larger."""
    data, ids = shards(np.arange(1, 101)), np.arange(0, 100, 10)
    plan = plan_async_round(EPOCH, data, ids, 0, 100, PerClientOverrides(start_C=ids % 3), shares=8)
    assert work(plan, data, 8).min() > 0


def test_the_busiest_actor_has_as_little_as_possible():
    data = shards([40, 4, 4, 4])
    plan = plan_round(EPOCH, data, np.arange(4), 0, 1)
    assert [assign_blocks_to_actors(plan, EPOCH, data, actors) for actors in (2, 4)] == [
        [(0, 1), (1, 4)],
        [(0, 1), (1, 2), (2, 3), (3, 4)],
    ]
    assert [begin for begin, end in assign_blocks_to_actors(plan, EPOCH, data, 8) if end > begin] == [
        0,
        1,
        2,
        3,
    ]


def test_a_block_for_idle_actors():
    """16 actors and 4 blocks; nothing to gain with fewer clients than actors."""
    idle, block = idle_actors_and_best_block(100, 25, 16)
    assert idle == 12
    assert idle_actors_and_best_block(100, block, 16)[0] == 0
    assert idle_actors_and_best_block(3, 3, 4) == (3, 3)
    assert idle_actors_and_best_block(100, 25, 4)[0] == 0


def test_advice_for_clients_of_unequal_size_keeps_half_of_the_actors_busy():
    sizes = np.ceil(np.random.default_rng(0).lognormal(3.4, 1, 10_000)).astype(np.int64)
    data = Shards(np.concatenate([[0], np.cumsum(sizes)]))
    said = idle_actor_advice(1000, 50, "cpu", 256, work_N=EPOCH.work_of(sizes))
    block, actors = (int(re.search(rf"{field}=(\d+)", said)[1]) for field in ("block", "actors"))

    def loads(actors, round):
        plan = plan_round(EPOCH, data, sample_cohort_ids(0, round, 10_000, 1000), round, block)
        runs = assign_blocks_to_actors(plan, EPOCH, data, actors)
        return [sizes[plan.ids_C[plan.bounds[a] : plan.bounds[b]]].sum() for a, b in runs]

    few, all_of_them = (np.array([loads(number, r) for r in range(10)]) for number in (actors, 256))
    assert few.mean() / few.max(1).mean() > 0.7
    assert few.max(1).mean() < 1.3 * all_of_them.max(1).mean()
    assert "share a block" in idle_actor_advice(1000, 50, "cpu", 20, work_N=EPOCH.work_of(sizes))
    assert not idle_actor_advice(1000, 50, "cpu", 20)


@pytest.mark.slow
def test_dropouts_among_clients_with_models_of_their_own():
    """Blocks of different size give the same model, although each client takes another number of steps."""
    fields = {"rule": rs.rules.EASGD(), "cohort": 20, "devices": rs.Devices(step_seconds=0.01, dropout=0.3)}
    one, five = (
        digits(**fields, rounds=2, execution=rs.Execution(form="stacked", block=b)).run(None) for b in (20, 4)
    )
    np.testing.assert_allclose(one.x_P, five.x_P, atol=1e-5)

"""A client function that only returns ``cohort.update(...)`` takes the path of the built-in one."""

from dataclasses import replace

import pytest

from raysim import parts
from raysim._clients.neural_network.functional_call import NetworkFacts
from raysim._coordinator.invariants.run_without_evaluation import run_all_rounds
from raysim._coordinator.prepare import prepare
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._exchange.channel.update_sum_fast_path import only_returns_cohort_update
from raysim._experiment.migrations.checkpoint_manifests import migrate_manifest
from tests.system.user_code.brought_rules import Proximal, update
from tests.system.user_code.natural_rules import adding
from tests.tuning.stacks import experiment


def test_only_an_unread_update_is_plain():
    plain = (update, Proximal(0.1).send, lambda c, x: c.update(x * 2, lr=c.lr / 2))
    others = (
        lambda c, x: c.update(x).sign(),
        lambda c, x: -c.update(x),
        lambda c, x: c.update(x) + x,
        lambda c, x: (c.update(x),),
        lambda c, x: abs(c.update(x)),
        lambda c, x: c.update(x + c.update(x)),
        lambda c, x: c.update(update(c, x)),
        lambda c, x: c.update((lambda: c.update(x))()),
        lambda c, x: c.update(x) if c.round else x,
        lambda c, x: x.update(c),
        lambda c, x: c.train(x),
        lambda c: None,
    )
    assert all(map(only_returns_cohort_update, plain))
    assert not any(map(only_returns_cohort_update, others))


def model_of(function, is_stored=False):
    sim = experiment(rule=adding(function), steps=1, rounds=3)
    ready = prepare(sim.replaced({"execution.form": "inplace"}))
    facts = ready.network_checkpoint_metadata()
    if is_stored:
        del facts["sums_updates"]
        facts = migrate_manifest({"format": 7, "network": facts})["network"]
    return run_all_rounds(
        ready, LocalWorkerGroup(replace(ready.setup, facts=NetworkFacts.from_json(facts)))
    ).server.x_P


def test_new_runs_round_as_the_built_in_function_and_stored_ones_as_they_began():
    by_rows = model_of(lambda cohort, x: 1 * cohort.update(x))
    assert model_of(update).equal(model_of(parts.local_update))
    assert not model_of(update).equal(by_rows)
    assert model_of(update, is_stored=True).equal(by_rows)


@pytest.mark.parametrize("rows", [1, 4])
def test_clients_may_start_from_rows(rows):
    start = lambda x: (x * x.new_tensor(range(1, rows + 1))[:, None]).expand(4, -1)
    expected = model_of(lambda cohort, x: 1 * cohort.update(start(x)))
    assert model_of(lambda cohort, x: cohort.update(start(x))).allclose(expected, atol=1e-6)

"""How a search is set up does not change the costs that it finds, and torch's optimisers are treated as raysim's."""

import pytest

import raysim as rs
from raysim.tuning import Regimes
from tests.tuning.parts import tiny

TEXT = """
data: {name: GaussianRegression, eigenvalues: [1.0, 0.1], examples: 4096, test: 200, noise: 0.0}
partition: {name: IID, clients: 1}
model: {name: Linear, bias: false}
local: {optimizer: {name: SGD, lr: 0.5}, steps: 1, batch_size: 4}
regimes: {values: [256, 512], target: 0.001, steps: {log_grid: [0.5, 2, 3]}, seeds: 1, noise: false}
"""


def probe(*overrides):
    return Regimes.from_yaml(TEXT, list(overrides))


@pytest.mark.slow
def test_long_rounds_of_one_client_are_shortened():
    """Its batches then differ, which changes the cost a little."""
    expected = pytest.approx(probe().run().table()["iterations"].tolist(), rel=0.2)
    for override in ("regimes.examples_per_round=12800", "local.steps=40"):
        long = probe(override).run()
        assert long.table()["iterations"].tolist() == expected
        assert "fewer local steps" in long.text()


@pytest.mark.slow
def test_a_target_in_the_first_round_of_several_clients_is_not_fitted():
    found = probe("local.steps=100", "partition.clients=2", "regimes.values=[8,16,32,64]").run()
    assert found.findings["regimes"].fit is None
    assert "At 8, 16, 32, 64 the first round reaches the target" in found.text()


def test_patience_keeps_its_rounds():
    with pytest.warns(UserWarning, match="evaluate_every has no effect"):
        [experiment] = probe("evaluate_every=5", "stop=[{patience: 2}]").variants.values()
    assert (experiment.evaluate_every, experiment.stop[0].patience) == (1, 10)


@pytest.mark.slow
@pytest.mark.parametrize("optimizer", ["Adam", "'torch.optim:SGD', momentum: 0.9"])
def test_one_client_keeps_its_optimizer_unless_told_otherwise(optimizer):
    override = f"local.optimizer={{lr: 0.1, name: {optimizer}}}"

    def weights(*overrides):
        [experiment] = probe(override, "local.batch_size=4096", *overrides).variants.values()
        return experiment.run(None).x_P.tolist()

    in_one_round = pytest.approx(weights("rounds=1", "local.steps=4"), rel=1e-4)
    assert weights("rounds=4") == in_one_round
    assert weights("rounds=4", "local.keep_state=false") != in_one_round
    assert weights("rounds=4", "regimes.along=clients") != in_one_round  # as with several clients


@pytest.mark.parametrize("name", ["SGD", "torch.optim:SGD"])
def test_one_step_of_any_sgd_leaves_the_step_size_to_the_server(name):
    regimes = probe(f"local.optimizer.name={name}", "rule=FedAdam", "rule.lr=0.1")
    tried = regimes.at(regimes.variants["regimes"], None, 256, 0.7, 0, 1)
    assert (tried.rule.server.lr, tried.local.optimizer.lr) == (0.7, 0.5)


@pytest.mark.slow
@pytest.mark.parametrize("rules", [["Averaging", "Scaffold"], ["SlowMo", "Scaffold"]])
def test_rules_may_be_listed_by_name(rules):
    found = rs.tuning.regimes(tiny(), values=[4, 8], budget={"rounds": 2}, seeds=1, over={"rule": rules})
    assert [len(each.tried[4]) for each in found.findings.values()] == [2]
    assert found.table()["loss"].notna().all()
    assert type(found.best_at(8).rule).__name__ in rules
    assert found.figure().axes


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "field"), [("Scaffold", "server_lr"), ("MimeLite", "lr"), ("PFedMe", "beta")]
)
def test_the_servers_rate_is_tuned_as_in_a_study(rule, field):
    base = tiny().replaced(rule=getattr(rs.rules, rule)())
    found = rs.tuning.regimes(base, values=[4, 8], budget={"rounds": 2}, seeds=1, trials=3)
    (finding,) = found.findings.values()
    assert len({trial.point[f"rule.{field}"] for trial in finding.tried[4]}) > 1

"""The page's file; ``tests/system/test_extending.py`` tries each of its rules."""

from raysim._tools.cli.read_experiments import read_study
from tests.system.docs.own_code import code_of
from tuning.search.default_ranges import declared_spaces


def prepare(folder):
    (folder / "my_rules.py").write_text(code_of("rules.md"), "utf-8")


def check(namespace, folder):
    assert namespace["result"].metrics["loss"].is_monotonic_decreasing
    namespace["test_distilled"]()
    study = read_study(folder / "distilled.yaml")
    assert list(declared_spaces(study.variants["ours"])) == ["local.optimizer.lr", "rule.strength"]
    assert "rule.strength" not in declared_spaces(study.variants["ours"].replaced({"rule.strength": 0}))
    personal = namespace["simulation"].replaced(
        {"evaluation.test": 0.2, "partition.min_examples": 10}, rule=namespace["LastTrained"]()
    )
    result = personal.run(None)
    assert result.headline == "client_loss"
    assert result.metrics["own_loss"].iloc[-1] < result.metrics["server_loss"].iloc[-1]

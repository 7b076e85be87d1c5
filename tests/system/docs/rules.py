"""The page's file; ``tests/system/test_extending.py`` tries each of its rules."""

from tests.system.docs.own_code import code_of


def prepare(folder):
    (folder / "my_rules.py").write_text(code_of("rules.md"), "utf-8")


def check(namespace, folder):
    assert namespace["result"].metrics["loss"].is_monotonic_decreasing
    namespace["test_extrapolated"]()
    personal = namespace["simulation"].replaced(
        {"evaluation.test": 0.2, "partition.min_examples": 10}, rule=namespace["LastTrained"]()
    )
    result = personal.run(None)
    assert result.headline == "client_loss"
    assert result.metrics["own_loss"].iloc[-1] < result.metrics["server_loss"].iloc[-1]

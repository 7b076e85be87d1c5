"""Studies, sweeps, probes and clusters within bounds: what multiplies is counted before it is made."""

import time
from pathlib import Path

import pytest

import raysim as rs
from raysim._tools.planning import machine_specs

TEXT = """
data: {name: Digits}
partition: {name: IID, clients: 4}
model: {name: MLP, hidden: [16]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 3
"""
STUDY = "study: {variants: {a: {}, b: {rounds: 2}}}\n"
SWEEP = "sweep: {over: {local.steps: [1, 2]}}\n"
REGIMES = "regimes: {values: [1, 2, 4], target: 0.1}\n"
POD = "{template: {spec: {containers: [{resources: {limits: {cpu: CPUS}}}]}}}"


def read(text, overrides=()):
    """Build the study, sweep or probe of a text, without running it."""
    if "sweep:" in text:
        return rs.tuning.sweep_from_yaml(TEXT + text, list(overrides), None, Path("mine.yaml"))
    kind = rs.Study if "study:" in text else rs.tuning.Regimes
    return kind.from_yaml(TEXT + text, list(overrides), "mine")


def refused(text, overrides=()):
    start = time.thread_time()
    with pytest.raises(rs.ConfigError) as error:
        read(text, overrides)
    assert time.thread_time() - start < 15  # making what is refused would take minutes
    assert "\n" not in str(error.value)
    assert len(str(error.value)) < 700
    return str(error.value)


OF_STUDIES = {
    "study.seeds=1000000000000": "2 experiments, each with 1000000000000 seeds; at most 10,000",
    f"study.conditions={{{', '.join(f'c{i}: ' for i in range(6000))}}}": "12000 experiments",
    "study.variants={'" + "x" * 300 + "': {}}": "needs a label of 200 characters at most",
    "study.variants={a: {" + ".".join("a" * 400) + ": 1}}": "50 levels",
    "study.variants={a: {rounds: 10e30}}": "Variant 'a': experiment: Simulation.rounds must be integer",
    f"study.variants={{a: {{rounds: {10**30}}}}}": "variants.a.rounds must be less than 2^63 in size",
    "study.plot=[{metric: 3}]": "Panel.metric must be string, got 3",
    "study.plot={metric: [a]}": "Panel.metric must be string",
    "study.variants=[1]": "study.variants is a list",
}
OF_SWEEPS = {
    "sweep.over={local.steps: {log_grid: [1, 2, 3000000]}}": "has 3000000 values; at most 10,000",
    "sweep.over={local.steps: {log_grid: [1, 2, 1e9]}}": "needs a number of values, at least 2",
    "sweep.over={local.optimizer.lr: {log_grid: [1e-320, 1e38, 3]}}": "ends whose ratio is a number",
    f"sweep.over={{local.steps: {{uniform: [{2**62}, {2**62 + 1}]}}}}": "needs ends that differ",
    f"sweep.over={{local.steps: {list(range(1, 12000))}}}": "This sweep has 11999 experiments",
    "sweep.seeds=1000000000": "2 experiments, each with 1000000000 seeds",
    "sweep={over: {local.optimizer.lr: {uniform: [0, 1]}}, samples: 100000000}": "100000000 experiments",
    "sweep.over={local.optimizer.lr: {uniform: [.nan, 1]}}": "low end below its high end",
    "sweep.over={local.optimizer.lr: {uniform: [0, .inf]}}": "low end below its high end",
    "sweep.over={local.optimizer.lr: {uniform: [a, b]}}": "needs two numbers",
    "sweep.over={local.optimizer.lr: {grid: []}}": "is empty",
    "sweep.over={local.optimizer.lr: {log_uniform: [1, -1]}}": "low end below its high end",
    "sweep.over={data: [{name: [a]}]}": "a name must be a word",
    "sweep.search=grid": "optuna or a searcher of Ray Tune, got 'grid'",
    "sweep.trails=4": "Did you mean 'trials'",
    "sweep.metric=3": "sweep.metric must be string",
}
OF_PROBES = {
    "regimes.steps={log_grid: [0.25, 4, 1000000000]}": "3000000000 experiments",
    "regimes.seeds=1000000000": "21 experiments, each with 1000000000 seeds",
    "regimes.steps={log_grid: [1e-320, 1e38, 3]}": "log_grid needs ends whose ratio is a number",
    "regimes.values=[2, 1]": "values must increase",
    f"regimes.values=[1, {2**70}]": "values must be less than 2^63 in size",
    "regimes.target=.nan": "target must be a finite number, got nan",
    "regimes.target=.inf": "target must be a finite number, got inf",
}
CASES = [
    pytest.param(text, override, said, id=override[:60])
    for text, cases in {STUDY: OF_STUDIES, SWEEP: OF_SWEEPS, REGIMES: OF_PROBES}.items()
    for override, said in cases.items()
]


@pytest.mark.slow
@pytest.mark.parametrize(("text", "override", "said"), CASES)
def test_what_multiplies_is_counted_before_it_is_made(text, override, said):
    assert said in refused(text, [override])


def test_a_study_takes_the_largest_seed():
    assert read(STUDY, [f"seed={2**63 - 1}"]).variants["a"].seed == 2**63 - 1


def test_grids_multiply_and_so_do_seeds():
    grids = "sweep: {over: {local.steps: {log_grid: [1, 9000, 400]}, local.batch_size: {log_grid: [1, 9000, 400]}}}\n"
    assert "experiments, each with 1 seeds; at most 10,000 experiments" in refused(grids)


@pytest.mark.parametrize("text", [STUDY, SWEEP, REGIMES])
def test_a_name_that_yaml_reads_as_no_word_is_not_replaced(text):
    assert "Simulation.name must be string, got False. In YAML a text" in refused("name: no\n" + text)
    assert "Simulation.name must be string, got 0. In YAML a text" in refused("name: 0\n" + text)


@pytest.mark.parametrize("text", [STUDY, REGIMES])
def test_a_name_in_the_file_replaces_that_of_the_file(text):
    assert read("name: '0'\n" + text).name == "0"
    assert read(text).name == "mine"


def test_labels_are_the_words_that_are_written():
    labels = "{no: {}, 8: {rounds: 2}, 2024-01-02: {rounds: 1}, 0.5: {uplink: [{name: TopK, fraction: 0.1}]}}"
    study = rs.Study.from_yaml(TEXT + f"study: {{variants: {labels}}}\n")
    assert list(study.variants) == ["no", "8", "2024-01-02", "0.5"]
    with pytest.raises(rs.ConfigError, match="'8' is written twice"):
        rs.Study.from_yaml(TEXT + "study: {variants: {8: {}, '8': {}}}\n")


def test_entries_of_a_list_are_changed_by_number_in_a_variant():
    text = (
        TEXT
        + "uplink: [{name: TopK, fraction: 0.1}]\nstudy: {variants: {a: {uplink: {0: {fraction: 0.5}}}}}\n"
    )
    assert rs.Study.from_yaml(text).variants["a"].uplink[0].fraction == 0.5
    for key in ("7", "9" * 50):
        with pytest.raises(rs.ConfigError, match="a list of 1"):
            rs.Study.from_yaml(text.replace("{0:", f"{{'{key}':"))


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("provider: 3", "provider must be a mapping, got 3"),
        ("available_node_types: {a: [1]}", "a must be a mapping, got [1]"),
        ("available_node_types: {a: {resources: {CPU: many}}}", "CPU must be a number, got 'many'"),
        ("available_node_types: {a: {resources: {CPU: .inf}}}", "CPU must be a number, got inf"),
        ("available_node_types: {a: {resources: {GPU: -1}}}", "GPU must be a number, got -1"),
        ("available_node_types: {a: {node_config: 3}}", "node_config must be a mapping"),
        (
            "available_node_types: {a: {node_config: {guestAccelerators: 3}}}",
            "guestAccelerators must be a list of mappings",
        ),
        (
            "available_node_types: {a: {max_workers: lots, resources: {CPU: 1}}}",
            "max_workers must be a number",
        ),
        ("kind: RayCluster\nspec: 3", "spec must be a mapping"),
        ("kind: RayCluster\nspec: {workerGroupSpecs: [3]}", "workerGroupSpecs must be a list of mappings"),
        (
            f"kind: RayCluster\nspec: {{workerGroupSpecs: [{POD.replace('CPUS', 'x')}]}}",
            "a quantity is written like 500m, 4 or 16Gi, got 'x'",
        ),
        ("kind: RayCluster", "no worker type with CPUs or GPUs"),
        ("a: 1\na: 2", "'a' is written twice"),
        ("a: &a [*a]", "an alias inside its own anchor"),
    ],
)
def test_clusters_that_are_not_what_they_should_be(tmp_path, text, said):
    (tmp_path / "cluster.yaml").write_text(text)
    with pytest.raises(rs.ConfigError) as error:
        machine_specs.read(tmp_path / "cluster.yaml", 2)
    assert said in str(error.value)
    assert str(error.value).startswith("The cluster ")

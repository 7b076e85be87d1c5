"""The command ``raysim plan``."""

import json

import pytest
import typer

from raysim._core.plugin import ConfigError
from raysim._tools.cli.plan import plan
from tests.tools.cli.small import FOUR_OF_TWELVE, work_in

CLUSTER = """
provider: {type: aws}
head_node_type: head
available_node_types:
  head: {resources: {CPU: 0}, node_config: {InstanceType: m6i.large}}
  gpu: {max_workers: 8, node_config: {InstanceType: g5.xlarge}}
"""
CLUSTERED = ("tiny.yaml", "--cluster", "cluster.yaml", "--calibration", "facts.json")


@pytest.fixture(scope="module")
def calibrated(tmp_path_factory):
    """A folder with an experiment, a cluster and a calibration."""
    folder = tmp_path_factory.mktemp("plan")
    (folder / "tiny.yaml").write_text(f"{FOUR_OF_TWELVE}rounds: 7\nevaluate_every: 3\n")
    (folder / "cluster.yaml").write_text(CLUSTER)
    call(folder, "tiny.yaml", "--no-ray", "--calibration", "facts.json")
    return folder


def call(folder, *arguments):
    app = typer.Typer(pretty_exceptions_enable=False)
    app.command()(plan)
    with pytest.MonkeyPatch.context() as patch:
        work_in(folder, patch)
        app(list(arguments), standalone_mode=False)


def test_a_prediction_for_people(calibrated, capsys):
    call(calibrated, *CLUSTERED, "--nodes", "16", "--actors-per-gpu", "2", "--clients", "1e4", "cohort=0.5")
    out = capsys.readouterr().out
    table = ("16 nodes", "g5.xlarge", "32", "10,000, 5,000 a round", "in all", "saturates first", "traffic")
    for fact in (
        *table,
        "No GPU",
        "assumed",
        "max_workers",
        "data sheet",
        "Twice the nodes",
        "H200",
        "not measured",
    ):
        assert fact in out


def test_a_prediction_for_programs(calibrated, capsys):
    found = {}
    for speed in ("1", "10"):
        call(calibrated, *CLUSTERED, "--nodes", "4", "--json", "--speed", speed, "rounds=700")
        found[speed] = json.loads(capsys.readouterr().out)
    first, fast = found.values()
    assert [first[name] for name in ("actors", "clients", "cohort", "fits")] == [4, 12, 4, True]
    assert first["first"] in first["busy"]
    assert fast["round"]["training_s"] == pytest.approx(first["round"]["training_s"] / 10)


def test_a_rule_that_does_not_wait_is_predicted(calibrated, capsys):
    call(calibrated, "tiny.yaml", "--no-ray", "--json", "rule=FedAsync")
    found = json.loads(capsys.readouterr().out)
    assert min(found["round"]["training_s"], found["h200_model_s"]) > 0
    assert any("one update of the server" in note for note in found["notes"])


def test_this_machine_is_meant_if_no_cluster_is_named(calibrated, capsys):
    call(calibrated, "tiny.yaml", "--calibration", "facts.json", "--actors", "3", "--json")
    found = json.loads(capsys.readouterr().out)
    assert (found["actors"], found["round"]["head_network_s"]) == (3, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        (["tiny.yaml", "--nodes", "2"], "--cluster"),
        (["tiny.yaml", "--cluster", "none.yaml"], "none.yaml"),
        (["tiny.yaml", "--cluster", "cluster.yaml", "--worker-type", "cpu"], "'cpu'"),
        (["tiny.yaml", "--cluster", "cluster.yaml", "--gpus", "0", "--cpus", "0.5"], "cpus_per_actor"),
        (["tiny.yaml", "--calibration", "facts.json", "local.steps=3"], "local.steps"),
        (["tiny.yaml", "--calibration", "tiny.yaml"], "raysim plan"),
        ([*CLUSTERED, "--clients", "inf"], "--clients"),
        ([*CLUSTERED, "--clients", "1e9"], "memory of"),
        ([*CLUSTERED, "--clients", "3"], "cohort"),
        (["tiny.yaml", "--no-ray", "local.optimizer.lr=1e30"], "diverged"),
        (["tiny.yaml", "--no-ray", "--calibration", "no/facts"], "no/facts"),
    ],
)
def test_bad_input_is_refused(calibrated, arguments, named):
    with pytest.raises(ConfigError, match=named):
        call(calibrated, *arguments)


@pytest.mark.parametrize(("actors", "is_told"), [(0, True), (3, False)])
def test_a_plan_for_other_actors_than_the_experiments_says_so(calibrated, capsys, actors, is_told):
    call(
        calibrated, "tiny.yaml", f"placement.actors={actors}", "--calibration", "facts.json", "--actors", "3"
    )
    out = " ".join(capsys.readouterr().out.split())
    assert ("placement.actors=3, but the experiment has" in out) == is_told

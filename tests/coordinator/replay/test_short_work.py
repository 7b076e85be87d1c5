"""What the program has set in an installed package, other processes lack. That never changes a result in silence."""

from unittest import mock

import pytest
import ray

import raysim as rs
from raysim._clients.hardware import threads
from raysim._jobs import hardware_choice, local_time_and_memory
from tests.coordinator.replay.test_judging import at_end, experiment

pytestmark = pytest.mark.slow
OVER = {"local.train.lr": [0.1, 0.3]}
RULE = """
from raysim import parts
STRENGTH = {}

def work(cohort, x_P):
    {}
    return cohort.update(x_P, term=parts.proximal(float(STRENGTH), x_P))

class Ramped(parts.Rule):
    def round(self, clients, server):
        {}
        return server.at(server.x_P + clients.mean(work, server.x_P))

def load():"""


@pytest.mark.parametrize("stage", ["training", "evaluation", None])
def test_a_job_stays_in_the_program(project, stage, monkeypatch, earlier_patches_ignored, recwarn):
    monkeypatch.setattr(local_time_and_memory, "WORTH", 0)
    for module in (hardware_choice, threads):  # a function would count as a patch, and keep the job here
        monkeypatch.setattr(module, "usable_cores", mock.Mock(return_value=2))
    project.edit("1e-4 * unrecorded", "0.1 * unrecorded")
    if stage:
        project.change_unrecorded(stage)
    lines = []
    found, expected = (
        rs.tuning.sweep(experiment(project), OVER, folder=None, concurrent=n, tell=lines.append).curves()
        for n in (2, 1)
    )
    assert at_end(found) == at_end(expected)
    assert found["margin"].equals(expected["margin"])
    assert any("up to 2 processes" in line for line in lines)
    warned = " ".join([*lines, *(str(each.message) for each in recwarn)])
    assert ("another result than your program" in warned) if stage else "in this process" not in warned, (
        warned
    )


@pytest.mark.ray
@pytest.mark.usefixtures("ray_session")
@pytest.mark.parametrize("job", ["run", "pool", "tune"])
def test_ray_refuses(project, job):
    project.edit("1e-4 * unrecorded", "0.1 * unrecorded")
    project.change_unrecorded("training")
    on_actors = lambda: experiment(project, placement=rs.Placement(actors=1)).run(None)
    on_cluster = experiment(project, placement=rs.Placement(address=ray.get_runtime_context().gcs_address))
    sweep = lambda: rs.tuning.sweep(on_cluster, OVER, folder=None, how="tune" if job == "tune" else "auto")
    with pytest.raises(rs.DataError, match="setting of an installed package"):
        (on_actors if job == "run" else sweep)()


@pytest.mark.ray
@pytest.mark.usefixtures("ray_session")
@pytest.mark.parametrize(
    "texts",
    [
        ("0.0", "", "global STRENGTH; STRENGTH = 0.5 * server.round"),
        ("torch.zeros(())", "", "STRENGTH.add_(0.5)"),
        ("0.0", "global STRENGTH; STRENGTH += 0.5", ""),
    ],
    ids=["number at the server", "tensor at the server", "number on a client"],
)
def test_a_variable_that_changes_during_a_run_on_actors_is_named(project, texts):
    project.edit("def load():", RULE.format(*texts))
    local = rs.Local(rs.optimizers.SGD(0.1), steps=2)
    sim = experiment(project, local=local, rule=project.module.Ramped(), placement=rs.Placement(actors=1))
    with pytest.warns(rs.ReproducibilityWarning, match="STRENGTH changed during"):
        sim.run(None)

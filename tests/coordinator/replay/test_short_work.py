"""What the program has set in an installed package, other processes lack. That never changes a result in silence."""

import numpy as np
import pytest
import ray
import torch

import raysim as rs
from raysim._coordinator.replay.short_work import do_short_work
from tests.coordinator.replay.replayed_experiments import at_end, experiment
from tests.jobs.machines import force_local_workers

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


def test_a_job_stays_in_the_program(project, monkeypatch, earlier_patches_ignored, recwarn):
    force_local_workers(monkeypatch)
    project.edit("1e-4 * unrecorded", "0.1 * unrecorded")
    project.change_unrecorded("training")
    lines = []
    found, expected = (
        rs.tuning.sweep(experiment(project), OVER, folder=None, concurrent=n, tell=lines.append).curves()
        for n in (2, 1)
    )
    assert at_end(found) == at_end(expected)
    assert found["margin"].equals(expected["margin"])
    assert any("up to 2 processes" in line for line in lines)
    warned = " ".join([*lines, *(str(each.message) for each in recwarn)])
    assert "another result than your program" in warned


@pytest.mark.usefixtures("ray_session")
@pytest.mark.parametrize("job", ["run", "sweep"])
def test_ray_refuses(project, job):
    project.edit("1e-4 * unrecorded", "0.1 * unrecorded")
    project.change_unrecorded("training")
    on_actors = lambda: experiment(project, placement=rs.Placement(actors=1)).run(None)
    on_cluster = experiment(project, placement=rs.Placement(address=ray.get_runtime_context().gcs_address))
    sweep = lambda: rs.tuning.sweep(on_cluster, OVER, folder=None, concurrent=1)
    with pytest.raises(rs.DataError, match="setting of an installed package"):
        (on_actors if job == "run" else sweep)()


def ramped_on_actors(project, text):
    project.edit("def load():", text)
    local = rs.Local(rs.optimizers.SGD(0.1), steps=2)
    return experiment(project, local=local, rule=project.module.Ramped(), placement=rs.Placement(actors=1))


@pytest.mark.usefixtures("ray_session")
def test_actors_do_not_train_with_a_variable_that_the_server_has_changed(project):
    with pytest.raises(rs.ConfigError, match=r"changed .*STRENGTH.*Pass the value"):
        ramped_on_actors(project, RULE.format("torch.zeros(())", "", "STRENGTH.add_(0.5)")).run(None)


class Overwriting(rs.parts.Partition):
    def split(self, data, seed):
        data.x_train[:] = 0.5
        data.y_train[0] = 1
        return np.array_split(np.arange(len(data.y_train)), 4)


def test_short_work_changes_none_of_the_programs_examples():
    x, y = np.zeros((40, 3), np.float32), np.arange(40) % 2
    simulation = rs.Simulation(
        data=rs.data.Arrays(x[:32], y[:32], x[32:] + 1, y[32:]),
        partition=Overwriting(),
        model=torch.nn.Linear(3, 2),
        local=rs.Local(rs.optimizers.SGD(0.1), steps=2),
        rounds=1,
    )
    assert do_short_work([simulation])
    assert not simulation.data.x_train.any()
    assert simulation.data.y_train[0] == 0

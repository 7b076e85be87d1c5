"""Scripts for a GPU, and servers that train, with actors. As in Ray 2.55, those that reserve no GPU see none."""

import os

import pytest
import ray

import raysim as rs
from tests.system.gpu import scripts as usual, server_experiments as servers
from tests.system.gpu.both import CPU, ROOT, close, run

pytestmark = pytest.mark.timeout(900)
WITH_GPU = rs.Placement(actors=1, gpus_per_actor=0.5)


@pytest.fixture(scope="module", autouse=True)
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO", "1")
        patch.setenv("PYTHONPATH", os.pathsep.join([os.environ["PYTHONPATH"], str(ROOT)]))
        quiet = {"log_to_driver": False, "include_dashboard": False}
        ray.init(address="local", num_cpus=2, num_gpus=1, object_store_memory=200_000_000, **quiet)
        yield
        ray.shutdown()


def test_the_tutorial_layout_under_a_server_that_distils():
    changes = {
        "rule": rs.rules.FedDF(steps=2, batch_size=4, eps=1e-3),
        "public": 0.25,
        "loss": rs.losses.CrossEntropy(),
        **usual.ARRAYS,
    }
    model = usual.network()
    here = run(usual.script(model=model, **changes), CPU)[0]
    close(run(usual.script(usual.on_global, model=model.to(usual.DEVICE), **changes), WITH_GPU)[0], here)


@pytest.mark.exhaustive
@pytest.mark.parametrize("rule", [servers.Polished(), servers.RULES["FedGen"](2)], ids=["own", "FedGen"])
def test_other_servers_that_train(rule):
    sim = servers.experiment(rule)
    close(run(sim, WITH_GPU)[0], run(sim, CPU)[0])


@pytest.mark.exhaustive
def test_an_actor_without_a_gpu_names_the_cure():
    sim = usual.script(usual.on_global, model=lambda: usual.network().to(usual.DEVICE))
    with pytest.raises(rs.ClientError, match=r"this process has none.*gpus_per_actor=1"):
        run(sim, rs.Placement(actors=1))

"""Rules that train at the server do so on the run's GPU, to the CPU's numbers and in the same simulated time."""

import pytest

import raysim as rs
from tests.support.experiments import same
from tests.system.gpu.both import CPU, CUDA, close, run
from tests.system.gpu.server_experiments import RULES, Polished, experiment


@pytest.mark.parametrize("name", RULES)
def test_the_servers_steps_are_on_the_gpu_and_resume(name, gpu, tmp_path):
    def products(steps, folder=None):
        counts = gpu.count_again()
        run(experiment(RULES[name](steps), rounds=1), CUDA, folder)
        return counts.launched["addmm"]

    assert products(2, tmp_path) > products(1)
    sim = experiment(RULES[name](2), placement=CUDA)
    there = rs.resume(tmp_path, sim)
    assert same(there, sim.run(None))
    close(there, run(sim, CPU)[0])


def test_a_rule_of_your_own_trains_on_the_gpu_or_without_room_on_the_cpu(gpu):
    here = run(experiment(Polished()), CPU)[0]
    close(run(experiment(Polished()))[0], here)
    gpu.others = gpu.free - (1 << 25)
    with pytest.warns(Warning, match="no room for the server's training"):
        close(run(experiment(Polished(greedy=True)))[0], here)

"""Which device trains the clients, what the run says about it, and which GPUs and actors it could use."""

import pytest
from torch import nn

import raysim as rs
from raysim._coordinator.preparation import device_advice
from raysim._coordinator.prepare import prepare
from tests.support.experiments import digits


def test_the_layers_of_a_network_decide_how_much_work_it_is():
    from raysim._clients.hardware.gpu_or_cpu_choice import count_ops_and_flops
    from raysim._clients.neural_network.functional_call import NetworkFunction

    class Recurrent(nn.Module):
        def __init__(self):
            super().__init__()
            self.layer = nn.LSTM(8, 16, batch_first=True)

        def forward(self, x):
            return self.layer(x.flatten(1).unflatten(1, (8, 8)))[0][:, -1]

    dataset, _ = digits().load()
    count = lambda net: count_ops_and_flops(NetworkFunction(net, dataset.loss), dataset)
    image = nn.Sequential(nn.Conv2d(1, 4, 3, padding=1), nn.Flatten(), nn.Linear(256, 10))
    few, flops = count(image)
    assert flops == 2 * (64 * 4 * 9 + 256 * 10)
    many, flops = count(Recurrent())
    assert flops == 2 * 8 * 4 * 16 * (8 + 16)
    assert many > 8 > few


@pytest.mark.parametrize(
    ("place", "words"),
    [
        ({}, "on the CPU"),
        ({"actors": 2}, "on 2 actors, CPU"),
        ({"actors": 8, "gpus_per_actor": 1.0}, "on 8 actors with a GPU each"),
        ({"actors": 4, "gpus_per_actor": 0.25}, "on 4 actors with 0.25 GPU each"),
    ],
)
def test_what_computes(place, words):
    ready = prepare(digits(placement=rs.Placement(**place)))
    assert device_advice.describe_training_hardware(ready, []) == words


def test_a_buffer_that_leaves_actors_without_work_is_told():
    fields = {
        "cohort": 20,
        "execution": rs.Execution(block=5),
        "placement": rs.Placement(actors=4, device="cpu"),
    }
    advice = lambda rule: " ".join(device_advice.idle_hardware_advice(prepare(digits(rule=rule, **fields))))
    assert "2 of 4 actors have no work: a round has 2 blocks" in advice(rs.rules.FedBuff(buffer=8))
    assert "or more clients in a round" in advice(rs.rules.FedBuff(buffer=2))
    assert advice(rs.rules.FedBuff(buffer=20)) == advice(rs.rules.FedAsync()) == ""

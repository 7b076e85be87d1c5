"""Examples that are read when they are needed reach a GPU."""

import raysim as rs
from tests.data.pytorch.dataset_experiments import experiment, of_client
from tests.system.gpu.both import agree


def test_a_function_of_the_client():
    evaluation = rs.Evaluation(validation=0.2, test=0.2)
    agree(experiment(rs.data.TorchDataset(of_client, clients=6), evaluation=evaluation))

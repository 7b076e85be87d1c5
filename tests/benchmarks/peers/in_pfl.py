"""pfl-research's FederatedAveraging, in its own mode for two processes."""

import asyncio
import os
import subprocess
import sys

import networks
import torch
import work
from torch.nn import functional as F

other = None
if "PFL_WORKER_RANK" not in os.environ:  # pfl reads these as it is imported
    os.environ |= {"PFL_WORKER_ADDRESSES": "127.0.0.1:18431,127.0.0.1:18432", "GLOO_SOCKET_IFNAME": "lo"}
    other = subprocess.Popen([sys.executable, __file__], env=os.environ | {"PFL_WORKER_RANK": "1"})
    os.environ["PFL_WORKER_RANK"] = "0"


def main():
    from pfl.aggregate.simulate import SimulatedBackend
    from pfl.algorithm.base import NNAlgorithmParams
    from pfl.algorithm.federated_averaging import FederatedAveraging
    from pfl.callback.base import TrainingProcessCallback
    from pfl.data.dataset import Dataset
    from pfl.data.federated_dataset import FederatedDataset
    from pfl.hyperparam import NNTrainHyperParams
    from pfl.model.pytorch import PyTorchModel

    class Timing(TrainingProcessCallback):
        def after_central_iteration(self, *arguments, **options):
            clock.end_round()
            return super().after_central_iteration(*arguments, **options)

    asyncio.set_event_loop(asyncio.new_event_loop())  # pfl expects one, which Python 3.14 no longer makes
    x, y = map(torch.from_numpy, work.load_clients())
    network, clock = networks.build(), work.Clock()
    network.loss = lambda inputs, labels: F.cross_entropy(network(inputs), labels)
    network.metrics = lambda inputs, labels: {}
    clients = iter(work.draw_cohorts().ravel().tolist())
    data = FederatedDataset(lambda i: Dataset((x[i], y[i]), user_id=i), clients.__next__)
    FederatedAveraging().run(
        NNAlgorithmParams(
            central_num_iterations=work.ALL_ROUNDS,
            evaluation_frequency=1000,
            train_cohort_size=work.COHORT,
            val_cohort_size=0,
        ),
        SimulatedBackend(training_data=data, val_data=data),
        PyTorchModel(network, torch.optim.SGD, torch.optim.SGD(network.parameters(), lr=1.0)),
        NNTrainHyperParams(local_learning_rate=work.LR, local_num_epochs=1, local_batch_size=work.BATCH),
        callbacks=[Timing()],
        send_metrics_to_platform=False,
    )
    if other:
        other.wait()
        clock.report(networks.predictor(network))


main()

"""Launches and bytes in a round of the manual's ``cifar.yaml``, over those of a good loop by hand.

    python -m tests.support.fake_cuda python -m tests.system.gpu.convolution_counts [NETWORK ...]

A network is one of ``NETWORKS``, or ``torchvision:NAME`` or ``timm:NAME``. Large operations are not computed.

The loop by hand keeps and augments its data on the GPU, and has torch's ``foreach`` optimiser. Bytes are those that
operations other than convolutions read and write. These are counts on the simulated device, and no timings:

    network                 by hand: launches   GB    loop: launches  bytes    stacked: launches  bytes
    ResNet-18, group norm              15,901  175              0.98   1.00                 0.27   1.10
    ResNet-18, batch norm              17,921  175              1.00   1.01                 0.34   1.10
    VGG-11                              8,427   53              1.01   1.04                 0.29   1.23
    FedAvg's CNN                        4,387   10              0.91   1.03                 0.26   1.16
"""

import sys
import warnings
from unittest import mock

from torch import nn

import raysim as rs
from raysim._coordinator.audit.audit_schedule import Auditor
from raysim._core import torchvision_import
from raysim._tools.bench.cifar_baseline import CifarLoop, cifar_experiment
from tests.support.fake_cuda.state import GPU


def vgg11():
    layers, before = [], 3
    for stage in ([64], [128], [256, 256], [512, 512], [512, 512]):
        for width in stage:
            layers += [nn.Conv2d(before, width, 3, padding=1), nn.ReLU()]
            before = width
        layers.append(nn.MaxPool2d(2))
    head = [nn.Dropout(), nn.Linear(512, 512), nn.ReLU(), nn.Dropout(), nn.Linear(512, 512), nn.ReLU()]
    return nn.Sequential(*layers, nn.Flatten(), *head, nn.Linear(512, 10))


NETWORKS = {
    "ResNet-18, group norm": rs.models.ResNet(18, "group"),
    "ResNet-18, batch norm": rs.models.ResNet(18, "batch"),
    "VGG-11": rs.models.Custom(vgg11),
    "FedAvg's CNN": rs.models.CNN(channels=(32, 64), hidden=512),
}


def find_model(name):
    library, _, network = name.partition(":")
    if library == "torchvision":
        return rs.models.Custom(lambda: torchvision_import.models().get_model(network, num_classes=10))
    if library == "timm":
        torchvision_import.models()
        import timm

        return rs.models.Custom(lambda: timm.create_model(network, num_classes=10))
    return NETWORKS[name]


def count_by_hand(simulation):
    """The counts of the second round."""
    loop = CifarLoop(simulation, "cuda")
    with mock.patch.object(GPU, "computes", False):
        counts = GPU.count_again()
        loop.run_round(1)
    GPU.count_again()
    return counts


def count_raysim(simulation, backend):
    """The counts of the second round, and the backend that the run has taken."""
    counts, backends = [], []

    def watch(event):
        if isinstance(event, rs.events.Ready):
            backends.append(event.form)
            GPU.computes = False
        elif isinstance(event, rs.events.RoundDone):
            counts.append(GPU.counts)
            GPU.count_again()

    on_gpu = simulation.replaced({"execution.form": backend}, rounds=3, placement=rs.Placement(device="cuda"))
    # Audits are rare, and would find that the device does not compute.
    with mock.patch.object(GPU, "computes", True), mock.patch.object(Auditor, "check"):
        on_gpu.run(None, on_event=watch)
    return counts[1], backends[0]


def print_table(names):
    print("| network | by hand: launches | GB | `loop`: launches | bytes | `stacked`: launches | bytes |")
    print("| --- | ---: | ---: | ---: | ---: | ---: | ---: |")
    for name in names:
        simulation = cifar_experiment(find_model(name))
        hand = count_by_hand(simulation)
        cells = [name, f"{hand.launches:,}", f"{hand.bytes_outside_convolutions / 1e9:.0f}"]
        for backend in ("loop", "stacked"):
            counts, taken = count_raysim(simulation, backend)
            cells.append(f"{counts.launches / hand.launches:.2f}" + f" (`{taken}`)" * (taken != backend))
            cells.append(f"{counts.bytes_outside_convolutions / hand.bytes_outside_convolutions:.2f}")
        print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    warnings.simplefilter("ignore")
    GPU.memory = 80 << 30
    print_table(sys.argv[1:] or NETWORKS)

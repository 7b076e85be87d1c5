"""Re-estimate the running statistics of batch normalisation from all training examples, for the model under test.

A layer's inputs depend on how the layers before it normalise, so layers are measured in order. The result equals the
statistics of a single batch with all examples.
"""

from __future__ import annotations

import torch
from torch import Tensor

from raysim._clients.batches import whole
from raysim._clients.client_blocks import Shards
from raysim._clients.cohort import Cohort
from raysim._clients.datasets.evaluation_sets import CHUNK
from raysim._clients.neural_network.batch_norm_buffers import PARTS
from raysim._clients.neural_network.functional_call import FEW, NetworkFunction

FAR = 30
"""Standard deviations between the old mean and the new one, from which the variance loses too many digits."""


def norm_layers_in_call_order(network: NetworkFunction, x_P: Tensor, x_n: Tensor) -> list[str]:
    """Return the names of the layers with running statistics, in the order of their calls.

    Args:
        network: the network as a function.
        x_P: the whole model.
        x_n: some inputs.
    """
    network.eval_outputs(x_P, x_n[:FEW])
    return list(dict.fromkeys(network.running.called))


@torch.no_grad()
def moments(cohort: Cohort, x_P: Tensor, layer: str) -> Tensor:
    """Return the mean over each client's examples of what ``RunningStatistics.watch`` collects, [C, 2 F].

    This is a client function.

    Args:
        cohort: the clients.
        x_P: the whole model.
        layer: the layer whose inputs are measured.
    """
    network, examples = cohort.worker.network, cohort.worker.examples
    # The stored shards have each example once, also where clients share the training set.
    batch = whole(examples, cohort.ids_C, Shards(examples.shards.start_N))
    there_CB = torch.ones(batch.x_CB.shape[:2], dtype=torch.bool, device=batch.x_CB.device)
    if batch.weight_CB is not None:
        there_CB = batch.weight_CB > 0
    seen, stacks = [], cohort.worker.stacks
    for x_n in batch.x_CB[there_CB].split(CHUNK):

        def batch_moments(a: int, b: int, x_n: Tensor = x_n) -> Tensor:
            with network.running.watch(layer) as collected:
                network.eval_outputs(x_P, x_n[a:b])
            return torch.stack([part.view(b - a, -1, part.shape[-1]).mean(1) for part in collected]).mean(0)

        # With several clients, reduce the number of clients before that of examples:
        n = len(x_n)
        alone = len(cohort) == 1 and n > 0
        seen += (
            stacks.over("moments", 0, n, batch_moments, unit="example") if alone else [batch_moments(0, n)]
        )
    seen_n2F, sizes = torch.cat(seen), there_CB.sum(1).tolist()
    return torch.stack([part.mean(0) for part in seen_n2F.split(sizes)]).float()


def write_layer_statistics(network: NetworkFunction, x_P: Tensor, layer: str, moment_2F: Tensor) -> bool:
    """Write a layer's new statistics into a model, and return whether the old mean was near enough for float32.

    Args:
        network: the network as a function.
        x_P: the whole model, with the statistics that ``moments`` was called with.
        layer: the layer whose statistics are set.
        moment_2F: means of the moments over all examples.
    """
    named = network.unflatten_parameters(x_P)
    mean_F, var_F = (named[f"{layer}.{part}".lstrip(".")] for part in PARTS)
    off_F, square_F = moment_2F.double().chunk(2)
    within = network.running.is_instance_norm(layer)
    var_F.copy_(square_F if within else (square_F - off_F.square()).clamp_(min=0))
    mean_F.add_(off_F)
    return within or not (off_F.square() > FAR**2 * (var_F + 1e-5)).any()  # torch adds this ε

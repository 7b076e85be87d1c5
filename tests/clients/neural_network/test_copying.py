"""Moving a user's network to a device."""

import torch
from torch import nn

from raysim._clients.neural_network.copy_network import move_network


class ForgetsToReturn(nn.Linear):
    def to(self, device):
        super().to(device)


def test_a_networks_own_to_need_not_return_it():
    assert move_network(ForgetsToReturn(2, 2), torch.device("meta")).weight.is_meta

"""Compares raysim's stand-ins for a torch optimiser and its scheduler with torch's own, on made-up gradients."""

from __future__ import annotations

import numpy as np
import torch
from torch import nn

from raysim._clients.hardware.global_random_generators import seed_generators_inside
from raysim._clients.user_training.client_context import Client
from raysim._clients.user_training.kept_optimizer import Made, OptimizerKeeper, take_step
from raysim._clients.user_training.listed_rates import Equivalent
from raysim._coordinator.preparation.translate_torch_optimizer import optimizers_of
from raysim._core.local_training_settings import Local

STEPS = 8


def takes_torchs_steps(local: Local, equivalent: Equivalent, round: int, steps: int) -> bool:
    """Return whether the first steps of a client with so many in a round are those of the optimiser in ``local``."""
    optimizer, scheduler = equivalent.settings.stand_in(), None
    own = optimizers_of(equivalent.settings)
    with seed_generators_inside("audit", starts_cuda=False), torch.no_grad():
        if local.scheduler is not None and steps:
            client = Client(0, round, steps, torch.device("cpu"))
            scheduler = local.scheduler.bound()(optimizer, client=client)
            OptimizerKeeper(local).resume(Made(optimizer, scheduler, nn.Module(), client), 0.0, {})
        listed = equivalent.rates.of_client(round, steps, 0) if equivalent.rates and steps else None
        parameters = [group["params"][0].fill_(1e-3) for group in optimizer.param_groups]
        rows = [p.clone().unsqueeze(0) for p in parameters]
        states = [each.init(x_1P) for each, x_1P in zip(own, rows, strict=True)]
        for k in range(min(steps, STEPS)):
            for p, each, x_1P, state, group in zip(
                parameters, own, rows, states, equivalent.settings.groups, strict=True
            ):
                p.grad = torch.arange(k, k + len(p)).cos().add_(1.5)
                lr = listed[k][group["lr"]] if listed else group["lr"]
                each.update(x_1P, p.grad.clone().unsqueeze(0), state, lr)
            optimizer.step()
            if scheduler is not None:
                take_step(scheduler)
        found, expected = torch.cat(rows).numpy(), torch.stack(parameters).numpy()
    return np.allclose(found, expected, 1e-4, 1e-8, equal_nan=True)

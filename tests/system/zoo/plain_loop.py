"""FedAvg over the whole ``state_dict`` in plain PyTorch, with FedProx's term and personal tensors."""

import re
from fnmatch import fnmatchcase
from types import SimpleNamespace

import numpy as np
import torch
from torch.optim.optimizer import register_optimizer_step_pre_hook

from tests.system.zoo.catalogue import SIZES


class PlainLoop:
    """Trains a program from the weights ``start``. The context ``seeded(part, round, client)`` surrounds each call."""

    def __init__(self, program, start, seeded, mu=0.0, keep="", device="cpu"):
        self.device = torch.device(device)
        self.program = program
        self.seeded = seeded
        self.mu = mu
        self.loaders = program.loaders()
        self.shared = {name: tensor.cpu() for name, tensor in start.items()}
        self.kept = [name for name in start if fnmatchcase(name, keep)]
        self.personal = [{} for _ in SIZES]
        self.states = [{} for _ in SIZES]
        self.round = 0

    def step(self, sent=lambda state, shared: state):
        """Run a round and return its numbers. ``sent`` gives what the server receives of a client's weights."""
        states = []
        reports = []
        for client in range(len(SIZES)):
            state, numbers = self.train(client)
            self.personal[client] = {name: state[name] for name in self.kept}
            states.append(sent(state, self.shared))
            reports.append(numbers)
        for name in self.shared.keys() - self.kept:
            self.shared[name] = average([state[name] for state in states], self.sizes("train"))
        self.round += 1
        return means("train", reports, self.sizes("train")) | self.measure()

    def sizes(self, part):
        if not self.loaders:
            return [1] * len(SIZES)
        return [len(loader.dataset) for loader in self.loaders[part]]

    def weights(self, client):
        return self.shared | self.personal[client]

    def model(self, weights):
        model = self.program.code.Net()
        model.load_state_dict(weights)
        return model.to(self.device)

    def loader(self, part, client):
        found = self.loaders.get(part)
        return found[client] if isinstance(found, list) else found

    def train(self, client):
        program = self.program
        model = self.model(self.weights(client)).train()
        given = {
            "model": model,
            "loader": self.loader("train", client),
            "validation": self.loader("validation", client),
            "device": self.device,
            "client": SimpleNamespace(id=client, round=self.round, state=self.states[client]),
        }
        with self.seeded("train", self.round, client), proximal(model, self.weights(client), self.mu):
            results = call(program.code.train, program.train_takes, program.train_returns, given)
        if "averaged" in results:
            model = results["averaged"].module
        weights = results.get("weights", model.state_dict())
        return {name: tensor.cpu() for name, tensor in weights.items()}, numbers_in(results)

    def test(self, weights, part, client):
        program = self.program
        given = {
            "model": self.model(weights).eval(),
            "loader": self.loader(part, client),
            "device": self.device,
        }
        with self.seeded(part, self.round, client):
            return numbers_in(call(program.code.test, program.test_takes, program.test_returns, given))

    def measure(self):
        """The numbers of the server's model on the test data, and of each client's model on its own."""
        row = {} if self.kept else self.test(self.shared, "test", 0)
        if self.loaders:
            reports = [
                self.test(self.weights(client), "client_tests", client) for client in range(len(SIZES))
            ]
            row |= means("own" if self.kept else "server", reports, self.sizes("client_tests"))
        return row


def call(function, takes, returns, given):
    results = function(*(given[name] for name in takes.split()))
    if not isinstance(results, (tuple, list)):
        results = [results]
    return dict(zip(returns.split(), results, strict=True))


@torch.no_grad()
def numbers_in(results):
    numbers = {name: float(results[name]) for name in ("loss", "accuracy") if name in results}
    for name, value in results.get("named", {}).items():
        column = re.sub("^(train|test|eval)_", "", name).replace("@", "_")
        numbers[column] = float(value)
    return numbers


def means(prefix, reports, sizes):
    return {
        f"{prefix}_{name}": np.average([row[name] for row in reports], weights=sizes) for name in reports[0]
    }


def precise(tensor):
    return tensor.to(torch.promote_types(tensor.dtype, torch.float64))


def average(tensors, sizes):
    total = sum(size * precise(tensor) for tensor, size in zip(tensors, sizes, strict=True))
    mean = total / sum(sizes)
    if not (tensors[0].is_floating_point() or tensors[0].is_complex()):
        mean = mean.round()
    if tensors[0].dtype == torch.bfloat16:  # the server has float32, and clients round what they load
        return mean.float()
    return mean.to(tensors[0].dtype)


def proximal(model, received, mu):
    """A context in which every optimiser adds (μ/2) ||w - w₀||² of its parameters to its loss."""
    start = {weight: precise(received[name]) for name, weight in model.named_parameters()}

    @torch.no_grad()
    def add_term(optimizer):
        term = 0.0
        for group in optimizer.param_groups:
            for weight in filter(lambda weight: weight.requires_grad, group["params"]):
                distance = weight - start[weight]
                term += mu / 2 * distance.abs().square().sum()
                add_gradient(weight, (mu * distance).to(weight.dtype))
        return term

    def before_step(optimizer, args, kwargs):
        if not mu:
            return None
        closure = args[1] if len(args) > 1 else kwargs.get("closure")
        if closure is None:
            add_term(optimizer)
            return None
        return (optimizer,), {"closure": lambda: closure() + add_term(optimizer)}

    return register_optimizer_step_pre_hook(before_step)


def add_gradient(weight, gradient):
    if weight.grad is None:
        weight.grad = gradient
    elif weight.grad.is_sparse:  # SparseAdam takes nothing else
        weight.grad = weight.grad + gradient.to_sparse(1)
    else:
        weight.grad += gradient

"""Each program as its author would have written it for a machine with a GPU, in three layouts.

The programs stay as they are. ``Moving`` stands for the ``.to(device)`` that an author writes after each batch and each
new tensor. It never moves the network, so a network on the wrong device fails as it does in PyTorch.

``python -m tests.system.zoo.layouts PROGRAM/LAYOUT ...`` prints a digest of each run.
"""

import contextlib
import hashlib
import re
import sys
import warnings
from dataclasses import dataclass, fields
from types import SimpleNamespace

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves, tree_map_only

from tests.system.zoo.catalogue import PROGRAMS, Program
from tests.system.zoo.runs import simulation

DEVICE = torch.device("cuda" if torch.cuda.is_available() else "cpu")
ON_CPU = {("qat", "test"), ("lit_autoencoder", "train"), ("lit_autoencoder", "test")}
"""These functions take the network to the CPU themselves."""
_ACROSS_DEVICES = re.compile("to|copy_|__set__|_has_compatible.*|type_as|grad|lstm|gru|.*pack.*")


class Moving(TorchFunctionMode):
    """Moves the tensors that meet a network or a tensor of a GPU to a device, and those for NumPy to the CPU."""

    def __init__(self, device):
        super().__init__()
        self.device = device

    def __torch_function__(self, func, types, args=(), kwargs=None):
        given, name = (args, kwargs or {}), getattr(func, "__name__", "")
        tensors = [leaf for leaf in tree_leaves(given) if isinstance(leaf, Tensor)]
        if name in ("numpy", "__array__"):
            given = tree_map_only(Tensor, Tensor.cpu, given)
        elif any(isinstance(t, nn.Parameter) or t.is_cuda for t in tensors) and not _ACROSS_DEVICES.fullmatch(
            name
        ):
            given = tree_map_only(Tensor, self.moved, given)
        return func(*given[0], **given[1])

    def moved(self, tensor):
        return tensor if isinstance(tensor, nn.Parameter) or not tensor.dim() else tensor.to(self.device)


def call(program, function, device, **given):
    """Call a program's function as if it were written for a device."""
    takes = getattr(program, f"{function}_takes").split()
    named = {"device": device} if (program.name, function) == ("bert", "train") else {}
    given["device"] = device
    moves = device.type != "cpu" and (program.name, function) not in ON_CPU
    with Moving(device) if moves else contextlib.nullcontext():
        return getattr(program.code, function)(*(given[name] for name in takes), **named)


def without_device(program):
    cpu = torch.device("cpu")

    def train(model, loader, client, validation=None):
        return call(program, "train", cpu, model=model, loader=loader, client=client, validation=validation)

    def test(model, loader):
        return call(program, "test", cpu, model=model, loader=loader)

    return {"Net": program.code.Net, "train": train, "test": test}


def with_argument(program):
    def train(model, loader, client, device, validation=None):
        return call(
            program, "train", device, model=model, loader=loader, client=client, validation=validation
        )

    def test(model, loader, device):
        return call(program, "test", device, model=model, loader=loader)

    return {"Net": program.code.Net, "train": train, "test": test}


def with_global(program):
    def train(model, loader, client, validation=None):
        return call(
            program, "train", DEVICE, model=model, loader=loader, client=client, validation=validation
        )

    def test(model, loader):
        return call(program, "test", DEVICE, model=model, loader=loader)

    return {"Net": lambda: program.code.Net().to(DEVICE), "train": train, "test": test}


LAYOUTS = {"none": without_device, "argument": with_argument, "global": with_global}
"""No device is named; the functions have a parameter ``device``; or they and the network use ``DEVICE``."""


@dataclass(frozen=True)
class Ported(Program):
    """A program with other functions."""

    functions: dict | None = None

    @property
    def code(self):
        return SimpleNamespace(**(vars(PROGRAMS[self.name].code) | self.functions))


def in_layout(name, layout):
    """Return a program in a layout, and the device that its author means."""
    program = PROGRAMS[name]
    device = " device" if layout == "argument" else ""
    changed = {field.name: getattr(program, field.name) for field in fields(program)} | {
        "train_takes": f"model loader client{device}" + " validation" * ("validation" in program.train_takes),
        "test_takes": f"model loader{device}",
        "functions": LAYOUTS[layout](program),
    }
    return Ported(**changed), torch.device("cpu") if layout == "none" else DEVICE


def digest(name, layout):
    program, _ = in_layout(name, layout)
    result = simulation(program, model=program.code.Net, rounds=2).run(None)
    numbers = result.metrics.drop(columns="seconds").to_numpy(float)
    return hashlib.sha256(result.x_P.numpy().tobytes() + numbers.tobytes()).hexdigest()[:16]


if __name__ == "__main__":
    warnings.simplefilter("ignore")
    for case in sys.argv[1:]:
        print("digest", case, digest(*case.split("/")))

"""The memory and the steps of clients with adapters, on a small GPT-2 with random weights."""

import functools
import gc
import warnings

import torch

import raysim as rs
from raysim._clients.backends import BACKENDS
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._core import streams
from tests.support.experiments import ran

LENGTH = 16


def gpt2(width=64, tokens=256, **changes):
    """Return a GPT-2 with two layers."""
    from transformers import GPT2Config, GPT2LMHeadModel

    sizes = {"n_embd": width, "n_layer": 2, "n_head": 4, "vocab_size": tokens, "n_positions": LENGTH}
    return GPT2LMHeadModel(GPT2Config(**(sizes | changes), bos_token_id=0, eos_token_id=0))


def experiment(clients, net=gpt2, rank=4, **changes):
    """Return an experiment in which each client has two texts and trains its own adapters."""
    text = streams.integers(streams.key(1), 256, 2 * clients, LENGTH + 1)
    x, y = text[:, :-1], text[:, 1:]
    fields = {
        "data": rs.data.Arrays(x, y, x[:8], y[:8], classes=256),
        "partition": rs.partitions.IID(clients=clients),
        "model": rs.models.LoRA(rs.models.Custom(net), rank=rank, targets=["*.c_attn"]),
        "rule": rs.rules.LocalOnly(),
        "local": rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, batch_size=2),
        "rounds": 1,
    }
    return rs.Simulation(**(fields | changes))


def held_bytes():
    """Return the bytes of all real numbers in this process's tensors; shared memory counts once."""
    gc.collect()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of what else lives here, and does not like to be looked at
        plain = torch.Tensor, torch.nn.Parameter
        tensors = [t for t in gc.get_objects() if type(t) in plain and t.is_floating_point()]
        wrapped = (
            torch._C._functorch.is_functorch_wrapped_tensor
        )  # what is left of a vmap holds no memory itself
        tensors = [t for t in tensors if t.layout == torch.strided and not t.is_meta and not wrapped(t)]
        # Nor does what an export with torch 2.9 leaves behind, whose address cannot be read.
        tensors = [t for t in tensors if not torch._is_functional_tensor(t)]
        pieces = {t.untyped_storage().data_ptr(): t.untyped_storage().nbytes() for t in tensors}
    return sum(pieces.values())


def memory(clients=200, width=96):
    """Return the bytes that a run holds between rounds, and those of one base model and all adapters.

    Adapters are as small as possible, so a second base model would show.
    """
    before = held_bytes()
    few = rs.Execution(block=16)
    coordinator, outcome = ran(experiment(clients, lambda: gpt2(width), rank=1, execution=few))
    after = held_bytes()
    frozen = sum(p.numel() for p in outcome.module.parameters() if not p.requires_grad)
    del coordinator
    return after - before, 4 * (frozen + clients * len(outcome.server.x_P))


def steps(clients=64):
    """Yield a local step of all clients as a function, in a loop and as a stack."""
    from raysim._coordinator.prepare import prepare

    ready = prepare(experiment(clients))
    x = torch.from_numpy(ready.setup.dataset.x_train).view(clients, 2, LENGTH)
    y = torch.from_numpy(ready.setup.dataset.y_train).view(clients, 2, LENGTH)
    batch, x_CP = Batch(x, y, None, torch.arange(clients)), ready.initial().expand(clients, -1).contiguous()
    for name in ("loop", "stacked"):
        step = functools.partial(BACKENDS[name](ready.network).gradient, x_CP, batch)
        step()
        yield step

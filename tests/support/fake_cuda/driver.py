"""What a CUDA build has below ``torch.cuda`` and ``torch.backends.cudnn``, and what it registers with torch's C++."""

import ctypes
import functools
import os
import re
import weakref
from pathlib import Path
from types import SimpleNamespace
from typing import ClassVar

import torch

from tests.support.fake_cuda import memory
from tests.support.fake_cuda.state import GPU

C, TORCH = torch._C, Path(torch.__file__).parent


class _EitherKind(type(C.Generator)):
    def __instancecheck__(cls, value):
        return isinstance(value, C.Generator)


class Generator(C.Generator, metaclass=_EitherKind):
    """``torch.Generator``. One for the device is the CPU's kind, with a state of its own."""

    device = memory.CUDA
    made: ClassVar = weakref.WeakValueDictionary()

    def __new__(cls, device="cpu"):
        if torch.device(device).type != "cuda":
            return C.Generator(device)
        generator = super().__new__(cls)
        return cls.made.setdefault(generator._cdata, generator)


def visible():
    """The number of GPUs that this process sees."""
    listed = os.environ.get("CUDA_VISIBLE_DEVICES")
    return GPU.count if listed is None else min(GPU.count, sum(map(str.isdigit, listed.split(","))))


def initialise():
    if not visible():
        raise RuntimeError("No CUDA GPUs are available")
    torch.cuda.default_generators = tuple(Generator("cuda") for _ in range(visible()))
    for generator in torch.cuda.default_generators:
        generator.seed()
    torch.cuda._get_device_properties = lambda index: SimpleNamespace(
        name=GPU.name,
        total_memory=GPU.memory,
        major=GPU.capability[0],
        minor=GPU.capability[1],
        multi_processor_count=108,
    )


def synchronise():
    GPU.counts.waited["synchronize"] += 1


def statistics(_):
    return {
        "allocated_bytes": {"all": {"current": GPU.live, "peak": GPU.peak}},
        "reserved_bytes": {"all": {"current": GPU.reserved, "peak": max(GPU.peak, GPU.reserved)}},
    }


def missing(name, *args, **named):
    raise RuntimeError(f"torch._C.{name} is not rehearsed")


def flatten_weights(weights, *_):
    """Copy a recurrent layer's weights into one buffer and let the tensors read from there, as cuDNN does."""
    flat = torch.cat([weight.flatten() for weight in weights])
    flat.untyped_storage().flattened = True
    for weight, part in zip(weights, flat.split([weight.numel() for weight in weights]), strict=True):
        weight.set_(part.view_as(weight))
    return flat


FUNCTIONS = {
    "init": initialise,
    "getDeviceCount": visible,
    "getDevice": lambda: 0,
    "setDevice": lambda index: None,
    "getArchFlags": lambda: "sm_80",
    "synchronize": synchronise,
    "isCurrentStreamCapturing": lambda: False,
    "emptyCache": lambda: setattr(GPU, "reserved", GPU.live),
    "memoryStats": statistics,
    "resetPeakMemoryStats": lambda index: setattr(GPU, "peak", GPU.live),
    "getMemoryFraction": lambda index: GPU.fraction,
    "setMemoryFraction": lambda fraction, index: setattr(GPU, "fraction", fraction),
    "get_cudnn_benchmark_limit": lambda: 10,
    "set_cudnn_benchmark_limit": lambda limit: None,
}
"""The functions ``torch._C._cuda_*``."""


def replace():
    """Make this build of torch one for CUDA."""
    register_with_cpp()
    for name in re.findall(r"def (_cuda_\w+)", (TORCH / "_C/__init__.pyi").read_text()):
        setattr(C, name, functools.partial(missing, name))
    vars(C).update({f"_cuda_{name}": function for name, function in FUNCTIONS.items()})
    os.register_at_fork(after_in_child=lambda: memory.FORKS.append(os.getpid()))
    torch.version.cuda, C._has_cuda, C._has_cudnn = "13.0", True, True
    torch.Generator, torch.UntypedStorage.__new__ = Generator, staticmethod(memory.new_storage)
    torch._use_cudnn_rnn_flatten_weight, torch._cudnn_rnn_flatten_weight = (lambda: True), flatten_weights
    # These modules looked for their bindings when they were imported, and kept substitutes:
    cuda, cudnn = torch.cuda, torch.backends.cudnn
    cuda.graphs._cuda_isCurrentStreamCapturing = C._cuda_isCurrentStreamCapturing
    cuda._exchange_device = cuda._maybe_exchange_device = lambda i: -1 if i < 0 else cuda.current_device()
    cuda._is_in_bad_fork = lambda: bool(memory.FORKS)
    cuda._device_count_nvml = lambda: -1  # NVIDIA's management library is missing
    cuda._cudart = SimpleNamespace(cudaMemGetInfo=lambda index: (GPU.unreserved, GPU.memory))
    vars(cudnn.m).update({"_init": lambda: True, "__cudnn_version": 91900})
    cudnn.rnn.m._cudnn = SimpleNamespace(RNNMode=SimpleNamespace(rnn_relu=0, rnn_tanh=1, lstm=2, gru=3))
    # DataParallel copies its inputs in streams, which are not rehearsed.
    torch.nn.parallel._functions.Scatter.apply = staticmethod(lambda gpus, sizes, dim, x: (x.cuda(),))
    torch.autograd.profiler._supported_activities = lambda: set(
        C._profiler.ProfilerActivity.__members__.values()
    )


def register_with_cpp():
    """Give torch's C++ the device guard and the hooks of a CUDA build, without which autograd refuses the device.

    This writes into two tables of the libraries, so it is tied to their version.
    """
    c10, cpu = (ctypes.CDLL(str(TORCH / "lib" / name)) for name in ("libc10.so", "libtorch_cpu.so"))
    Table, address = ctypes.c_void_p * 80, lambda thing: ctypes.cast(thing, ctypes.c_void_p).value
    # torch installs a guard that does nothing if it finds one for CUDA that counts no devices.
    zero = ctypes.CFUNCTYPE(ctypes.c_int)(lambda: 0)
    empty = ctypes.pointer(ctypes.pointer(Table(*[address(zero)] * 80)))
    Table.in_dll(c10, "_ZN3c104impl26device_guard_impl_registryE")[1] = address(empty)
    C._ensureCUDADeviceGuardSet()
    # The hooks' virtual functions follow two entries for the type and two destructors, in the order of their header.
    hooks = ctypes.CFUNCTYPE(ctypes.POINTER(ctypes.c_void_p))(("_ZN2at6detail12getCUDAHooksEv", cpu))()
    table = Table.from_buffer_copy(ctypes.string_at(hooks[0] - 16, ctypes.sizeof(Table)))
    header = (TORCH / "include/ATen/detail/AcceleratorHooksInterface.h").read_text()
    place = {name: 4 + i for i, name in enumerate(re.findall(r"virtual [^~(\n]* (\w+)\(", header))}
    for name in ("isBuilt", "isAvailable", "hasPrimaryContext", "init", "deviceCount"):
        table[place[name]] = address(ctypes.pythonapi.Py_IsInitialized)  # a C function that returns 1
    table[place["getPinnedMemoryAllocator"]] = address(c10._ZN3c1022GetDefaultCPUAllocatorEv)
    hooks[0] = address(table) + 16
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(table))  # C++ reads it until the process ends

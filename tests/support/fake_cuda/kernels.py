"""The device's kernels: those of the CPU, for every operation that torch lists with one for CUDA."""

import functools
import re
import warnings
from pathlib import Path

import torch
import torchgen

from tests.support.fake_cuda import memory, traffic
from tests.support.fake_cuda.driver import Generator
from tests.support.fake_cuda.state import GPU

VIEWS = {
    "as_strided",
    "view",
    "_reshape_alias",
    "unfold",
    "view_as_real",
    "view_as_complex",
    "is_set_to",
    "set_",
}
"""They only say how memory is read."""
WITHOUT_LAUNCH = {"empty", "empty_strided", "resize_", "_local_scalar_dense"}
COMPOSED = {"copy_", "convolution", "convolution_backward"}
"""torch builds them from kernels that a CPU build lacks."""
WAITING = {
    *("_local_scalar_dense", "equal", "nonzero", "masked_select", "repeat_interleave", "bincount"),
    *("_unique", "_unique2", "unique_dim", "unique_consecutive"),
}
"""The host needs their result, or its size."""
INDEXED = {"index", "_index_put_impl_"}
"""They take indices from the host."""
WITH_NUMBERS = {"fill_", "masked_fill_", "index_fill_", "_index_put_impl_", "mse_loss", "mse_loss_backward"}
"""They take a tensor without dimensions from the host, as all operations do that work element by element."""
PRODUCTS = {"mm", "bmm", "addmm", "baddbmm", "addmv", "dot", "convolution"}
"""They have no kernels for integers."""
SORTING = {"index_copy", "index_copy_", "index_add", "index_add_"}
"""In deterministic mode they become ``index_put_``, whose sorting kernel works on a contiguous copy of its target."""
NOT_DETERMINISTIC = {
    *("avg_pool3d_backward", "_adaptive_avg_pool2d_backward", "_adaptive_avg_pool3d_backward"),
    *("adaptive_max_pool2d_backward", "fractional_max_pool2d_backward", "fractional_max_pool3d_backward"),
    *("upsample_linear1d_backward", "upsample_bicubic2d_backward", "reflection_pad1d_backward"),
    *(
        "grid_sampler_2d_backward",
        "grid_sampler_3d_backward",
        "_ctc_loss_backward",
        "put_",
        "histc",
        "median.dim",
    ),
    "median.dim_values",
}
"""From the documentation of ``torch.use_deterministic_algorithms``."""

_libraries = []


def mapped(function, value):
    return (
        type(value)(mapped(function, v) for v in value) if type(value) in (list, tuple) else function(value)
    )


class Call:
    """Takes the arguments of a kernel to the host, and its results to the device."""

    def __init__(self):
        self.given = {}  # each argument, by the id of what the CPU's kernel gets
        self.pairs = []  # tensors of the device, with their doubles on the host and the bytes of these
        self.storages = {}  # of the device, by the id of the host's

    def lowered(self, value):
        if isinstance(value, torch.device):
            if value.index:
                raise RuntimeError("CUDA error: invalid device ordinal")
            return memory.CPU
        if not isinstance(value, torch.Tensor):
            return value
        double = memory.on_host(value) if value.is_cuda else value
        self.given[id(double)] = value
        if value.is_cuda:
            self.pairs.append((value, double, double.untyped_storage().nbytes()))
        return double

    def follow_resizing(self):
        for tensor, double, size in self.pairs:
            host = double.untyped_storage()
            self.storages[id(host)] = (
                tensor.untyped_storage() if host.nbytes() == size else memory.allocate(host)
            )
            if (host.nbytes(), double.shape, double.stride()) != (size, tensor.shape, tensor.stride()):
                memory.point(tensor, self.storages[id(host)], double)

    def lifted(self, value):
        if not isinstance(value, torch.Tensor) or id(value) in self.given:
            return self.given.get(id(value), value)
        host = value.untyped_storage()
        if id(host) not in self.storages:
            self.storages[id(host)] = memory.allocate(host)
        return memory.on_device(value, self.storages[id(host)])


def refuse(op, name, args, tensors, generator):
    """Raise where CUDA's kernels do."""
    for t in (t for t in tensors if not t.is_cuda and name not in ("copy_", "_foreach_copy_")):
        index = name in INDEXED and args[0].is_cuda and any(t is i for i in args[1])
        written = t is args[0] and (name.endswith("_") or name in INDEXED)
        by_element = name in WITH_NUMBERS or torch.Tag.pointwise in op.tags or name.startswith("_foreach")
        number = not t.dim() and not written and by_element
        if not (index or number):
            raise RuntimeError(
                f"Expected all tensors to be on the same device, but found at least two devices, cuda:0 and cpu! ({op})"
            )
    if generator is not None and generator._cdata not in Generator.made:
        raise RuntimeError("Expected a 'cuda' device type for generator but found 'cpu'")
    if name in PRODUCTS and not (tensors[0].is_floating_point() or tensors[0].is_complex()):
        raise NotImplementedError(f'"{name}_cuda" not implemented for {tensors[0].dtype}')


def in_deterministic_mode(op, name, args):
    mode = torch.get_deterministic_debug_mode()
    if mode and NOT_DETERMINISTIC & {name, op.__name__}:
        text = f"{name}_cuda does not have a deterministic implementation, but you set "
        if mode == 2:
            raise RuntimeError(f"{text}'torch.use_deterministic_algorithms(True)'.")
        warnings.warn(f"{text}'torch.use_deterministic_algorithms(True, warn_only=True)'.", stacklevel=1)
    if mode and (name in SORTING or name == "_index_put_impl_") and not args[0].is_contiguous():
        memory.borrow(args[0].nbytes)
        GPU.counts.launched["copy_"] += 2


def rounds_to_tf32(operation):
    """Whether torch's settings give "conv" or "matmul" to the tensor cores."""
    return GPU.capability >= (8, 0) and torch._C._get_fp32_precision_getter("cuda", operation) == "tf32"


def count(name, args):
    counts = GPU.counts
    if name == "_foreach_copy_" and not all(t.is_cuda for t in traffic.tensors_in(args)):
        for pair in zip(*args[:2], strict=True):
            count("copy_", pair)
        return
    if name in ("convolution", "convolution_backward"):
        cudnn = torch.backends.cudnn
        counts.convolutions[name, repr(traffic.described(args)), rounds_to_tf32("conv"), cudnn.benchmark] += 1
    if name == "copy_" and args[0].is_cuda != args[1].is_cuda:
        counts.sent += args[0].is_cuda
        counts.waited["to the host"] += args[1].is_cuda
        return
    indices = [i for i in args[1] if i is not None] if name in INDEXED else []
    counts.sent += any(not i.is_cuda for i in indices)
    if name in WAITING or any(i.is_cuda and i.dtype == torch.bool for i in indices):
        counts.waited[name] += 1
    if name not in WITHOUT_LAUNCH:
        counts.launched[name] += len(args[0]) if name.startswith("_foreach") and not are_alike(args) else 1


def are_alike(args):
    """Whether a ``torch._foreach`` function takes one launch: it needs dense tensors of one type and equal strides."""
    lists = [a for a in args if isinstance(a, (list, tuple)) and traffic.tensors_in(a)]
    strides = lambda t: [stride for n, stride in zip(t.shape, t.stride(), strict=True) if n > 1]
    is_dense = lambda t: t.permute(sorted(range(t.dim()), key=t.stride, reverse=True)).is_contiguous()
    layouts = [[(t.shape, strides(t)) for t in tensors] for tensors in lists]
    kinds = {(t.dtype, t.device) for t in traffic.tensors_in(lists)}
    return len(kinds) == 1 and all(map(is_dense, lists[0])) and all(each == layouts[0] for each in layouts)


def kernel(op, compute=None):
    """An operation's kernel for the device, from a function for tensors of the host: the CPU's kernel by default."""
    name, arguments = op.__name__.partition(".")[0], op._schema.arguments
    draws = any(argument.name == "generator" for argument in arguments)
    places = [i for i, a in enumerate(arguments) if str(a.type) == "Tensor" and not a.kwarg_only]

    def run(*args, **named):
        call = Call()
        with (
            torch._C.DisableTorchFunction(),
            torch._C._DisableAutocast(),
            torch._C._AutoDispatchBelowADInplaceOrView(),
        ):
            lowered, options = (
                mapped(call.lowered, args),
                {k: mapped(call.lowered, v) for k, v in named.items()},
            )
            refuse(op, name, args, list(call.given.values()), named.get("generator"))
            in_deterministic_mode(op, name, args)
            launches = GPU.counts.launches
            count(name, args)
            if draws and named.get("generator") is None:
                options["generator"] = torch.cuda.default_generators[0]
            tensors = all(
                isinstance(args[i], torch.Tensor) for i in places
            )  # torch unwraps numbers for Python
            function = compute or (op if tensors else op.overloadpacket)
            is_launched = GPU.counts.launches > launches
            if is_launched or name.startswith("empty"):
                function = functools.partial(traffic.call_if_computing, op, function)
            result = function(*lowered, **options)
            if is_launched:
                GPU.counts.moved[name] += traffic.moved(name, lowered, result)
            call.follow_resizing()
            return mapped(call.lifted, result)

    return run


def listed():
    """The operations that have a kernel for CUDA in torch's own list, and one for the CPU."""
    text = (Path(torchgen.__file__).parent / "packaged/ATen/native/native_functions.yaml").read_text()
    for entry in text.split("\n- func: ")[1:]:
        full = entry.partition("(")[0]
        for_cuda = re.search(
            r"^    [\w, ]*\bCUDA\b[\w, ]*:|structured_delegate|ufunc_inner_loop", entry, re.M
        )
        on_cpu = "CompositeExplicitAutograd" if full.startswith("_foreach") else "CPU"
        if full in COMPOSED or (
            for_cuda and torch._C._dispatch_has_kernel_for_dispatch_key(f"aten::{full}", on_cpu)
        ):
            name, _, overload = full.partition(".")
            yield getattr(getattr(torch.ops.aten, name), overload or "default")


def register(own, composed):
    """Give the device its kernels.

    Args:
        own: functions for tensors of the host, by operation, in place of the CPU's kernels.
        composed: functions that call other operations on the device, by operation; autograd sees these calls.
    """
    _libraries.append(library := torch.library.Library("aten", "IMPL"))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # torch warns when a kernel is replaced
        for op in {*listed(), *own}:
            view = op.__name__.partition(".")[0] in VIEWS
            function = functools.partial(op.redispatch, memory.AS_CPU) if view else kernel(op, own.get(op))
            library.impl(op, function, "CUDA")
        for op, function in composed.items():
            library.impl(op, function, "CUDA")
            library.impl(op, function, "AutogradCUDA")

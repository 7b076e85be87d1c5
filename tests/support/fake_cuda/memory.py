"""The allocator: storages that belong to ``cuda:0`` and lie in the host's memory.

Freed memory stays reserved until ``empty_cache``, and a forked process cannot use the device.
"""

import ctypes
import weakref

import torch

from tests.support.fake_cuda.state import GPU

CPU, CUDA = torch.device("cpu"), torch.device("cuda", 0)
AS_CPU = torch._C.DispatchKeySet(torch._C.DispatchKey.CPU)
BLOCK = 512  # torch's allocator rounds up to this many bytes
FORKS = []  # not empty in a forked process

_signature = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.py_object, ctypes.c_char_p)
_pointer_in = _signature(("PyCapsule_GetPointer", ctypes.pythonapi))


def refuse_fork():
    if FORKS:
        raise RuntimeError("CUDA error: initialization error")


def require(size):
    refuse_fork()
    if not GPU.has_room(size):
        GPU.counts.failures += 1
        raise torch.OutOfMemoryError(f"CUDA out of memory. Tried to allocate {size / 2**20:.2f} MiB.")


def borrow(size):
    """Use memory within a kernel."""
    require(size)
    GPU.take(size)
    GPU.take(-size)


def allocate(host):
    """A storage of the device with the bytes of one of the host; they count until it is freed."""
    size = -(-host.nbytes() // BLOCK) * BLOCK
    require(size)
    storage = torch._C._construct_storage_from_data_pointer(host.data_ptr(), CUDA, host.nbytes())
    storage.host = host  # torch keeps the Python object as long as a tensor uses the storage
    GPU.take(size)
    weakref.finalize(storage, GPU.give_back, size, GPU.resets)
    return storage


def new_storage(cls, *args, **named):
    """``torch.UntypedStorage(size, device=...)``, as ``torch.load`` calls it."""
    if torch.device(named.get("device") or CPU).type != "cuda":
        return torch._C.StorageBase.__new__(cls, *args, **named)
    torch.cuda.init()
    return allocate(torch._C.StorageBase.__new__(cls, *args))


def point(tensor, storage, like):
    """Make a tensor read a storage with the layout of another tensor."""
    set_ = torch.ops.aten.set_.source_Storage_storage_offset
    return set_.redispatch(AS_CPU, tensor, storage, like.storage_offset(), like.shape, like.stride())


def on_device(tensor, storage):
    """A tensor of the device with the type and layout of one of the host."""
    # DLPack is the one way in which a CPU build makes a tensor for another device: its type follows the data's address.
    capsule = torch._C._to_dlpack(torch.empty(1, dtype=tensor.dtype, device=CPU))
    ctypes.c_int32.from_address(_pointer_in(capsule, b"dltensor") + 8).value = 2  # kDLCUDA
    return point(torch._C._from_dlpack(capsule), storage, tensor)


def on_host(tensor):
    """A tensor of the host in the memory of one of the device."""
    refuse_fork()
    storage = tensor.untyped_storage()
    if not hasattr(storage, "host"):  # torch's C++ made it from an address
        storage.host = torch._C._construct_storage_from_data_pointer(
            storage.data_ptr(), CPU, storage.nbytes()
        )
    empty = torch.empty(0, dtype=tensor.dtype, device=CPU)
    return empty.set_(storage.host, tensor.storage_offset(), tensor.shape, tensor.stride())

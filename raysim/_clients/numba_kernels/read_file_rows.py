"""Read rows of a file in a compiled loop."""

from __future__ import annotations

from numba import types

from raysim._clients.numba_kernels.compile import jit_entry_point

_pread = types.ExternalFunction("pread", types.intp(types.int32, types.intp, types.intp, types.int64))


@jit_entry_point
def read_rows(file, offset, stride, at_n, address, width):
    """Read rows to an address in memory; adjacent rows are read at once.

    Args:
        file: descriptor of the open file.
        offset: position of row 0 in the file, in bytes.
        stride: bytes from one row to the next.
        at_n: indices of the rows.
        address: destination in memory.
        width: bytes in a row.

    Returns:
        The number of rows read, which is smaller than requested if the file is too short or reading fails.
    """
    i = 0
    while i < len(at_n):
        end = i + 1
        while end < len(at_n) and stride == width and at_n[end] == at_n[end - 1] + 1:
            end += 1
        done, size = 0, (end - i) * width
        while done < size:
            read = _pread(file, address + i * width + done, size - done, offset + at_n[i] * stride + done)
            if read <= 0:
                return i + done // width
            done += read
        i = end
    return len(at_n)

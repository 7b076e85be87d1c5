"""Safetensors files with the state that clients keep between rounds, one row per client.

These rows may fill most of a machine's memory. The library would copy all of them to write or read a file, so this
module writes them piece by piece, and reads them in place.
"""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np

from raysim._clients.rows.client_state_store import ClientRowStore, split_rows_for_copy

LENGTH = 8  # bytes that hold the length of the header, which is padded to a multiple of this
TYPES = {"BOOL": np.dtype(bool)} | {
    f"{code[0].upper()}{8 * int(code[1])}": np.dtype(f"<{code}")
    for code in ("f2", "f4", "f8", "c8", "i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8")
}
"""Types by their names in the format."""


def write_row_file(store: ClientRowStore, file: BinaryIO) -> None:
    """Write the ids of clients with rows and, for each kind of row, the rows and a mask of who holds one."""
    ids = store.ids_with_rows()
    holders = {name: held for name in store.tensors if (held := store.holds(ids, name)).any()}
    whole = {"ids": ids} | {f"holds.{name}": held.astype(np.uint8) for name, held in holders.items()}
    arrays: dict[str, tuple[np.dtype, tuple[int, ...]]] = {n: (a.dtype, a.shape) for n, a in whole.items()}
    for name, held in holders.items():
        kind = store.tensors[name][:0].cpu().numpy().dtype
        arrays[f"row.{name}"] = kind, (int(held.sum()), store.widths[name])
    header, end, names = {}, 0, {kind: name for name, kind in TYPES.items()}
    for name in sorted(arrays, key=lambda name: -arrays[name][0].itemsize):  # so that all are aligned
        kind, shape = arrays[name]
        begin, end = end, end + kind.itemsize * math.prod(shape)
        header[name] = {"dtype": names[kind], "shape": shape, "data_offsets": (begin, end)}
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % LENGTH)
    file.write(len(text).to_bytes(LENGTH, "little") + text)
    for name in header:
        if name in whole:
            file.write(whole[name].data)
            continue
        own = name.removeprefix("row.")
        holding = ids[holders[own]]
        for some in split_rows_for_copy(len(holding), store.widths[own]):
            rows = (
                store.look(holding[some], own)
                if store.device.type == "cpu"
                else store.pick(own, holding[some])
            )
            file.write(rows.detach().cpu().contiguous().numpy().data)


def read(file: Path | bytes | memoryview) -> dict[str, np.ndarray]:
    """Return the arrays of a file, or of its content, without copying them.

    Raises:
        OSError: the file cannot be read.
        ValueError: it is not of this format, or has a type that numpy lacks.
    """
    content = np.memmap(file, np.uint8, "r") if isinstance(file, Path) else np.frombuffer(file, np.uint8)
    start = LENGTH + int.from_bytes(content[:LENGTH].tobytes(), "little")
    if start > len(content):
        raise ValueError("its header is incomplete")
    try:
        header = json.loads(content[LENGTH:start].tobytes())
        return {
            n: _view_safetensors_entry(content[start:], entry)
            for n, entry in header.items()
            if n != "__metadata__"
        }
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"its header is not understood ({error})") from None


def _view_safetensors_entry(data: np.ndarray, entry: dict[str, Any]) -> np.ndarray:
    begin, end = entry["data_offsets"]
    return np.asarray(data[begin:end]).view(TYPES[entry["dtype"]]).reshape(entry["shape"])

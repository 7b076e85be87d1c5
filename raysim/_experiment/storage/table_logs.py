"""The logs of clients.parquet and cohorts.parquet, which hold the rows that a run in progress has added to them.

A Parquet file cannot grow. So only the first rows of a table go into its file, and later ones are appended to its log.
When the run ends or resumes, the file is written again with all rows, and then the log is deleted.

A log is a series of records: a header, its checksum, and a small Parquet file. The header says how many rows of the
table come before the record, so a log that has outlived the writing of its table adds nothing twice.
"""

from __future__ import annotations

import struct
import zlib
from typing import TYPE_CHECKING

from raysim._experiment.storage.manifest import CLIENTS, COHORTS

if TYPE_CHECKING:
    import pyarrow as pa
    from pyarrow.parquet import ParquetFile

LOG_OF = {CLIENTS: "clients.log", COHORTS: "cohorts.log"}

_HEADER = struct.Struct("<QQQI")  # rows before the record, rows in it, and size and checksum of its content
_CHECKSUM = struct.Struct("<I")


def make_record(content: bytes, before: int, rows: int) -> bytes:
    """Return the record for a Parquet file with ``rows`` rows, which follow the first ``before`` of a table."""
    header = _HEADER.pack(before, rows, len(content), zlib.crc32(content))
    return header + _CHECKSUM.pack(zlib.crc32(header)) + content


def split_records(log: bytes | pa.Buffer, rows: int) -> tuple[list[memoryview], str]:
    """Return the Parquet files in a log that continue a table, up to the first damaged one.

    Args:
        log: its content.
        rows: in the table's own file.

    Returns:
        The files, and what is wrong with the next one, or "". An incomplete last record is not damage: the run is
        writing it, or was killed while it did.
    """
    files: list[memoryview] = []
    rest = memoryview(log)
    start = _HEADER.size + _CHECKSUM.size
    while len(rest) >= start:
        before, added, size, checksum = _HEADER.unpack_from(rest)
        is_header_intact = _CHECKSUM.unpack_from(rest, _HEADER.size) == (zlib.crc32(rest[: _HEADER.size]),)
        content, rest = rest[start : start + size], rest[start + size :]
        if is_header_intact and len(content) < size:
            break
        if not is_header_intact or zlib.crc32(content) != checksum:
            return files, f"its log was changed after row {rows}"
        if before > rows:
            return files, f"it has {rows} of the {before} rows that its log follows"
        if before == rows:
            files.append(content)
            rows += added
    return files, ""


def open_parquet(content: bytes | memoryview | pa.Buffer) -> ParquetFile:
    """Open a Parquet file in memory, without a copy."""
    import pyarrow as pa
    from pyarrow import parquet

    return parquet.ParquetFile(pa.BufferReader(pa.py_buffer(content)))

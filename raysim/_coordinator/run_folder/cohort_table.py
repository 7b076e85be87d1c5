"""Writes the clients of many rounds as Parquet, a part at a time, since all of them may not fit into memory."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from raysim._experiment.storage.manifest import COHORTS
from raysim._experiment.storage.table_logs import LOG_OF, open_parquet, split_records

if TYPE_CHECKING:
    import pyarrow as pa
    from pandas import DataFrame

PART = 1 << 18
"""Rows that are held in memory at once."""


def write_rounds(target: BinaryIO, tables: Iterable[DataFrame]) -> None:
    """Write the tables of some rounds as one Parquet file."""
    import pyarrow as pa

    parts = [pa.Table.from_pandas(t, preserve_index=False).replace_schema_metadata() for t in tables]
    _write_parts(target, [part.schema for part in parts], parts)


class StoredCohorts:
    """cohorts.parquet in a folder, and the intact records of its log.

    Args:
        folder: a run's folder on this machine.
        last: the last round that counts.

    Attributes:
        rows: number of rows up to that round.
        has_later_rounds: whether there are others.
    """

    def __init__(self, folder: Path, last: int) -> None:
        table, log = _map_file(folder / COHORTS), folder / LOG_OF[COHORTS]
        before = open_parquet(table).metadata.num_rows
        self._files = [table, *split_records(_map_file(log) if log.exists() else b"", before)[0]]
        self._last = last
        self.rows, self.has_later_rounds = 0, False
        for file in map(open_parquet, self._files):
            for part in file.iter_batches(columns=["round"]):
                kept = int((part["round"].to_numpy() <= last).sum())
                self.rows += kept
                self.has_later_rounds |= kept < len(part)

    def write(self, target: Path) -> None:
        """Write the rounds that count as one Parquet file."""
        _write_parts(target, [open_parquet(file).schema_arrow for file in self._files], self._read_parts())

    def _read_parts(self) -> Iterator[pa.Table]:
        from pyarrow import compute

        for file in map(open_parquet, self._files):
            for part in map(file.read_row_group, range(file.num_row_groups)):
                yield part.filter(compute.less_equal(part["round"], self._last))  # type: ignore[attr-defined]


def _map_file(file: Path) -> pa.Buffer:
    import pyarrow as pa

    with pa.memory_map(str(file)) as mapped:
        return mapped.read_buffer()


def _write_parts(target: Path | BinaryIO, schemas: Sequence[pa.Schema], parts: Iterable[pa.Table]) -> None:
    import pyarrow as pa
    from pyarrow import parquet

    schema = pa.unify_schemas(schemas)
    repeating = [field.name for field in schema if field.type != pa.float32() and field.name != "client"]
    # Dictionaries of values that hardly repeat would double the time, and the size.
    with parquet.ParquetWriter(target, schema, compression="zstd", use_dictionary=repeating) as writer:  # type: ignore[arg-type]
        waiting, rows = [schema.empty_table()], 0  # the empty table adds the columns that earlier tables lack
        for table in parts:
            waiting.append(table)
            rows += len(table)
            if rows >= PART:
                writer.write_table(pa.concat_tables(waiting, promote_options="default"))
                waiting, rows = waiting[:1], 0
        if rows:
            writer.write_table(pa.concat_tables(waiting, promote_options="default"))

"""Up to format 10, regimes and papers kept a Parquet file for each run. This reads them as runs of a log."""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pandas as pd
import pyarrow.parquet as pq
from pyarrow import ArrowException

from raysim._core.plugin import ConfigError
from raysim._core.user_code.yaml_code_header import parse_code_fingerprints
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io
from raysim._experiment.storage.input_digests import READ_BY, DigestCache

from .run_records import Run, identify_run, with_metrics

NAME = re.compile(r"[0-9a-f]{24}(?:-([0-9a-f]{16}))?\.(parquet|part)")
"""It has a digest of the experiment and, from format 2 on, one of the file."""


def read_cached_tables(folder: Path | str) -> Iterator[tuple[str, pd.DataFrame, dict[bytes, bytes]]]:
    """Yield the name, the metrics and the metadata of each file that is not damaged."""
    for name in sorted(file_io.list_folder(folder)):
        if not (found := NAME.fullmatch(name)):
            continue
        with contextlib.suppress(OSError, MemoryError, ValueError, TypeError, KeyError, ArrowException):
            content = file_io.content(folder, name) or b""
            if found[2] == "parquet" and hashlib.sha256(content).hexdigest().startswith(found[1] or ""):
                stored = pq.read_table(io.BytesIO(content))
                if "round" in stored.column_names and len(stored):
                    yield name, stored.to_pandas(), stored.schema.metadata or {}


def migrate_cached_runs(folder: Path, in_todays_names: Callable[[str], str]) -> Iterator[Run]:
    """Yield the runs whose experiments can be built. Formats 1 and 2 stored none."""
    for _, table, metadata in read_cached_tables(folder):
        text = in_todays_names(metadata.get(b"raysim.experiment", b"").decode())
        with contextlib.suppress(ConfigError):
            simulation = Simulation.from_yaml(re.sub(r"(?m)^# Own code: .*\n", "", text))
            run = identify_run(simulation, _StoredDigests(text))
            yield replace(
                with_metrics(run, table, metadata.get(b"raysim.device", b"").decode()),
                record=(run.record or {}) | {"code": parse_code_fingerprints(text)},
                replay=json.loads(metadata.get(b"raysim.replay", b"null")),
            )


class _StoredDigests(DigestCache):
    """Takes the digests of inputs from the comments below a stored experiment, whose files may be gone."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self._stored = dict(re.findall(rf"(?m)^# ({'|'.join(READ_BY)}) (.+)$", text))

    def input_digests(self, simulation: Simulation) -> dict[str, str]:
        return self._stored

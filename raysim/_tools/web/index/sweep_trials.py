"""Follows a sweep's trials.jsonl as it grows. The sweep's own functions read the lines and rank the trials."""

from __future__ import annotations

import contextlib
import math
import zlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from raysim._core.plugin import ConfigError
from raysim._core.user_code.import_paths import forbid_user_imports
from raysim._experiment.config.list_fields import label
from raysim._experiment.storage.manifest import Damaged
from raysim._report.headline_metric import is_ranked_by_client_metric
from raysim._tools.web.index.folder_scan import FolderScanner
from raysim._tools.web.index.run_entry import RunTableEntry, by_dotted_path, flat_experiment_config, plain

if TYPE_CHECKING:
    from tuning.storage.run_records import Run
    from tuning.storage.sweep_metadata import SweepOutline


class SweepTrials:
    """The trials of a sweep. If its sweep.yaml cannot be read, they have no ranks.

    Args:
        scan: reads files of the served folder.
        path: the sweep's folder, relative to the served one.
    """

    def __init__(self, scan: FolderScanner, path: str) -> None:
        from raysim._tools.tuning_modules import sweep_metadata  # imported late, because it needs pandas

        self._scan, self.path, self.bytes = scan, path, 0
        text = scan.read(path, "sweep.yaml").decode(errors="replace")
        self._base = flat_experiment_config(text, "sweep")
        self._personal = is_ranked_by_client_metric(text)
        self._outline: SweepOutline | None = None
        with contextlib.suppress(ConfigError), forbid_user_imports("is code, which the page does not run."):
            self._outline = sweep_metadata.SweepOutline.read(text)
        # By trial and seed. A further seed needs the others again, which would fill the memory as objects.
        self._packed_lines: dict[int, dict[int, bytes]] = {}
        self._summaries: dict[int, tuple[tuple[Any, ...], dict[Any, Any]]] = {}  # sort key and table row

    def read_on(self) -> Iterator[RunTableEntry]:
        """Yield the runs that have ended since the last call. Damaged lines are skipped, as in the terminal."""
        from raysim._tools.tuning_modules import run_records

        while lines := self._scan.read(self.path, "trials.jsonl", self.bytes).split(b"\n")[:-1]:
            for line in lines:
                self.bytes += len(line) + 1
                try:
                    run, _ = run_records.read(line.decode(errors="replace"))
                except Damaged:
                    continue
                if run.trial >= 0:  # the others are kept for later
                    self._packed_lines.setdefault(run.trial, {})[run.seed] = zlib.compress(line, 1)
                    self._summaries.pop(run.trial, None)
                    yield self._entry_for(run)

    def rank_trials(self) -> dict[str, Any]:
        """Return ``metric``, and ``order``: [number, score, result as text] of each configuration, best first.

        Smaller scores are better, and None is no value.
        """
        from raysim._tools.tuning_modules import run_records, table

        outline = self._outline
        if outline is None:
            return {}
        for trial in self._packed_lines.keys() - self._summaries.keys():
            lines = (zlib.decompress(line) for _, line in sorted(self._packed_lines[trial].items()))
            runs = [run_records.read(line.decode(errors="replace"))[0] for line in lines]
            if not all(run.values.keys() >= outline.spaces.keys() for run in runs):  # another sweep's
                return {}
            [row] = table.summary_table(runs, outline).to_dict("records")
            self._summaries[trial] = table.trial_sort_key_and_mean(runs, outline)[0], row
        rows = [row for _, row in sorted(self._summaries.values(), key=lambda summary: summary[0])]
        metric, sign = outline.block.metric, -1 if outline.mode == "max" else 1
        seeds = max([len(outline.seeds), *(row["runs"] for row in rows)])
        score = lambda row: sign * row[metric] if math.isfinite(row[metric]) else None
        order = [(row["trial"], score(row), table.format_metric_cell(metric, row, seeds)) for row in rows]
        return {"metric": metric, "order": order}

    def _entry_for(self, run: Run) -> RunTableEntry:
        spaces = self._outline.spaces if self._outline else {}
        has_seeds = run.seed != 0 or (self._outline is not None and len(self._outline.seeds) > 1)
        # A run has a part as text, "FedProx(mu=0.1)", in which the filter would find no name and no field.
        written = {
            p: spaces[p].decode_value(value) if p in spaces else value for p, value in run.values.items()
        }
        replaced = tuple(f"{path.removesuffix('.name')}." for path in written)
        kept = {path: value for path, value in self._base.items() if not f"{path}.".startswith(replaced)}
        entry = RunTableEntry(f"{self.path}#{run.trial}-{run.seed}", "trial")
        entry.trial, entry.values, entry.personal = run.trial, plain(run.values), self._personal
        entry.name = (label(run.values) or f"trial {run.trial}") + f", seed {run.seed}" * has_seeds
        entry.set_config(kept | by_dotted_path(written) | {"seed": run.seed})
        entry.facts = {"status": run.status, "message": run.error.strip().rpartition("\n")[2] or None}
        entry.log.is_tuned = True
        entry.log.add_rows(run.rows)
        return entry

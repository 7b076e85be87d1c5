"""The order in which the page lists a sweep's configurations: that of the sweep's own table."""

from __future__ import annotations

import contextlib
import math
from typing import TYPE_CHECKING, Any

from raysim._core.plugin import ConfigError
from raysim._core.user_code.import_paths import forbid_user_imports

if TYPE_CHECKING:
    from tuning.storage.run_records import Run
    from tuning.storage.sweep_metadata import SweepOutline


class SweepOrder:
    """Ranks the runs of a sweep as they end. A sweep whose file cannot be read has no order.

    Args:
        text: the sweep's sweep.yaml.
    """

    def __init__(self, text: str) -> None:
        from raysim._tools.tuning_modules import sweep_metadata  # imported late, because it needs pandas

        self._outline: SweepOutline | None = None
        self._runs: dict[tuple[int, int], Run] = {}
        with contextlib.suppress(ConfigError), forbid_user_imports("is code, which the page does not run."):
            self._outline = sweep_metadata.SweepOutline.read(text)

    def add(self, line: str) -> None:
        """Take a line of trials.jsonl, and keep only the rows that its rank depends on.

        Raises:
            Damaged: the line is not a run.
        """
        from raysim._tools.tuning_modules import run_records

        if self._outline is None:
            return
        run, block = run_records.read(line)[0], self._outline.block
        needed = [
            *run.rows[:1],
            *run.rows[-1:],
            *run.deciding_rows(block.metric, self._outline.mode, block.at),
        ]
        for metric in block.at if isinstance(block.at, dict) else ():  # how near a run came to a target
            needed += [*run.deciding_rows(metric, "min", "best"), *run.deciding_rows(metric, "max", "best")]
        rounds = {row["round"] for row in needed}
        run.rows = [row for row in run.rows if row["round"] in rounds]
        if run.trial >= 0:  # the others are kept for later
            self._runs[run.key] = run

    def facts(self) -> dict[str, Any]:
        """Return ``metric``, and ``order``: [number, score] of each configuration, best first.

        Smaller scores are better, and None is no value.
        """
        from raysim._tools.tuning_modules import table

        if self._outline is None or not self._runs:
            return {}
        metric, sign = self._outline.block.metric, -1 if self._outline.mode == "max" else 1
        ranked = table.summary_table(list(self._runs.values()), self._outline)
        scores = [sign * float(mean) if math.isfinite(mean) else None for mean in ranked[metric]]
        return {"metric": metric, "order": list(zip(ranked["trial"].tolist(), scores, strict=True))}

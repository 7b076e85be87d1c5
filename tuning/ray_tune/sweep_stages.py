"""Runs the stages of an adaptive sweep in one loop of Ray Tune."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from raysim._experiment.storage import file_io

from ..sweeps.running_sweep_state import OpenSweep
from .batch_searcher import StageSearcher
from .result_callbacks import current_sink

PROPOSED = "proposed.jsonl"
"""A file in Ray Tune's folder with the runs that its snapshot may hold."""


class SweepStages(StageSearcher):
    """Proposes the stacks and single runs of the sweep that runs in this process.

    The sweep's folder holds the state of the search, so Ray Tune's snapshot only serves to continue trials.
    """

    def set_search_properties(
        self, metric: str | None, mode: str | None, config: dict[str, Any], **_: Any
    ) -> bool:
        """Accept Tune's settings, which are the sweep's."""
        return True

    def on_trial_complete(
        self, trial_id: str, result: dict[str, Any] | None = None, error: bool = False
    ) -> None:
        """Do nothing: the search receives each result when its run is stored."""

    def restore(self, checkpoint_path: str) -> None:
        """Do nothing: the search asks again for the runs that the restored trials do not make."""

    def _count_unfinished(self) -> int:
        sink = current_sink()
        return sink.unfinished if sink else 0

    def _next_stage(self) -> list[dict[str, Any]]:
        sink = current_sink()
        if sink is None:  # the user has restored the tuner
            return []
        try:
            return next(sink.stages, [])
        except Exception as error:  # if it passed through Tune's loop, the actors would stay alive
            sink.supervisor.fail(error)
            return []

    def _start_trial(self, trial_id: str, entry: dict[str, Any]) -> dict[str, Any]:
        if sink := current_sink():
            sink.unfinished += 1
        return {"point": entry}


def record_proposals(sweep: OpenSweep, folder: Path) -> None:
    """Write the runs that the search has asked for into Ray Tune's folder."""
    file_io.write(folder / PROPOSED, "\n".join(_proposal_lines(sweep)))


def matches_proposals(sweep: OpenSweep, folder: Path) -> bool:
    """Return whether a resumed search still asks for all runs in Ray Tune's folder."""
    text = file_io.text(folder, PROPOSED)
    return text is not None and set(text.splitlines()) <= set(_proposal_lines(sweep))


def _proposal_lines(sweep: OpenSweep) -> list[str]:
    points = sweep.search.points
    return [json.dumps([trial, seed, points[trial]], sort_keys=True) for trial, seed in sweep.search.due]

"""Repeats a run's first rounds on its own workers, before it continues from a checkpoint."""

from __future__ import annotations

from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.replay.digests import KEY
from raysim._coordinator.replay.judging import Replay, StoredRun
from raysim._coordinator.replay.repeating import Request, Trace
from raysim._coordinator.run_folder.writer import RunFolder
from raysim._experiment.storage import manifest
from raysim._report.events import Waiting

CURE = "Continue it with the original, or start a new run."


def require_fitting_checkpoint(coordinator: Coordinator, folder: RunFolder) -> None:
    """Refuse to continue rounds that today's code would not give. Call it before ``coordinator.begin``.

    Raises:
        StaleRuns: see ``Replay.require_fit``.
    """
    prepared = coordinator.prepared
    workers = coordinator.worker_group

    def repeat(request: Request) -> list[Trace]:
        again = Coordinator(prepared, workers, request.make_log())
        again.restore()  # to round 0
        request.perturb(again)
        again.run(request.rounds)
        return [request.trace(again)]

    if folder.last:
        facts = folder.last.manifest
        run = StoredRun(
            name=f"the run in {folder.place}",
            build=lambda: prepared.simulation,
            rows=manifest.metrics_up_to_checkpoint(manifest.read_intact_metrics(folder.path)[0], facts),
            digests=facts.get(KEY),
            seconds=facts.get("tally", {}).get("seconds", 0.0),
            device="cuda" if "cuda" in (facts.get("device"), prepared.device) else "cpu",
            format=facts.get("origin", {}).get("format", min(facts.get("format", 1), 6)),
            changes=folder.code_changes,
            covers=frozenset([folder.place]),
            last=facts["round"],
        )
        is_here = not prepared.simulation.placement.actors
        Replay(lambda text: coordinator.log.on_event(Waiting(text)), is_here).require_fit([run], repeat, CURE)
    folder.adopt_code_changes()

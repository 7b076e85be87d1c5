"""Sweeps and probes of regimes as jobs. Their driver is the job itself; it asks for workers as it needs them."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from raysim import spec
from raysim.service import job_kinds
from raysim.simulation import Simulation
from raysim.stored import storage
from raysim.tuning import Regimes, Sweep, definition, sweep_folder, sweep_outline

ROWS = 40  # configurations in the log's table

Log = Callable[..., None]
"""Writes a line of the job's log, from an event and further fields."""


def check_file(text: str, overrides: list[str], name: str = "") -> tuple[str, str, list[Simulation]]:
    """Check the file of a sweep or probe, without reading its data.

    Returns:
        The text to send, with the overrides and the name in it; the name; and its experiments.
    """
    tree = definition.read_tree(text, overrides)
    kind = job_kinds.of_tree(tree)
    spec.name_it(tree, name, kind.block)
    block = tree[kind.block]
    if kind is job_kinds.SWEEP and isinstance(block, dict) and block.get("how", "auto") == "auto":
        block["how"] = "tune"
    if isinstance(tree.get("placement"), dict):
        tree["placement"].pop("address", None)  # the job's cluster counts
    text = spec.write_yaml(tree)
    if kind is job_kinds.REGIMES:
        probe = Regimes.from_yaml(text)
        return text, probe.name, list(probe.variants.values())
    sweep = definition.SweepDefinition.from_yaml(text)
    return text, sweep.name, [sweep.base, *map(sweep.simulation, sweep.points)]


def run(text: str, overrides: list[str], folder: str, log: Log) -> str:
    """Run or resume a sweep or probe; return "finished", "stopped", "diverged" or "failed"."""
    if job_kinds.of_tree(spec.read(text)) is job_kinds.SWEEP:
        return _sweep(text, overrides, storage.as_place(folder), log)
    text, _, _ = check_file(text, overrides)
    storage.folder(folder).write(job_kinds.REGIMES.file, text)  # to resume it on another cluster
    try:
        probe = Regimes.from_yaml(text).run(lambda line: log(_event(line), text=line), folder)
    except KeyboardInterrupt:
        log("ended", status="stopped")
        return "stopped"
    log("progress", text=f"{probe.printed().text()}\n{probe.text()}")
    log("ended", status="finished")
    return "finished"


def _sweep(text: str, overrides: list[str], place: Path | str, log: Log) -> str:
    sweep = Sweep(definition.SweepDefinition.from_yaml(text, overrides), place)

    def say(event: str, **facts: Any) -> None:
        log(event, progress=f"{len(sweep.runs) - len(sweep.failed)}/{sweep.definition.total} runs", **facts)

    try:
        sweep.run(resume=sweep_folder.Folder(place).exists, tell=lambda line: say(_event(line), text=line))
    except KeyboardInterrupt:
        say("ended", status="stopped")
        return "stopped"
    say("progress", text=sweep.printed(ROWS).text())
    if sweep.failed:
        say("failed", text=f"{sweep.missing()} The first error:\n{sweep.failed[0].error}")
        return "failed"
    best = storage.text(place, "best.yaml")
    if best is None:
        say("ended", status="diverged", reason=sweep.why_no_best())
        return "diverged"
    say("ended", status="finished", result=best.partition("\n")[0].removeprefix("# "))
    return "finished"


def _event(line: str) -> str:
    return "waiting" if line.startswith("waiting ") else "progress"


def stored_status(url: str, kind: job_kinds.JobType) -> dict[str, Any]:
    """Return what the folder of a sweep or probe says of its state, in the fields of a job's log."""
    if kind is job_kinds.REGIMES:
        finished = storage.content(url, "regimes.csv") is not None
        return {"status": "finished" if finished else "running", "work": kind.word}
    folder = sweep_folder.Folder(url)
    total = sweep_outline.SweepOutline.read(folder.text()).total
    runs = folder.runs()
    failed = [run.error for run in runs if run.status == "failed"]
    status = "running" if len(runs) < total else "failed" if failed else "finished"
    progress = f"{len(runs) - len(failed)}/{total} runs"
    return {"status": status, "work": kind.word, "progress": progress, "error": next(iter(failed), "")}

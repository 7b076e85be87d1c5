"""Sweeps, tuned studies and probes of regimes as jobs. Their driver is the job itself; it asks for workers."""

from __future__ import annotations

import io
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io
from raysim._jobs.event_reporting import listen_to_jobs
from raysim._jobs.study import run_folders
from raysim._report.events import Event, Waiting
from raysim._report.job_progress_data import JobProgress
from raysim._report.job_progress_display import format_event_for_log
from raysim._tools.submit import detect_job_type
from raysim._tools.tuning_modules import definition, sweep_folder, sweep_metadata, variants_file
from raysim.tuning import Regimes, Study, Sweep, sweep_from_yaml

ROWS = 40  # configurations in the log's table
STUDY_TABLE = "study.txt"  # written last, so it tells that a study has finished

Log = Callable[..., None]
"""Writes a line of the job's log, from an event and further fields."""


def validate_tuning_file(
    text: str, overrides: list[str], name: str = "", is_new: bool = False
) -> tuple[str, str, list[Simulation]]:
    """Check the file of a sweep, tuned study or probe, without reading its data.

    Args:
        text: the file's content.
        overrides: changes to it.
        name: for a file that has none.
        is_new: the job has no folder yet. Otherwise only the job knows whether its comparison may go on.

    Returns:
        The text to send, with the overrides and the name in it; the name; and its experiments.
    """
    tree = definition.read_tree(text, overrides)
    kind = detect_job_type.job_type_of_config(tree)
    config.name_it(tree, name, kind.block)
    block = tree[kind.block]
    if kind is detect_job_type.SWEEP and isinstance(block, dict) and block.get("how", "auto") == "auto":
        block["how"] = "auto" if block.get("search") == "adaptive" else "tune"
    if isinstance(tree.get("placement"), dict):
        tree["placement"].pop("address", None)  # the job's cluster counts
    text = config.write_yaml(tree)
    if kind is detect_job_type.REGIMES:
        probe = Regimes.from_yaml(text)
        return text, probe.name, list(probe.variants.values())
    if kind is detect_job_type.STUDY:
        study = Study.from_yaml(text)
        if is_new:
            study.check_comparison()
        return text, study.name, list(study.variants.values())
    whole = sweep_from_yaml(text, None, None)
    sweeps = [
        each.search.definition for each in ([whole] if isinstance(whole, Sweep) else whole.variants.values())
    ]
    experiments = [
        experiment
        for each in sweeps
        for experiment in (each.base, *map(each.simulation, each.initial_points))
    ]
    return text, sweeps[0].name if isinstance(whole, Sweep) else whole.name, experiments


def run(text: str, overrides: list[str], folder: str, log: Log) -> str:
    """Run or resume a sweep, tuned study or probe; return "finished", "stopped", "diverged" or "failed"."""
    kind = detect_job_type.job_type_of_config(config.read(text))
    if kind is detect_job_type.SWEEP:
        return _run_sweep_job(text, overrides, file_io.normalise_path_or_url(folder), log)
    text, _, _ = validate_tuning_file(text, overrides)
    file_io.folder(folder).write(kind.file, text)  # to resume it on another cluster
    if kind is detect_job_type.VARIANTS:
        return _run_sweep_job(text, [], file_io.normalise_path_or_url(folder), log)
    if kind is detect_job_type.STUDY:
        return _run_study_job(text, folder, log)
    try:
        with _log_events(log):
            probe = Regimes.from_yaml(text).run(folder=folder)
    except KeyboardInterrupt:
        log("ended", status="stopped")
        return "stopped"
    log("progress", text=f"{probe.printed().text()}\n{probe.text()}")
    return _log_final_status(probe.errors, log)


def _log_final_status(errors: list[str], log: Log, **facts: Any) -> str:
    """Log and return the status of a job whose failed runs had these errors."""
    if errors:
        log("failed", text=f"Incomplete: {len(errors)} of its runs failed. The first error:\n{errors[0]}")
        return "failed"
    log("ended", status="finished", **facts)
    return "finished"


def _run_sweep_job(text: str, overrides: list[str], place: Path | str, log: Log) -> str:
    sweep = sweep_from_yaml(text, overrides, place)

    def say(event: str, **facts: Any) -> None:
        log(event, progress=f"{len(sweep.runs) - len(sweep.failed)}/{sweep.total} runs", **facts)

    try:
        with _log_events(log):
            sweep.run(resume=sweep.exists)
    except KeyboardInterrupt:
        say("ended", status="stopped")
        return "stopped"
    say(
        "progress",
        text=sweep.printed(ROWS).text() if isinstance(sweep, Sweep) else sweep.winners_table().text(),
    )
    if sweep.failed:
        say("failed", text=f"{sweep.missing()} The first error:\n{sweep.failed[0].error}")
        return "failed"
    best = file_io.text(place, "best.yaml")
    if best is None:
        say("ended", status="diverged", reason=sweep.why_no_best())
        return "diverged"
    say("ended", status="finished", result=best.partition("\n")[0].removeprefix("# "))
    return "finished"


def _run_study_job(text: str, folder: str, log: Log) -> str:
    study, place = Study.from_yaml(text), file_io.folder(folder)
    place.remove(STUDY_TABLE)  # until it has ended again
    try:
        with _log_events(log):
            study.run(folder)
    except KeyboardInterrupt:
        log("ended", status="stopped")
        return "stopped"
    picture, table = io.BytesIO(), study.table("text")
    study.figure().savefig(picture, format="png", dpi=150)
    place.write("study.png", picture.getvalue())
    place.write(STUDY_TABLE, f"{table}\n")
    log("progress", text=table)
    errors = [run.error for run in study.tuning.failed] if study.tuning else []
    return _log_final_status(errors, log, result=study.report().verdict)


def _log_events(log: Log) -> AbstractContextManager[None]:
    def log_event(event: Event, progress: JobProgress) -> None:
        if line := format_event_for_log(event, progress):
            kind = "waiting" if isinstance(event, Waiting) else "progress"
            log(kind, text=line, progress=f"{progress.ended - progress.failed}/{progress.total} runs")

    return listen_to_jobs(log_event)


def stored_status(url: str, kind: detect_job_type.JobType) -> dict[str, Any]:
    """Return what the folder of a sweep, study or probe says of its state, in the fields of a job's log."""
    if last_file := {detect_job_type.REGIMES: "regimes.csv", detect_job_type.STUDY: STUDY_TABLE}.get(kind):
        finished = file_io.content(url, last_file) is not None
        return {"status": "finished" if finished else "running", "work": kind.word}
    names = variants_file.read_variants(url).folders.values() if kind is detect_job_type.VARIANTS else None
    folders = [
        sweep_folder.Folder(place)
        for place in ([run_folders.run_folder_in_study(url, n) for n in names] if names else [url])
    ]
    sweeps = [(sweep_metadata.SweepOutline.read(folder.text()), folder.runs()) for folder in folders]
    total = sum(outline.block.count_runs(outline.count_trials(own)) for outline, own in sweeps)
    runs = [run for _, own in sweeps for run in own]
    failed = [run.error for run in runs if run.status == "failed"]
    status = "running" if len(runs) < total else "failed" if failed else "finished"
    progress = f"{len(runs) - len(failed)}/{total} runs"
    return {"status": status, "work": kind.word, "progress": progress, "error": next(iter(failed), "")}

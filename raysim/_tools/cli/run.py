"""Commands that run experiments: ``run``, ``resume``."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from raysim._core.machine.fast_imports import preload
from raysim._report.broken_pipe import ignore_broken_pipes
from raysim._tools.cli.read_experiments import DIVERGED, STOPPED, expand_home, read

if TYPE_CHECKING:
    from raysim._experiment.result import Result

Experiment = Annotated[Path, typer.Argument(help="Experiment as YAML; `raysim new` writes one.")]
Quiet = Annotated[bool, typer.Option("--quiet", help="Print only the run's folder.")]


@ignore_broken_pipes()
def run(
    experiment: Experiment,
    overrides: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PATH=VALUE]...", help="Overrides, such as local.optimizer.lr=0.05."),
    ] = None,
    folder: Annotated[
        str | None, typer.Option(help="Folder to write, a path or a URL (s3://...); default: runs/NAME-N.")
    ] = None,
    code: Annotated[
        Path | None,
        typer.Option(help="Folder of your own modules, if they are not next to the experiment."),
    ] = None,
    quiet: Quiet = False,
    continue_: Annotated[
        bool,
        typer.Option(
            "--continue",
            help="Resume the run if the folder holds it, else start it; for scripts that are run again. The default "
            "folder is runs/NAME.",
        ),
    ] = False,
) -> None:
    """Run an experiment."""
    preload("raysim._coordinator.launch")
    from raysim._coordinator import launch
    from raysim._experiment.storage import file_io, read_run_folder

    simulation = read(experiment, overrides, code=code and expand_home(code))
    if not continue_:
        _exit_with_run_status(simulation.run("auto" if folder is None else folder, progress=not quiet), quiet)
        return
    place = file_io.normalise_path_or_url(Path("runs", simulation.name) if folder is None else folder)
    result = launch.run_or_resume(simulation, place, progress=not quiet)
    if result is not None:
        _exit_with_run_status(result, quiet)
        return
    status = read_run_folder.read_status(place)["status"]
    typer.echo(str(place) if quiet else f"The run in {place} has {status}; there is nothing to continue.")
    raise typer.Exit(DIVERGED if status == "diverged" else 0)


@ignore_broken_pipes()
def resume(
    folder: Annotated[str, typer.Argument(help="Folder of the run, a path or a URL (s3://...).")],
    overrides: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PATH=VALUE]...", help="Overrides, such as rounds=200 stop=[]."),
    ] = None,
    quiet: Quiet = False,
) -> None:
    """Continue a run from its last checkpoint.

    Overrides can add rounds or change the stop rules.
    """
    preload("raysim._coordinator.launch")
    from raysim._coordinator import launch

    _exit_with_run_status(launch.resume(folder, overrides=overrides or [], progress=not quiet), quiet)


def _exit_with_run_status(result: Result, quiet: bool) -> None:
    """Exit with a code that reflects how the run ended."""
    if quiet:
        typer.echo(str(result.folder))
    code = {"finished": 0, "diverged": DIVERGED}.get(result.status, STOPPED)
    if code:
        raise typer.Exit(code)

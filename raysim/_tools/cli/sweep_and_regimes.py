"""Commands that choose hyper-parameters: ``sweep`` and ``regimes``."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from raysim._core.files.check_folder_names import command
from raysim._core.machine.fast_imports import preload
from raysim._report.broken_pipe import ignore_broken_pipes
from raysim._tools.cli.job_output import Details, describe_written_files
from raysim._tools.cli.output_files import Out, figure_file, table_output_path, write_figure
from raysim._tools.cli.read_experiments import DIVERGED, FAILED, STOPPED, config_error, expand_home, text

if TYPE_CHECKING:
    from raysim.tuning import Sweep, VariantSweep


@ignore_broken_pipes()
def sweep(
    source: Annotated[
        str,
        typer.Argument(
            metavar="SWEEP.yaml | FOLDER", help="Experiment with a `sweep` block, or the folder of a sweep."
        ),
    ],
    overrides: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PATH=VALUE]...", help="Overrides, such as rounds=50 sweep.samples=8."),
    ] = None,
    folder: Annotated[
        str | None, typer.Option(help="Output folder, a path or a URL; default: runs/sweeps/NAME.")
    ] = None,
    resume: Annotated[
        bool,
        typer.Option(
            "--resume", help="Resume the sweep in the folder, optionally with more values, seeds or rounds."
        ),
    ] = False,
    fresh: Annotated[bool, typer.Option("--fresh", help="Remove the sweep in the folder first.")] = False,
    quiet: Annotated[bool, typer.Option("--quiet", help="Print only the sweep's folder.")] = False,
    continue_: Annotated[
        bool,
        typer.Option(
            "--continue",
            help="Resume the sweep if the folder holds it, else start it; for scripts that are run again.",
        ),
    ] = False,
    details: Details = False,
) -> None:
    """Try many values of an experiment's hyper-parameters, and save the best."""
    preload("raysim.tuning")
    if continue_ and fresh:
        raise config_error("--continue keeps a sweep and --fresh removes it: leave one of them out.")
    opened = _open_sweep(source, list(overrides or []), folder, resume or continue_)
    if continue_:
        resume = opened.exists
    try:
        opened.run(resume=resume, fresh=fresh, progress=not quiet)
    except KeyboardInterrupt:
        typer.echo(
            f"The sweep was stopped. Resume it with:\n  {command('sweep', '--resume', opened.folder)}",
            err=True,
        )
        raise typer.Exit(STOPPED) from None
    _print_outcome_or_exit(opened, quiet, details)


@ignore_broken_pipes()
def regimes(
    experiment: Annotated[Path, typer.Argument(help="Experiment with a `regimes` block.")],
    overrides: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PATH=VALUE]...", help="Overrides, such as regimes.seeds=5."),
    ] = None,
    out: Out = None,
    table: Annotated[Path | None, typer.Option(help="Also write the table here (.csv).")] = None,
    folder: Annotated[
        str | None, typer.Option(help="Folder for runs and results, a path or a URL; default: runs/NAME.")
    ] = None,
    fresh: Annotated[bool, typer.Option("--fresh", help="Repeat runs that have already finished.")] = False,
    quiet: Annotated[bool, typer.Option("--quiet", help="Do not report each stage of the search.")] = False,
    details: Details = False,
) -> None:
    """Find where larger batches or cohorts stop helping, and predict.

    At each value of a field, such as the batch size, it tunes the learning rates and counts the cost of reaching a
    target. It fits scaling laws to the best settings, tests them, and writes experiments for larger values.
    """
    from rich.console import Console

    from raysim._core.user_code.import_paths import search_modules_in
    from raysim._experiment.storage.file_io import normalise_path_or_url
    from raysim._report.formatted_table import csv
    from raysim._report.print_job_report import print_job_summary
    from raysim.tuning import Regimes

    file = figure_file(out, experiment.stem)
    table = table and table_output_path(table, ".csv", ",lr,iterations,")
    beside, console = expand_home(experiment).parent, Console(highlight=False)
    with search_modules_in(beside):
        probe = Regimes.from_yaml(text(experiment), overrides, experiment.stem).anchored(beside)
    place = folder or Path("runs") / probe.name
    try:
        # In a pipe, the standard output has only the answer.
        tell = None if quiet or console.is_interactive else lambda line: typer.echo(line, err=True)
        probe.run(tell, place, fresh, progress=not quiet)
    except KeyboardInterrupt:
        if probe.findings:
            console.print(probe.printed())
        typer.echo(
            "The search was stopped. Repeat the command to continue; regimes are fitted at the end.", err=True
        )
        raise typer.Exit(STOPPED) from None
    root = normalise_path_or_url(place)
    files: list[Path | str] = [f"{root}/predicted/{name}" for name in probe.predicted_files()]
    try:
        if table is not None:
            files.append(_write_table(csv(probe.table()), table))
        files.append(write_figure(probe.figure(), file))
    finally:  # a file that cannot be written must not cost the answer
        print_job_summary(probe.report(), describe_written_files(files, root), details)
    if probe.errors:
        raise typer.Exit(FAILED)


def _write_table(content: str, file: Path) -> Path:
    try:
        file.write_text(content, encoding="utf-8")
    except OSError as error:
        raise config_error(f"The table cannot be written to {file}: {error}.") from None
    return file


def _open_sweep(given: str, overrides: list[str], folder: str | None, resume: bool) -> Sweep | VariantSweep:
    from raysim._experiment.storage.file_io import list_folder, normalise_path_or_url
    from raysim._tools.tuning_modules import sweep_folder
    from raysim.tuning import Sweep, VariantSweep, sweep_from_yaml

    source = normalise_path_or_url(given)
    if isinstance(source, Path) and not source.is_dir():
        return sweep_from_yaml(
            text(source), overrides, "auto" if folder is None else normalise_path_or_url(folder), source
        )
    if not resume:
        raise config_error(
            f"{source} is a folder. Resume the sweep in it with: {command('sweep', '--resume', source)}; or see its "
            f"results with: {command('compare', source)}"
        )
    if folder:
        raise config_error("A sweep is resumed in its own folder: leave out --folder.")
    return (VariantSweep if sweep_folder.VARIANTS in list_folder(source) else Sweep).read(source, overrides)


def _print_outcome_or_exit(found: Sweep | VariantSweep, quiet: bool, details: bool) -> None:
    """Print the files and the answer. Exit with an error if there is no best configuration."""
    from raysim._experiment.storage.file_io import content
    from raysim._report.print_job_report import print_job_summary

    folder = found.folder
    assert folder is not None, "the command always gives one"
    has_best = content(folder, "best.yaml") is not None
    if quiet:
        typer.echo(str(folder))
    else:
        heading = describe_written_files([f"{folder}/sweep.png"], folder)
        if has_best and isinstance(folder, Path):
            heading.append(f"Run the best with: {command('run', folder / 'best.yaml')}")
        elif has_best:
            heading.append(f"The best is {folder}/best.yaml; download it with: {command('fetch', folder)}")
        if found.failed:
            typer.echo(
                f"{len(found.failed)} of {len(found.runs)} runs failed; --resume runs them again.", err=True
            )
        print_job_summary(found.report(), heading, details)
    if found.failed:
        raise typer.Exit(FAILED)
    if not has_best:
        if quiet:  # otherwise it is the verdict
            typer.echo(found.why_no_best(), err=True)
        raise typer.Exit(DIVERGED)

"""Commands for studies: ``compare``, ``verify``."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from raysim._core.machine.fast_imports import preload
from raysim._report.broken_pipe import ignore_broken_pipes
from raysim._tools.cli.job_output import Details, describe_written_files
from raysim._tools.cli.output_files import figure_file, save_figure_and_print, write_figure
from raysim._tools.cli.plot import (
    HEADLINE,
    AxisLabel,
    Labels,
    Limits,
    Scale,
    Title,
    Width,
    draw_runs,
    figure_width_context,
    parse_width_inches,
    view_options,
)
from raysim._tools.cli.read_experiments import FAILED, STOPPED, config_error, expand_home, read_study
from raysim._tools.cli.read_runs import tables

if TYPE_CHECKING:
    from raysim._jobs.study.variants import Panel
    from raysim._report.column_formatting import Mode
    from raysim._report.job_report_data import JobReport
    from raysim._report.plot_options import Options
    from raysim.tuning import Study
    from tuning.studies.study_views import StudyViews

_NOUNS = {"study": "study", "sweep": "sweep", "regimes": "search of regimes"}


@ignore_broken_pipes()
def compare(
    runs: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[RUN]... | STUDY.yaml [PATH=VALUE]... | FOLDER",
            help="Run folders, a study (YAML), or the folder of a study, a sweep or a search of regimes.",
        ),
    ] = None,
    metric: Annotated[str | None, typer.Option(help=f"Metric to compare; {HEADLINE}.")] = None,
    against: Annotated[
        str,
        typer.Option(help="Columns for the horizontal axis, one panel each; for a study by default its own."),
    ] = "round,bits_up",
    mode: Annotated[
        str | None,
        typer.Option(help="For metrics of your own: max if larger values are better, min if smaller ones."),
    ] = None,
    out: Annotated[
        str | None,
        typer.Option(
            metavar="PATH",
            help="Output file for the figure (.png, .pdf, .svg). For a study also a folder with a slash at its end, "
            "such as paper/, for all tables and figures.",
        ),
    ] = None,
    rules: Annotated[
        bool, typer.Option("--rules", help="Run the built-in study that compares all rules.")
    ] = False,
    attacks: Annotated[
        bool, typer.Option("--attacks", help="Run the built-in study of robust rules under attack.")
    ] = False,
    seeds: Annotated[int | None, typer.Option(min=1, help="For a study: number of runs per variant.")] = None,
    folder: Annotated[
        str | None,
        typer.Option(help="For a study: folder of its runs, a path or a URL; default: runs/NAME."),
    ] = None,
    fresh: Annotated[
        bool, typer.Option("--fresh", help="For a study: repeat runs that have finished.")
    ] = False,
    ended: Annotated[
        bool, typer.Option("--ended", help="For a study: compare the finished runs without starting any.")
    ] = False,
    width: Width = None,
    xscale: Scale = None,
    yscale: Scale = None,
    xlim: Limits = None,
    ylim: Limits = None,
    xlabel: AxisLabel = None,
    ylabel: AxisLabel = None,
    title: Title = None,
    labels: Labels = None,
    redo: Annotated[
        list[str] | None,
        typer.Option(
            metavar="LABEL", help="For a study: repeat this variant alone, and set its old results aside."
        ),
    ] = None,
    context: typer.Context = None,  # pyright: ignore[reportArgumentType]
    details: Details = False,
) -> None:
    """Compare runs, or run and compare a study.

    Prints a table and draws a figure. In a study, a line is the mean over seeds, in a band from minimum to maximum.
    With `tune`, every variant is tuned first, and a second figure shows its result against the number of trials.
    Given a study's folder, it runs nothing: it prints the answer, and draws or exports what the options ask for.
    """
    preload("raysim.tuning.studies.study")
    from raysim._jobs.study.run_folders import study_root
    from raysim._report.print_job_report import print_job_summary
    from raysim._tools.open_job_folder import find_report
    from raysim.tuning import Study

    given, options = list(runs or []), view_options(xscale, yscale, xlim, ylim, xlabel, ylabel, title, labels)
    study = Study.of_rules(given, seeds) if rules else Study.of_attacks(given, seeds) if attacks else None
    study = study or _load_study_if_given(given, seeds)
    if redo and (study is None or ended or fresh):
        raise config_error(
            "--redo repeats one variant of a study (YAML). Use it without --ended and --fresh."
        )
    path = Path(out) if out else None
    is_paper = str(out).endswith("/")
    lacks_slash = bool(path and not (is_paper or path.suffix))
    source = context and context.get_parameter_source("against")
    has_against = bool(source and source.name != "DEFAULT")
    report = find_report(given[0]) if study is None and len(given) == 1 else None
    shown: StudyViews | None = study
    if report:
        views = {"metric": metric, "against": has_against, f"out {out}": is_paper, **options}
        shown = _open_folder(
            given[0],
            report,
            bool(out),
            views,
            {"seeds": seeds, "folder": folder, "fresh": fresh, "mode": mode},
        )
        if shown is None:
            _print_stored_report(report, path, width, details)
            return
    if shown is None:
        compare_runs(given, metric, _mode(mode), against, path, width, options)
        return
    if mode:
        raise config_error("--mode is not for a study. Give the direction in evaluation.better.")
    file = path if path and is_paper else figure_file(path, shown.name)
    inches = parse_width_inches(width) if width else None
    panels = _panels_from_options(shown, metric, tuple(against.split(",")), has_against)
    if study:
        _run_study(study, panels or (), folder or "auto", ended, fresh, redo or [])
    if (
        panels or not report
    ):  # the stored report of an earlier release has tests that its other files cannot give
        report = shown.report(panels)
    files = []
    try:
        if is_paper:
            files = [f"{out} ({len(shown.write(file, panels, inches, **options))} files)"]
        else:
            files = _write_figures(shown, panels, file, width, options)
    finally:  # a figure that cannot be drawn must not cost the answer
        heading = describe_written_files(files, study and study_root(folder or "auto", study.name))
        heading += [f"For a folder with all tables and figures, add a slash: --out {out}/"] * lacks_slash
        print_job_summary(report, heading, details)
    if study and study.tuning is not None and study.tuning.failed and not ended:
        raise typer.Exit(FAILED)


def verify(
    folder: Annotated[Path, typer.Argument(help="Folder of a finished study.")],
    label: Annotated[str, typer.Argument(help='The cell: a variant, or "VARIANT, CONDITION".')],
    overrides: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PATH=VALUE]...", help="Changes for this machine, such as data.root=data."),
    ] = None,
) -> None:
    """Repeat a cell of a study, and compare the numbers.

    This runs the copy of the code in the study's folder. The exit code is 1 if the numbers differ.
    """
    preload("raysim._jobs.study.rerun_table_cell")
    from raysim._jobs.study.rerun_table_cell import verify_cell

    if not verify_cell(expand_home(folder), label, overrides or [], typer.echo):
        raise typer.Exit(FAILED)


def _open_folder(
    folder: str, report: JobReport, has_out: bool, views: dict[str, Any], unusable: dict[str, Any]
) -> StudyViews | None:
    """Return the study in a folder, if more than its report is asked for. The last arguments are options by name."""
    if report.kind != "study":
        unusable = unusable | views
    if name := next(filter(unusable.get, unusable), None):
        raise config_error(f"--{name} does not apply to the folder of a {_NOUNS[report.kind]}.")
    if report.kind != "study" or not (has_out or any(views.values())):
        return None
    from raysim._tools.open_job_folder import find_study
    from raysim._tools.tuning_modules import study_views

    return study_views.StoredStudy(find_study(folder))


def _print_stored_report(report: JobReport, out: Path | None, width: str | None, details: bool) -> None:
    """Print the report of a folder. Its figure is written only on request, since the folder may be read-only."""
    from raysim._report.print_job_report import print_job_summary

    files = []
    if out:
        with figure_width_context(width) as fit:
            files.append(write_figure(fit(report.figure()), figure_file(out, report.name)))
    print_job_summary(report, describe_written_files(files), details)


def _write_figures(
    study: StudyViews, panels: tuple[Panel, ...] | None, file: Path, width: str | None, options: Options
) -> list[Path]:
    with figure_width_context(width) as fit:
        files = [write_figure(fit(study.figure(panels, **options)), file)]
        for name, figure in study.further_figures(panels).items():
            further = figure_file(file.with_stem(f"{file.stem}-{name}"), study.name)
            files.append(write_figure(fit(figure), further))
    return files


def _require_columns(study: Study, panels: tuple[Panel, ...]) -> None:
    """Refuse a column of --metric or --against that no run would have, before the runs."""
    from raysim._jobs.study.check_requested_columns import require_measured, runs_locally
    from raysim._jobs.study.curves_and_heat_maps import drawn_columns

    experiments = list(study.variants.values())
    if panels and study.tuning is not None:
        from raysim._tools.tuning_modules import study_tuning_phase

        experiments += study_tuning_phase.categorical_alternatives(study.tuning)
    may_run = all(map(runs_locally, experiments))  # a study that has ended must need no cluster
    require_measured({"--metric or --against": drawn_columns(panels, study.target)}, experiments, may_run)


def _panels_from_options(
    study: StudyViews, metric: str | None, against: tuple[str, ...], is_given: bool
) -> tuple[Panel, ...] | None:
    """Return the panels that the options ask for, or None for the study's; ``is_given`` if ``--against`` is."""
    from raysim._jobs.study.variants import Panel

    if metric:
        return (Panel(metric, study.panels[0].against if study.grid and not is_given else against),)
    return tuple(dict.fromkeys(Panel(panel.metric, against) for panel in study.panels)) if is_given else None


def _mode(mode: str | None) -> Mode | None:
    if mode not in (None, "max", "min"):
        raise config_error(f"--mode must be max or min, got {mode!r}.")
    return mode  # type: ignore[return-value]


def _load_study_if_given(given: list[str], seeds: int | None) -> Study | None:
    """The given study, or None if run folders are given."""
    if not given:
        raise config_error("Nothing to compare. Give run folders, a study (YAML), --rules or --attacks.")
    path = Path(given[0])
    if path.suffix.lower() not in (".yaml", ".yml"):
        return None
    return read_study(path, given[1:], seeds).anchored(expand_home(path).parent)


def compare_runs(
    folders: list[str],
    metric: str | None,
    mode: Mode | None,
    against: str,
    out: Path | None,
    width: str | None = None,
    options: Options | None = None,
) -> None:
    """Print a table of runs and draw their curves."""
    from rich.console import Console

    from raysim._report.headline_metric import default_headline_column, notes
    from raysim._report.run_tables import compare_cost_to_target, comparison_table

    metrics = tables(folders)
    said = () if metric else notes(metrics.values())
    metric = metric or default_headline_column(metrics.values())
    table = compare_cost_to_target(metrics, metric, mode)
    with figure_width_context(width) as fit:
        figure = fit(draw_runs(metrics, metric, against.split(","), options or {}))
        Console(highlight=False).print(replace(comparison_table(table, metric, mode), notes=said))
        save_figure_and_print(figure, figure_file(out, f"compare-{metric}"))


def _run_study(
    study: Study, panels: tuple[Panel, ...], folder: str, ended: bool, fresh: bool, redo: list[str]
) -> None:
    if ended:
        study.read(folder, tell=typer.echo)
        return
    _require_columns(study, panels)
    try:
        study.run(folder, fresh=fresh, redo=redo, progress=True)
    except KeyboardInterrupt as stop:
        typer.echo(stop)
        raise typer.Exit(STOPPED) from None

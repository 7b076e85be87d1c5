"""The command ``plot``, and the options of figures."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from raysim._core.warning_categories import MissingExperimentWarning
from raysim._tools.cli.output_files import Out, figure_file, save_figure_and_print, table_output_path
from raysim._tools.cli.read_experiments import config_error, expand_home, read
from raysim._tools.cli.read_runs import tables

if TYPE_CHECKING:
    from pandas import DataFrame

    from raysim._experiment.result import Result
    from raysim._report.notebook_figure import Figure
    from raysim._report.plot_options import Options

HEADLINE = "default: loss, or client_loss where clients use their own models"
Metric = Annotated[
    str | None, typer.Option(help=f"Metric to plot, such as accuracy or train_loss; {HEADLINE}.")
]

Width = Annotated[
    str | None, typer.Option(help="Width of the figure, such as 3.3in for a column of a paper, or 84mm.")
]
Scale = Annotated[str | None, typer.Option(help="Scale of the axis: linear or log.")]
Limits = Annotated[
    str | None,
    typer.Option(
        metavar="LOW,HIGH",
        help="Range of the axis, in the column's own unit (0.9 for 90 %); either end may be left out.",
    ),
]
AxisLabel = Annotated[str | None, typer.Option(help="Label of the axis, with its unit.")]
Title = Annotated[str | None, typer.Option(help="Title of the figure.")]
Labels = Annotated[
    list[str] | None,
    typer.Option(
        "--label",
        metavar="TEXT",
        help="Name of a line in the legend; repeat the option for each line, in order.",
    ),
]


def plot(
    runs: Annotated[
        list[str] | None, typer.Argument(help="Run folders (paths or URLs), or a sweep folder.")
    ] = None,
    metric: Metric = None,
    against: Annotated[
        str,
        typer.Option(help="Columns for the horizontal axis, one panel each, such as round,bits_up,seconds."),
    ] = "round",
    partition: Annotated[
        Path | None,
        typer.Option(
            help="Draw the partition of an experiment (YAML) instead: which client has which examples."
        ),
    ] = None,
    topology: Annotated[
        Path | None, typer.Option(help="Draw the topology of an experiment (YAML) instead.")
    ] = None,
    clock: Annotated[
        Path | None,
        typer.Option(help="Draw a timeline of the first rounds of a run or experiment (YAML) instead."),
    ] = None,
    devices: Annotated[
        Path | None, typer.Option(help="Draw the device speeds of an experiment (YAML) instead.")
    ] = None,
    clients: Annotated[
        str | None,
        typer.Option(help="Draw --metric for each client of this run (a folder) instead."),
    ] = None,
    out: Out = None,
    round: Annotated[
        int | None,
        typer.Option(help="Draw the clients of this round instead; the run must have `record: clients`."),
    ] = None,
    width: Width = None,
    no_title: Annotated[bool, typer.Option("--no-title", help="Leave out the title.")] = False,
    csv: Annotated[
        Path | None,
        typer.Option(help="Also write the data of the learning curves or of the round to this file (.csv)."),
    ] = None,
    xscale: Scale = None,
    yscale: Scale = None,
    xlim: Limits = None,
    ylim: Limits = None,
    xlabel: AxisLabel = None,
    ylabel: AxisLabel = None,
    title: Title = None,
    labels: Labels = None,
) -> None:
    """Draw learning curves, or figures of an experiment.

    For a sweep, each configuration gets one line: the mean over its seeds, with a band from minimum to maximum. Of
    more than ten, the best five are in colour. The metric is by default the one that the sweep ranks by.
    """
    instead = {"partition": partition, "topology": topology, "clock": clock, "devices": devices}
    experiments = [(kind, path) for kind, path in instead.items() if path is not None]
    if csv is not None and (clients is not None or experiments):
        raise config_error("--csv is for learning curves and --round. Leave it out here.")
    options = view_options(xscale, yscale, xlim, ylim, xlabel, ylabel, title, labels)
    if options and (clients is not None or experiments or round is not None):
        name = next(iter(options)).removesuffix("s")
        raise config_error(f"--{name} is for learning curves. Leave it out here.")
    table = csv and table_output_path(csv, ".csv", _HEADS[round is not None])
    with figure_width_context(width) as fit:
        if clients is not None:
            figure, file, numbers = *_of_clients(clients, metric or "loss", out), None
        elif experiments:
            figure, file, numbers = *_plot_experiment(*experiments[0], out), None
        elif not runs:
            raise config_error(
                "Nothing to plot. Give run folders, a sweep's folder, --clients RUN, or --partition, --topology, "
                "--clock or --devices with an experiment (YAML)."
            )
        elif round is not None:
            figure, file, numbers = _plot_round_clients(runs, round, out)
        else:
            figure, file, numbers = _plot_learning_curves(runs, metric, against.split(","), out, options)
        if no_title:
            figure.suptitle("").set_in_layout(False)
        if table is not None and numbers is not None:
            _write_plot_csv(numbers, table)
        save_figure_and_print(fit(figure), file)


_HEADS = ("run,", "round,client,examples,")
"""Headers of the learning-curve and round tables, used to recognise a file that raysim wrote."""
_UNITS = {"in": 1.0, "cm": 1 / 2.54, "mm": 1 / 25.4, "pt": 1 / 72.27}


@contextmanager
def figure_width_context(width: str | None) -> Iterator[Callable[[Figure], Figure]]:
    """Set the font size for a width, and yield a function that resizes a figure to that width."""
    from raysim._report.learning_curves import resize_figure_to_width, style_for_width

    if width is None:
        yield lambda figure: figure
        return
    inches = parse_width_inches(width)
    with style_for_width(inches):
        yield lambda figure: resize_figure_to_width(figure, inches)


def view_options(*values: Any) -> Options:
    """Return the options that are given, from values in the order of the fields of ``View``."""
    from raysim._report.plot_options import Options, View

    options: Any = {
        name: v for name, v in zip(Options.__annotations__, values, strict=True) if v not in (None, [])
    }
    for name in options.keys() & {"xlim", "ylim"}:
        try:
            low, high = (float(word) if word.strip() else None for word in options[name].split(","))
        except ValueError:
            raise config_error(
                f"--{name} must be LOW,HIGH, such as 0.1,2, or 0.1, for no upper limit; got {options[name]!r}."
            ) from None
        options[name] = low, high
    View.of(options)  # before a study runs
    return options


def _write_plot_csv(numbers: DataFrame, file: Path) -> None:
    from raysim._report.formatted_table import csv

    try:
        file.write_text(csv(numbers), encoding="utf-8")
    except OSError as error:
        raise config_error(f"The numbers cannot be written to {file}: {error}.") from None
    typer.echo(str(file))


def parse_width_inches(width: str) -> float:
    """Convert a width such as 3.3in to inches."""
    number, unit = width[:-2], width[-2:]
    try:
        inches = float(number) * _UNITS[unit]
    except (ValueError, KeyError):
        inches = 0.0
    if not 1 <= inches <= 40:
        raise config_error(
            f"--width must be between 1in and 40in, such as 3.3in, 8.4cm, 84mm or 240pt, got {width!r}."
        )
    return inches


def _plot_learning_curves(
    runs: list[str], metric: str | None, against: list[str], out: Path | None, options: Options
) -> tuple[Figure, Path, DataFrame]:
    """Learning curves of runs, or of a sweep's configurations, with their numbers."""
    from raysim._jobs.study import curves_and_heat_maps
    from raysim._report.column_formatting import is_cost_column
    from raysim._report.headline_metric import default_headline_column
    from raysim._report.learning_curves import COLOURS
    from raysim._report.run_tables import all_metric_tables

    lines, ranked, ranked_by = _read_sweep_metrics(runs[0]) if len(runs) == 1 else ({}, [], "")
    also = []
    if lines:
        if not metric:
            also = [default_headline_column(all_metric_tables(lines))]
            metric = ranked_by if ranked_by != "loss" and not is_cost_column(ranked_by) else also[0]
        pairs = [(metric, x) for x in against]
        if len(lines) > len(COLOURS) and "labels" not in options:
            figure = curves_and_heat_maps.draw_best_curves({n: lines[n] for n in ranked}, pairs, **options)
        else:
            figure = curves_and_heat_maps.draw_variant_curves(lines, pairs, **options)
    else:
        metrics_by_run = tables(runs)
        metric = metric or default_headline_column(metrics_by_run.values())
        figure = draw_runs(metrics_by_run, metric, against, options)
        lines = {name: [table] for name, table in metrics_by_run.items()}
    return figure, figure_file(out, metric), curves_and_heat_maps.curve_data(lines, [*against, *also, metric])


def draw_runs(runs: dict[str, DataFrame], metric: str, against: list[str], options: Options) -> Figure:
    """Draw the curves of runs, those of a study in its colours."""
    from raysim._jobs.study.colours import line_styles_by_folder
    from raysim._report.learning_curves import curves

    return curves(
        runs,
        metric,
        against,
        line_styles_by_folder([run.attrs.get("folder") for run in runs.values()]),
        **options,
    )


def _read_sweep_metrics(folder: str) -> tuple[dict[str, list[DataFrame]], list[str], str]:
    """Return a table for each seed by configuration, the configurations from best to worst, and the sweep's metric.

    All are empty for the folder of a run.
    """
    from raysim._report.headline_metric import is_ranked_by_client_metric, metrics_table
    from raysim._tools.tuning_modules import sweep_folder, sweep_metadata, table

    sweep = sweep_folder.Folder(expand_home(Path(folder)))
    if not sweep.exists and not (sweep.path / sweep_folder.VARIANTS).exists():
        return {}, [], ""
    sweep.text()  # for a sweep with variants, this says which folders to give
    runs = [
        run for run in sorted(sweep.runs(), key=lambda run: run.key) if run.rows and run.status != "failed"
    ]
    names = _configuration_labels({run.trial: run.values for run in runs})
    personal = is_ranked_by_client_metric(sweep.text())
    by_configuration: dict[str, list[DataFrame]] = {}
    for run in runs:
        by_configuration.setdefault(names[run.trial], []).append(metrics_table(run.rows, personal))
    if not by_configuration:
        raise config_error(f"No run of the sweep in {folder} has ended yet.")
    outline = sweep_metadata.SweepOutline.read(sweep.text())
    ranked = dict.fromkeys(names[trial] for trial in table.summary_table(runs, outline)["trial"])
    return by_configuration, list(ranked), outline.block.metric


def _configuration_labels(trials: dict[int, dict[str, Any]]) -> dict[int, str]:
    """Names of a sweep's configurations: "lr=0.1, steps=4"; or "FedProx" if they differ in such a part alone."""
    from raysim._experiment.config.list_fields import label

    words = {trial: list(values.values()) for trial, values in trials.items()}
    if all(len(values) == 1 and isinstance(values[0], str) for values in words.values()):
        short = {trial: values[0].partition("(")[0] for trial, values in words.items()}
        return (
            short if len(set(short.values())) == len(short) else {t: values[0] for t, values in words.items()}
        )
    return {trial: label(values) for trial, values in trials.items()}


def _plot_experiment(kind: str, path: Path, out: Path | None) -> tuple[Figure, Path]:
    """A figure of an experiment, given as a YAML file or a run's folder."""
    from raysim._coordinator.experiment_figures import draw_experiment, draw_run_setup
    from raysim._experiment.storage import provenance, read_run_folder
    from raysim._experiment.storage.find_moved_files import forbid_run_folder_imports

    run = expand_home(path).is_dir()
    name = f"{path.name if run else path.stem}-{kind}"
    file = figure_file(out, name)
    place = expand_home(path)
    if not run:
        return draw_experiment(kind, read(path), name), file
    with forbid_run_folder_imports(place):
        if not (place / "run.json").exists():
            return draw_experiment(kind, read(path / "experiment.yaml"), name), file
        return draw_run_setup(
            kind,
            place,
            lambda: provenance.parse_experiment(read_run_folder.read_experiment(place), place),
            name,
        ), file


def _read_result_without_code(run: str) -> Result:
    from raysim._core.user_code.import_paths import forbid_user_imports
    from raysim._experiment.result import Result

    with warnings.catch_warnings(), forbid_user_imports("is code."):
        warnings.simplefilter("ignore", MissingExperimentWarning)
        return Result.read(run)


def _of_clients(run: str, metric: str, out: Path | None) -> tuple[Figure, Path]:
    from raysim._coordinator.experiment_figures import draw_per_client_metric

    result = _read_result_without_code(run)
    return draw_per_client_metric(result.clients, metric, run, result.label), figure_file(
        out, f"{result.label}-clients"
    )


def _plot_round_clients(runs: list[str], round: int, out: Path | None) -> tuple[Figure, Path, DataFrame]:
    from raysim._report.figures.client_figures import draw_round_diagnostics

    if len(runs) > 1:
        raise config_error(f"--round draws the clients of one run, got {len(runs)}.")
    result = _read_result_without_code(runs[0])
    clients, file = result.cohort(round), figure_file(out, f"{result.label}-round-{round}")
    if clients.empty:
        raise config_error(f"Round {round} of {result.label} was skipped: no client was available in time.")
    return (
        draw_round_diagnostics(clients, f"{result.label}, round {round}: {len(clients)} clients"),
        file,
        clients,
    )

"""The command ``papers``: test the claims of papers."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from raysim.cli.common import STOPPED, config_error
from raysim.cli.files import figure_file, save, target
from raysim.report.output import tolerate_closing

if TYPE_CHECKING:
    from tuning.papers import Paper, Results, Size


@tolerate_closing()
def papers(
    names: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[NAME | FILE.py]...", help="Papers to test. Default: all in examples/papers."
        ),
    ] = None,
    data: Annotated[
        Path | None, typer.Option(help="Folder with MNIST or CIFAR, to use instead of the small data sets.")
    ] = None,
    full: Annotated[bool, typer.Option("--full", help="The same as --scale paper.", hidden=True)] = False,
    short: Annotated[bool, typer.Option("--short", help="The same as --scale short.", hidden=True)] = False,
    seeds: Annotated[
        int | None,
        typer.Option(min=1, help="Seeds for each experiment. Default: the number in the paper's file."),
    ] = None,
    write: Annotated[
        Path | None,
        typer.Option(help="Run nothing; write the experiments to this folder as YAML files."),
    ] = None,
    folder: Annotated[
        Path, typer.Option(help="Folder that keeps finished runs, so that the command can continue.")
    ] = Path("runs/papers"),
    fresh: Annotated[bool, typer.Option("--fresh", help="Compute finished runs again.")] = False,
    published: Annotated[
        bool,
        typer.Option(
            "--published", help="Test examples/published instead, on MNIST and CIFAR-10. Needs --data."
        ),
    ] = False,
    scale: Annotated[
        Literal["short", "usual", "paper"] | None,
        typer.Option(
            help="short: a trial of seconds, too short for verdicts. usual (the default): small problems, minutes "
            "each. paper: full scale, for GPUs; with --data, on the real data sets."
        ),
    ] = None,
    check: Annotated[
        bool,
        typer.Option(
            "--check", help="Only try each experiment on a few examples, and predict how long it takes."
        ),
    ] = False,
) -> None:
    """Test the claims of papers: print a table of verdicts and draw a figure for each.

    If all papers run with their usual scale and seeds, the results also replace those in docs/papers.md. Without that
    page, they go to a page of their own in the folder examples.
    """
    from raysim.tuning import papers as claims

    asked_for = {"paper" if full else None, "short" if short else None, scale} - {None}
    if len(asked_for) > 1:
        raise config_error("--full means --scale paper, and --short means --scale short. Use one of them.")
    chosen = next(iter(asked_for), None) or "usual"
    paper_files = claims.paper_files
    results_page = claims.results_page
    size = claims.Size("full" if chosen == "paper" else chosen, data)
    source = paper_files.PUBLISHED if published else paper_files.FOLDER
    files = paper_files.find_papers(names or [], source)
    if chosen == "paper" and data is not None:
        files = {name: paper_files.at_scale(file) for name, file in files.items()}
    asked = {name: paper_files.read(file) for name, file in files.items()}
    if write is not None:
        _write(asked, size, write)
    if check:
        _check(asked, size, seeds)
    if write is not None or check:
        return
    whole = not names and size == claims.Size(data=data if published else None) and seeds is None
    page = target(results_page.file_for(source), ".md", results_page.SIGN) if whole else None
    place = source if whole else None
    results = dict(_results(asked, size, seeds, place, folder, fresh))
    if page is not None:
        results_page.write(page, source, results)
        typer.echo(str(page))


def _results(
    asked: dict[str, Paper], size: Size, seeds: int | None, place: Path | None, folder: Path, fresh: bool
) -> Iterator[tuple[str, Results]]:
    """Test papers one by one; print and draw the results."""
    from rich.console import Console

    from raysim.report.units import duration
    from raysim.tuning import run_cache

    pictures = {name: figure_file(place / f"{name}.png" if place else None, name) for name in asked}
    for name, paper in asked.items():
        typer.echo(f"\n{name}: {paper.about.strip().splitlines()[0]}")
        try:
            result = paper.run(size, run_cache.RunCache(folder / name, fresh, typer.echo), seeds)
        except KeyboardInterrupt:
            typer.echo("Stopped. Repeat the command to continue.", err=True)
            raise typer.Exit(STOPPED) from None
        Console(highlight=False).print(result.table())
        if len(result.runs) == 1 and any(f.answer == "inconclusive" for f in result.findings):
            typer.echo("One seed gives no interval, and so no verdict. Use --seeds 5 or more.")
        typer.echo(f"in {duration(result.seconds)}")
        save(result.figure(), pictures[name])
        yield name, result


def _check(asked: dict[str, Paper], size: Size, seeds: int | None) -> None:
    """Try all experiments and print their predicted time; exit with 1 if any failed."""
    from rich.console import Console

    from raysim.planning import dry_run

    found = {}
    for name, paper in asked.items():
        tell = lambda line, name=name: typer.echo(f"{name}: {line}", err=True)
        found[name] = dry_run.dry_run(paper.experiments(size), tell), seeds or paper.seeds_at(size)
    Console(highlight=False).print(dry_run.table(found))
    typer.echo("Times on an H200 come from counted operations. No GPU was measured.")
    failed = [(name, *item) for name, (tried, _) in found.items() for item in tried.failed.items()]
    if failed:
        name, label, error = failed[0]
        typer.echo(
            f"Failed, and left out of the times: {len(failed)}. First {name}, {label}: {error}", err=True
        )
        raise typer.Exit(1)


def _write(asked: dict[str, Paper], size: Size, folder: Path) -> None:
    """Write the experiments of papers with their first seeds."""
    from raysim.stored import origin
    from raysim.study.run_folders import slugs

    for name, paper in asked.items():
        (folder / name).mkdir(parents=True, exist_ok=True)
        experiments = paper.experiments(size)
        names = slugs(list(experiments))
        for label, experiment in experiments.items():
            file = folder / name / f"{names[label]}.yaml"
            file.write_text(origin.experiment_text(experiment), encoding="utf-8")
            typer.echo(str(file))

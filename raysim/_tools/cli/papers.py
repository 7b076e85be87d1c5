"""The command ``papers``: test the claims of papers."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from raysim._report.broken_pipe import ignore_broken_pipes
from raysim._tools.cli.output_files import figure_file, save_figure_and_print, table_output_path
from raysim._tools.cli.read_experiments import STOPPED

if TYPE_CHECKING:
    from tuning.papers import Paper, Results, Size


@ignore_broken_pipes()
def papers(
    names: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[NAME | FILE.py]...", help="Papers to test. Default: all in examples/papers."
        ),
    ] = None,
    data: Annotated[
        Path | None,
        typer.Option(
            help="Folder with MNIST and CIFAR-10, or for their download. Without it, small data sets are used."
        ),
    ] = None,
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
            help="short: a trial of seconds, too short for verdicts. usual (the default): minutes each, and with "
            "--data up to three hours. paper: full scale, for GPUs; with --data, on the real data sets."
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

    With the usual scale and seeds, results also replace those in examples/papers/README.md: a main paper's if it ran
    with --data, and the others' if all papers ran. Without that page, they go to the folder examples.
    """
    if TYPE_CHECKING:  # type checkers know these files by their folder only
        from tuning import papers as claims
    else:
        from raysim.tuning import papers as claims

    chosen = scale or "usual"
    paper_files = claims.read_paper_files
    results_page = claims.results_page
    size = claims.Size("full" if chosen == "paper" else chosen, data)
    source = paper_files.PUBLISHED if published else paper_files.FOLDER
    files = paper_files.find_papers(names or [], source)
    if chosen == "paper" and data is not None:
        files = {name: paper_files.full_scale_paper_file(file) for name, file in files.items()}
    asked = {name: paper_files.read(file) for name, file in files.items()}
    if write is not None:
        _write_paper_studies(asked, size, write)
    if check:
        _dry_run_papers(asked, size, seeds)
    if write is not None or check:
        return
    is_usual = size.name == "usual" and seeds is None
    whole = is_usual and not names and (published or data is None)
    page = (
        table_output_path(results_page.results_page_path(source), ".md", results_page.SIGN) if whole else None
    )
    counted = [name for name in asked if is_usual and not asked[name].lacks_data(size)]
    apart = [name for name in counted if results_page.has_paper_section(files[name])]
    listed = [name for name in counted if whole and name not in apart]
    pictures = {
        name: figure_file(files[name].with_suffix(".png") if name in apart + listed else None, name)
        for name in asked
    }
    results = {}
    for name, paper in asked.items():
        results[name] = _test(name, paper, size, seeds, folder / name, fresh)
        save_figure_and_print(results[name].figure(), pictures[name])
        if name in apart:
            results_page.write_paper_section(files[name], results[name])
            typer.echo(str(results_page.PAGE))
    if page is not None:
        results_page.write(page, source, {name: results[name] for name in listed})
        typer.echo(str(page))


def _test(name: str, paper: Paper, size: Size, seeds: int | None, folder: Path, fresh: bool) -> Results:
    """Test a paper, and print its results."""
    from rich.console import Console

    from raysim._experiment.storage.job_lock import lock_job_folder
    from raysim._report.column_formatting import duration
    from raysim._tools.tuning_modules import run_cache

    typer.echo(f"\n{name}: {paper.about.strip().splitlines()[0]}")
    try:
        with lock_job_folder(folder, "paper", may_only_read=not fresh):
            result = paper.run(size, run_cache.RunCache(folder, fresh, progress=True), seeds)
    except KeyboardInterrupt:
        typer.echo("Stopped. Repeat the command to continue.", err=True)
        raise typer.Exit(STOPPED) from None
    Console(highlight=False).print(result.table())
    if len(result.runs) == 1 and any(f.answer == "inconclusive" for f in result.findings):
        typer.echo("One seed gives no interval, and so no verdict. Use --seeds 5 or more.")
    if paper.lacks_data(size):
        typer.echo(
            "Short runs on digits stood in for MNIST or CIFAR-10, so those rows are no verdicts. For the real test, "
            "add --data DIR; missing data are downloaded there."
        )
    typer.echo(f"in {duration(result.seconds)}")
    return result


def _dry_run_papers(asked: dict[str, Paper], size: Size, seeds: int | None) -> None:
    """Try all experiments and print their predicted time; exit with 1 if any failed."""
    from rich.console import Console

    from raysim._tools.planning import paper_dry_run

    found = {}
    for name, paper in asked.items():
        tell = lambda line, name=name: typer.echo(f"{name}: {line}", err=True)
        runs = seeds or paper.seeds_at(size)
        if not paper.studies:
            found[name] = paper_dry_run.dry_run(paper.experiments(size), tell), runs
        for study in paper.studies:
            found[study.path.stem] = (
                paper_dry_run.dry_run(study.experiments(size), tell),
                runs + study.tuning_runs(size),
            )
    Console(highlight=False).print(paper_dry_run.dry_run_table(found))
    typer.echo("Times on an H200 come from counted operations. No GPU was measured.")
    failed = [(name, *item) for name, (tried, _) in found.items() for item in tried.failed.items()]
    if failed:
        name, label, error = failed[0]
        typer.echo(
            f"Failed, and left out of the times: {len(failed)}. First {name}, {label}: {error}", err=True
        )
        raise typer.Exit(1)


def _write_paper_studies(asked: dict[str, Paper], size: Size, folder: Path) -> None:
    """Write the studies of papers, or their experiments with the first seeds."""
    from raysim._experiment.storage import provenance
    from raysim._jobs.study.folder_names import folder_names_by_label

    for name, paper in asked.items():
        (folder / name).mkdir(parents=True, exist_ok=True)
        experiments = {} if paper.studies else paper.experiments(size)
        texts = {
            slug: provenance.experiment_text(experiments[label])
            for label, slug in folder_names_by_label(list(experiments)).items()
        }
        texts |= {study.path.stem: study.text(size) for study in paper.studies}
        for stem, text in texts.items():
            file = folder / name / f"{stem}.yaml"
            file.write_text(text, encoding="utf-8")
            typer.echo(str(file))

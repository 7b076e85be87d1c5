"""The commands ``export`` and ``check``, which do what ``Result.save`` and ``raysim.check`` do."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from raysim._tools.cli.read_experiments import FAILED, expand_home, read, read_study, text

if TYPE_CHECKING:
    from raysim._experiment.result import Result

Client = Annotated[
    str | None,
    typer.Option(
        help="Whose model, after a run with personal layers or models: a client's name, else its number from 0, or "
        "server."
    ),
]


def parse_client(word: str | None, result: Result) -> int | str | None:
    """Return the client that ``--client`` means. A client's name wins over a number."""
    names = (result.data_notes.get("clients") or {}) if "features" in result.data_notes else {}
    is_number = word is not None and word.isdecimal() and word not in names.get("names", ())
    return int(word) if word and is_number else word


def export(
    folder: Annotated[str, typer.Argument(help="Folder of the run, a path or a URL (s3://...).")],
    out: Annotated[
        Path,
        typer.Argument(
            help="A file that ends in .safetensors, .pt2 or .onnx. Or a new folder, for a model of a table, "
            "adapters or a language model."
        ),
    ],
    client: Client = None,
    tuned: Annotated[
        bool, typer.Option("--tuned", help="Save the client's model after its fine-tuning.")
    ] = False,
) -> None:
    """Save a run's trained model for use without raysim.

    What is written is first loaded by its reader, and compared with the network.
    """
    from raysim._experiment.result import Result

    result = Result.read(folder)
    result.save(expand_home(out), client=parse_client(client, result), tuned=tuned)
    typer.echo(str(out))


def check(
    experiment: Annotated[Path, typer.Argument(help="Experiment or study as YAML.")],
    overrides: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PATH=VALUE]...", help="Overrides, such as rule=my_rules:Mine."),
    ] = None,
    skip: Annotated[
        list[str] | None,
        typer.Option(help="An invariant that the method breaks on purpose; repeat the option for each."),
    ] = None,
) -> None:
    """Check that your components keep raysim's invariants.

    A small copy of the experiment runs in several ways that must agree. The exit code is 1 if they do not. Of a study,
    each variant with your own components is checked.
    """
    from raysim._experiment import config
    from raysim._tools import check as checking

    if "study" in config.read(text(experiment), overrides or ()):
        variants = read_study(experiment, overrides).variants
        own = {label: each for label, each in variants.items() if checking.own_parts(each)}
        checked = {f"{label}:\n": each for label, each in (own or variants).items()}
    else:
        checked = {"": read(experiment, overrides)}
    holds = True
    for heading, simulation in checked.items():
        report = checking.check(simulation, skip=skip or (), raises=False)
        typer.echo(f"{heading}{report!r}")
        holds = holds and bool(report)
    if not holds:
        raise typer.Exit(FAILED)

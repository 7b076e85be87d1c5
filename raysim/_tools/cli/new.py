"""The ``new`` command, which writes a first experiment for a user's data."""

from __future__ import annotations

import contextlib
import shlex
from pathlib import Path
from typing import Annotated

import typer

from raysim._core.files.check_folder_names import command
from raysim._core.files.install_paths import PACKAGE
from raysim._tools.cli.read_experiments import config_error, expand_home
from raysim._tools.cli.tokenize import periodic_progress_printer


def new(
    data: Annotated[
        Path | None,
        typer.Argument(
            help="A table, a folder of tables, images or LEAF, a text, documents, tokens, or arrays (.npz)."
        ),
    ] = None,
    out: Annotated[
        Path | None,
        typer.Option(help="Experiment file to write; default: DATA.yaml or quickstart.yaml, here."),
    ] = None,
    target: Annotated[
        str | None,
        typer.Option(
            help="The column to predict, by name or by number from 1 (-1 is the last), or one class's folder of "
            "images; default: a guess."
        ),
    ] = None,
    clients: Annotated[
        str | None,
        typer.Option(
            help="The column that names the clients, the word file for a client for each file, one client's folder of "
            "images, or a number of clients to split the data among at random; default: a guess."
        ),
    ] = None,
    text: Annotated[
        list[str] | None,
        typer.Option(
            help="A table's column of free text to predict from (repeat it for several), or none; for a language "
            "model, the column of documents; default: a guess."
        ),
    ] = None,
    encoder: Annotated[
        str | None,
        typer.Option(
            help="The pretrained network for that text: its name on the Hugging Face hub, or its folder; default: a "
            "small one."
        ),
    ] = None,
    tokenizer: Annotated[
        str | None,
        typer.Option(
            help="Train a language model with this tokenizer: its name on the Hugging Face hub, its folder or its "
            "tokenizer.json; default: GPT-2's, if the data are documents without labels."
        ),
    ] = None,
) -> None:
    """Write a first experiment for your data, with comments.

    Without data, write the quick start.
    """
    if data is None:
        if tokenizer:
            raise config_error("--tokenizer needs data: raysim new DOCUMENTS --tokenizer NAME.")
        if text or encoder:
            raise config_error("--text and --encoder need data: raysim new DATA --text COLUMN.")
        if target is not None or clients is not None:
            raise config_error("--target and --clients need data: raysim new DATA --target COLUMN.")
        file = _unused_output_path(out, "quickstart")
        example = (PACKAGE / "_tools/new_experiment/quickstart.yaml").read_text(encoding="utf-8")
        _write_experiment_file(
            file, example.replace("examples/quickstart.yaml", " ".join(shlex.quote(str(file)).splitlines()))
        )
        _write_schema(file)
        typer.echo(f"1,000 clients learn to read digits. Run it: {command('run', file)}")
        return
    from raysim._coordinator.prepare import prepare
    from raysim._experiment.experiment_file import read_file
    from raysim._tools.new_experiment.proposing import propose

    data = expand_home(data)
    file = _unused_output_path(out, data.resolve().name.partition(".")[0] or "experiment")
    draft = propose(
        data,
        file.resolve().parent,
        target,
        clients,
        text or (),
        encoder,
        tokenizer,
        periodic_progress_printer(),
    )
    _write_experiment_file(file, draft.text(str(file)))
    try:
        prepare(read_file(file))
    except BaseException:
        file.unlink()
        raise
    _write_schema(file)
    typer.echo("\n".join(draft.report()))
    typer.echo(f"To choose otherwise, edit {file}, or delete it and give --target or --clients.")
    typer.echo(f"Run it: {command('run', file)}")


def _unused_output_path(out: Path | None, name: str) -> Path:
    """Return the file to write, which must not exist."""
    file = expand_home(out) if out else Path(f"{name}.yaml")
    if file.exists():
        raise config_error(f"{file} exists. Choose another file with --out, or delete it.")
    return file


def _write_experiment_file(file: Path, text: str) -> None:
    from raysim._tools.describe import json_schema

    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json_schema.LINK + text, encoding="utf-8")
    except OSError as error:
        raise config_error(
            f"{file} cannot be written: {error.strerror}. Choose another file with --out."
        ) from None


def _write_schema(file: Path) -> None:
    """Write the schema beside an experiment, so that editors complete and check its fields."""
    from raysim._tools.describe import json_schema

    with contextlib.suppress(OSError):  # the experiment runs without it
        file.with_name(json_schema.FILE).write_text(json_schema.schema_text(), encoding="utf-8")

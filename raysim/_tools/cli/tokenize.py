"""The ``tokenize`` command, which turns documents into shards for ``Corpus``."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated

import typer

from raysim._core.files.check_folder_names import command
from raysim._tools.cli.read_experiments import expand_home

_SECONDS = 5  # between two lines of progress


def tokenize(
    documents: Annotated[
        list[str],
        typer.Argument(help="Files of text, JSON Lines or Parquet, their folders, or patterns."),
    ],
    out: Annotated[Path, typer.Option(help="Folder to write, or to continue.")] = Path("tokens"),
    tokenizer: Annotated[
        str | None,
        typer.Option(
            help="Its name on the Hugging Face hub, its folder or its tokenizer.json; default: that of the folder, "
            "or else openai-community/gpt2."
        ),
    ] = None,
    text: Annotated[
        str | None, typer.Option(help="The key or column that has the documents; default: text.")
    ] = None,
) -> None:
    """Tokenise documents for a language model.

    The folder holds shards for Corpus, and the tokenizer. After an interruption, the same command continues.
    """
    from raysim.data.tokens import tokenizing

    record = tokenizing.tokenize(documents, expand_home(out), tokenizer, text, periodic_progress_printer())
    parts = ", ".join(f"{count:,} {part}" for part, count in record.tokens.items())
    typer.echo(f"{out} has {record.documents:,} documents. Tokens: {parts}.")
    typer.echo(f"Tokenizer: {record.tokenizer}, with a vocabulary of {record.vocabulary:,}.")
    typer.echo(f"Write an experiment: {command('new', out)}")


def periodic_progress_printer() -> Callable[[str], None]:
    """Return a function that prints a line every few seconds, also into the log of a batch job."""
    due = 0.0

    def show(line: str) -> None:
        nonlocal due
        if time.monotonic() >= due:
            due = time.monotonic() + _SECONDS
            typer.echo(line, err=True)

    return show

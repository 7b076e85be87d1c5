"""The command line. ``help_texts.py`` lists the commands by purpose.

Each command is a small function that imports what it needs when it is called, so that ``--help`` stays quick.
"""

from __future__ import annotations

import io
import json
import os
import sys
import warnings
from importlib.metadata import distribution
from typing import Annotated, Any

import typer

from raysim._tools.cli.cluster_jobs import fetch, logs, runs, slurm, status, stop, submit
from raysim._tools.cli.compare import compare, verify
from raysim._tools.cli.describe_doctor_bench import BenchCommand, bench, describe, doctor
from raysim._tools.cli.export_and_check import check, export
from raysim._tools.cli.help_texts import Command, Program, WrapperCommand, suggest_sweep
from raysim._tools.cli.new import new
from raysim._tools.cli.papers import papers
from raysim._tools.cli.plan import plan
from raysim._tools.cli.plot import plot
from raysim._tools.cli.predict import predict
from raysim._tools.cli.run import resume, run
from raysim._tools.cli.serve_and_report import report, serve
from raysim._tools.cli.sweep_and_regimes import regimes, sweep
from raysim._tools.cli.tokenize import tokenize

app = typer.Typer(
    cls=Program,
    help="Simulate distributed and federated optimisation with thousands of clients.\n\n"
    "Begin with `raysim new`, which writes a first experiment and says how to run it. `raysim COMMAND --help` ends "
    "with an example.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)
COMMANDS = (
    *(new, run, resume, tokenize, compare, verify, sweep, regimes, papers),
    *(plot, serve, report, predict, export, describe, doctor, check, bench, plan),
    *(submit, runs, status, logs, stop, fetch, slurm),
)


def _print_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"raysim {_installed_version()}")
        raise typer.Exit


def _installed_version() -> str:
    """Return the installed version, with the commit if pip recorded one."""
    package = distribution("raysim")
    source = json.loads(package.read_text("direct_url.json") or "{}")
    commit = source.get("vcs_info", {}).get("commit_id", "")
    return f"{package.version} (commit {commit[:12]})" if commit else package.version


@app.callback()
def _options(
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Print the version.")
    ] = False,
) -> None:
    """Options before the command."""


for command in COMMANDS:
    app.command(cls={bench: BenchCommand, slurm: WrapperCommand}.get(command, Command))(command)


def _format_warning(message: Any, *_: Any, **__: Any) -> str:
    return f"warning: {message}\n"


def _print_short_traceback(_: object, error: BaseException, __: object) -> None:
    from raysim._core.user_code.user_error_tracebacks import short_traceback

    typer.echo(short_traceback(error), err=True)


def _repair_standard_streams() -> None:
    """Redirect closed streams (``2>&-``) to /dev/null, so that the next opened file does not take their place."""
    for number in (0, 1, 2):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)
    for stream in (sys.stdout, sys.stderr):  # replace characters that the terminal cannot show
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="replace")


def main(arguments: list[str] | None = None) -> None:
    """Run the command line.

    Args:
        arguments: used instead of ``sys.argv``.
    """
    warnings.formatwarning = _format_warning
    _repair_standard_streams()
    try:
        app(arguments)
    except Exception as error:
        from raysim._tools.submit.job_entrypoint import exit_code

        code = exit_code(error)
        if code is None:
            sys.excepthook = _print_short_traceback
            raise
        hint = suggest_sweep(sys.argv[1:] if arguments is None else arguments, str(error))
        typer.echo(f"raysim: {error}{hint}", err=True)
        sys.exit(code)

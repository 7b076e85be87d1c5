"""Output files of commands. A user's own files are never overwritten."""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from raysim._report.broken_pipe import SIGN
from raysim._tools.cli.read_experiments import config_error, expand_home

if TYPE_CHECKING:
    from raysim._report.notebook_figure import Figure

Out = Annotated[Path | None, typer.Option(help="Output file for the figure (.png, .pdf, .svg).")]

_UNSIGNED = b"atplotlib v"
"""Metadata of any Matplotlib figure. Earlier releases added no mark of their own."""

_CREATOR: dict[str, Any] = {"metadata": {"Creator": SIGN}}
_SIGNED: dict[str, dict[str, Any]] = {
    ".png": {"metadata": {"Software": SIGN}},
    ".pdf": _CREATOR,
    ".svg": _CREATOR,
    ".eps": _CREATOR,
    ".ps": _CREATOR,
    ".jpg": {"pil_kwargs": {"comment": SIGN}},
    ".jpeg": {"pil_kwargs": {"comment": SIGN}},
}
"""Metadata field of the marker, by file type. Figures of other types are never overwritten."""


def figure_file(out: Path | None, name: str) -> Path:
    """Return the path for a figure. It may raise, so call it before any long computation.

    Args:
        out: the file that the user chose, if any.
        name: default name without an extension. A number is added if one of the user's files has that name.

    Raises:
        ConfigError: the file cannot be written, or belongs to the user.
    """
    if out is not None:
        return _check_figure_file(expand_home(out))
    name = name.replace("/", "-")
    first = Path(f"{name}.png")
    if _is_safe_to_overwrite(first):
        return first
    free = next(filter(_is_safe_to_overwrite, (Path(f"{name}-{i}.png") for i in itertools.count(2))))
    old = f" If an earlier release drew it, replace it: --out {first}" * (
        _UNSIGNED in _read_bytes_or_empty(first)
    )
    typer.echo(f"{first} has no raysim marker and is not replaced; the figure goes to {free}.{old}", err=True)
    return free


def _check_figure_file(file: Path) -> Path:
    from matplotlib.backend_bases import FigureCanvasBase

    known = FigureCanvasBase.get_supported_filetypes()
    file = file if file.suffix else file.with_name(f"{file.name}.png")
    if file.suffix[1:].lower() not in known:
        raise config_error(
            f"The figure cannot be written to {file}: its extension is no image format. Known: {', '.join(known)}."
        )
    require_parent_folder(file)
    if not _is_safe_to_overwrite(file) and _UNSIGNED not in _read_bytes_or_empty(file):
        raise config_error(
            f"{file} exists, and no command of raysim drew it. Choose another file, or delete that one first."
        )
    return file


def require_parent_folder(file: Path) -> None:
    """Refuse a file in a folder that does not exist."""
    if not file.parent.is_dir():
        raise config_error(f"There is no folder {file.parent} to write {file.name} into. Create it first.")


def _is_safe_to_overwrite(file: Path) -> bool:
    """Return True if the file does not exist or raysim drew it."""
    return not file.exists() or SIGN.encode() in _read_bytes_or_empty(file)


def _read_bytes_or_empty(file: Path) -> bytes:
    """The content of a file, or b"" if it cannot be read."""
    try:
        return file.read_bytes()
    except OSError:
        return b""


def save_figure_and_print(figure: Figure, file: Path) -> None:
    """Write a figure, and print the file's name."""
    typer.echo(str(write_figure(figure, file)))


def write_figure(figure: Figure, file: Path) -> Path:
    """Write a figure, and return its file."""
    from raysim._core.files.atomic_writes import staged_file

    with staged_file(file) as new:
        try:
            figure.savefig(new, dpi=150, **_SIGNED.get(file.suffix.lower(), {}))
        except (OSError, ValueError) as error:
            raise config_error(f"The figure cannot be written to {file}: {error}.") from None
    return file


def table_output_path(file: Path, ending: str, known: str) -> Path:
    """Return the path for a command's table, with ``~`` expanded. It must be new or written by the same command.

    Args:
        file: the path that the user gave.
        ending: the file extension.
        known: text that every file written by the command contains.

    Raises:
        ConfigError: the file belongs to the user, or its folder does not exist.
    """
    file = expand_home(file)
    require_parent_folder(file)
    if file.exists() and not (file.suffix.lower() == ending and known.encode() in _read_bytes_or_empty(file)):
        raise config_error(
            f"{file} exists, and this command did not write it. Choose another file, or delete that one first."
        )
    return file

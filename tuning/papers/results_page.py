"""Write the results of all papers into a page.

The manual's page has marked parts for each folder of papers: an overview, and a section for each paper. Only these are
replaced. Where there is no such page, the results get one of their own beside that folder.
"""

from __future__ import annotations

import os
import platform
import re
from collections.abc import Mapping
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path

import torch

from raysim.core.plugin import ConfigError
from raysim.engine.machine.kernels import processor
from raysim.files.staging import staged_file

from .paper import Results
from .paper_files import PUBLISHED

MANUAL = Path("docs") / "papers.md"
SIGN = "<!-- written by `raysim papers`"
"""Beginning of every mark, by which the command knows a page that it may write to."""
PARTS, END = ("overview", "sections"), "<!-- end -->"


def file_for(folder: Path) -> Path:
    """Return the page for the results of a folder of papers."""
    if MANUAL.is_file() and _has_parts(MANUAL.read_text(encoding="utf-8", errors="replace"), folder):
        return MANUAL
    return (folder.parent / ("PUBLISHED" if folder == PUBLISHED else "RESULTS")).with_suffix(".md")


def write(page: Path, folder: Path, results: Mapping[str, Results]) -> None:
    """Replace the marked parts of a page, or write a whole page if it has none.

    Args:
        page: the file, from ``file_for``.
        folder: the folder with the papers and their figures.
        results: results by name of the paper.

    Raises:
        ConfigError: the page cannot be written.
    """
    text = page.read_text(encoding="utf-8") if page.exists() else ""
    if not _has_parts(text, folder):
        if page == MANUAL:  # it was edited while the experiments ran
            raise ConfigError(
                f"{page} has lost its marks for the results. Restore them and repeat the command."
            )
        text = _empty_page(folder)
    figures = Path(os.path.relpath(folder, page.parent)).as_posix()
    sections = [_section(name, result, f"{figures}/{name}.png") for name, result in results.items()]
    for part, content in zip(PARTS, (_overview(folder, results), "\n\n".join(sections)), strict=True):
        new = f"{_mark(folder, part)}\n\n{content}\n\n{END}"
        text = _pattern(folder, part).sub(lambda _, new=new: new, text, count=1)
    with staged_file(page) as staged:
        staged.write_text(text, encoding="utf-8")


def _mark(folder: Path, part: str) -> str:
    return f"{SIGN}: {part} of {folder.as_posix()} -->"


def _pattern(folder: Path, part: str) -> re.Pattern[str]:
    """A part with its two marks. If its end is missing, the end of the next part does not count."""
    return re.compile(f"{re.escape(_mark(folder, part))}(?:(?!{SIGN}).)*?{END}", re.S)


def _has_parts(text: str, folder: Path) -> bool:
    return all(_pattern(folder, part).search(text) for part in PARTS)


def _empty_page(folder: Path) -> str:
    note = "Values have 95 % bootstrap intervals over seeds; with five seeds or fewer these tend to be too narrow."
    return "\n\n".join(["# Papers", note, *(f"{_mark(folder, part)}{END}" for part in PARTS)]) + "\n"


def _overview(folder: Path, results: Mapping[str, Results]) -> str:
    command = "raysim papers" + " --published --data DIR" * (folder == PUBLISHED)
    software = f"raysim {version('raysim')}, PyTorch {torch.__version__}, Python {platform.python_version()}"
    verdict = lambda paper: paper.summary or paper.about.strip().splitlines()[0]
    rows = [
        f"| [{name}](#{name}) | {verdict(r.paper)} | {r.answer.rstrip('.')} |" for name, r in results.items()
    ]
    made = f"Computed by `{command}` with {software}, on {processor()}."
    return "\n".join(["| paper | verdict | count |", "| --- | --- | --- |", *rows, "", made])


def _section(name: str, results: Results, figure: str) -> str:
    before, _, after = results.paper.about.strip().partition("\n\nResult: ")
    claim, _, setup = before.partition("\n")
    seeds = len(results.runs)
    table = replace(results.table(), title=f"With {seeds} seed{'s' * (seeds != 1)}:").markdown()
    paragraphs = f"### {name}", f"**{claim}**", setup.strip(), table, after, f"![Curves of {name}]({figure})"
    return "\n\n".join(filter(None, paragraphs))

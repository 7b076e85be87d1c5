"""Write the results of all papers into a page.

The page has marked parts for each folder of papers: an overview, and a section for each paper. A paper that takes
long has a mark of its own instead. Only marked parts are replaced. Where there is no such page, the results get one of
their own beside that folder.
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

from raysim._clients.hardware.hardware_fingerprint import processor
from raysim._core.files.atomic_writes import staged_file
from raysim._core.plugin import ConfigError

from .paper import Results
from .read_paper_files import PUBLISHED

PAGE = Path("examples") / "papers" / "README.md"
SIGN = "<!-- written by `raysim papers`"
"""Beginning of every mark, by which the command knows a page that it may write to."""
PARTS, END = ("overview", "sections"), "<!-- end -->"


def results_page_path(folder: Path) -> Path:
    """Return the page for the results of a folder of papers."""
    own = (folder.parent / ("PUBLISHED" if folder == PUBLISHED else "RESULTS")).with_suffix(".md")
    return PAGE if _has_marked_sections(_read_page(PAGE), folder) else own


def _read_page(page: Path) -> str:
    return page.read_text(encoding="utf-8", errors="replace") if page.is_file() else ""


def has_paper_section(file: Path) -> bool:
    """Return whether the page has a marked part for the paper in this file alone."""
    return _section_regex(file, "results").search(_read_page(PAGE)) is not None


def write_paper_section(file: Path, results: Results) -> None:
    """Replace the page's part for one paper, whose figure is beside its file.

    Raises:
        ConfigError: the page cannot be written.
    """
    if not has_paper_section(file):
        raise _missing_markers_error(PAGE)
    figure = Path(os.path.relpath(file.with_suffix(".png"), PAGE.parent)).as_posix()
    section = _format_paper_section(file.stem, results, figure, f", by raysim {version('raysim')}")
    _write_page(PAGE, _replace_section(PAGE.read_text(encoding="utf-8"), file, "results", section))


def write(page: Path, folder: Path, results: Mapping[str, Results]) -> None:
    """Replace the marked parts of a page, or write a whole page if it has none.

    Args:
        page: the file, from ``results_page_path``.
        folder: the folder with the papers and their figures.
        results: results by name of the paper.

    Raises:
        ConfigError: the page cannot be written.
    """
    text = page.read_text(encoding="utf-8") if page.exists() else ""
    if not _has_marked_sections(text, folder):
        if page == PAGE:
            raise _missing_markers_error(page)
        text = _empty_page(folder)
    figures = Path(os.path.relpath(folder, page.parent))
    sections = [
        f"### {name}\n\n{_format_paper_section(name, each, (figures / f'{name}.png').as_posix())}"
        for name, each in results.items()
    ]
    for part, content in zip(
        PARTS, (_format_overview_table(folder, results), "\n\n".join(sections)), strict=True
    ):
        text = _replace_section(text, folder, part, content)
    _write_page(page, text)


def _missing_markers_error(page: Path) -> ConfigError:
    return ConfigError(
        f"{page} was edited while the experiments ran, and has lost the comments `{SIGN} ... -->` between which "
        "their results go. Restore them and repeat the command; finished runs are not repeated."
    )


def _replace_section(text: str, source: Path, part: str, content: str) -> str:
    new = f"{_section_start_marker(source, part)}\n\n{content}\n\n{END}"
    return _section_regex(source, part).sub(lambda _: new, text, count=1)


def _write_page(page: Path, text: str) -> None:
    with staged_file(page) as staged:
        staged.write_text(text, encoding="utf-8")


def _section_start_marker(folder: Path, part: str) -> str:
    return f"{SIGN}: {part} of {folder.as_posix()} -->"


def _section_regex(folder: Path, part: str) -> re.Pattern[str]:
    """A part with its two marks. If its end is missing, the end of the next part does not count."""
    return re.compile(f"{re.escape(_section_start_marker(folder, part))}(?:(?!{SIGN}).)*?{END}", re.S)


def _has_marked_sections(text: str, folder: Path) -> bool:
    return all(_section_regex(folder, part).search(text) for part in PARTS)


def _empty_page(folder: Path) -> str:
    note = "Values are means over seeds, with Student's 95 % intervals."
    return (
        "\n\n".join(["# Papers", note, *(f"{_section_start_marker(folder, part)}{END}" for part in PARTS)])
        + "\n"
    )


def _format_overview_table(folder: Path, results: Mapping[str, Results]) -> str:
    command = "raysim papers" + " --published --data DIR" * (folder == PUBLISHED)
    software = f"raysim {version('raysim')}, PyTorch {torch.__version__}, Python {platform.python_version()}"
    verdict = lambda paper: paper.summary or paper.about.strip().splitlines()[0]
    rows = [
        f"| [{name}](#{name}) | {verdict(r.paper)} | {r.answer.rstrip('.')} |" for name, r in results.items()
    ]
    made = f"Computed by `{command}` with {software}, on {processor()}."
    return "\n".join(["| paper | verdict | count |", "| --- | --- | --- |", *rows, "", made])


def _format_paper_section(name: str, results: Results, figure: str, by: str = "") -> str:
    before, _, after = results.paper.about.strip().partition("\n\nResult: ")
    claim, _, setup = before.partition("\n")
    if results.paper.studies:  # their first line is the authors' claim, which must not read as a finding
        claim, after = f"Claim: {claim}", after and f"**Here:** {after}"
    seeds = len(results.runs)
    table = replace(results.table(), title=f"With {seeds} seed{'s' * (seeds != 1)}{by}:").markdown()
    paragraphs = f"**{claim}**", setup.strip(), table, after, f"![Curves of {name}]({figure})"
    return "\n\n".join(filter(None, paragraphs))

"""Sphinx's settings for the manual as a site with search. CONTRIBUTING.md has the command."""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from html import escape
from importlib.metadata import version as installed_version
from pathlib import Path
from typing import Any

from bs4 import BeautifulSoup

project = "raysim"
release = installed_version("raysim")
html_title = f"raysim {release}"
html_theme = "furo"
html_show_copyright = False
html_copy_source = False
html_use_index = False
templates_path = ["templates"]

root_doc = "README"
extensions = ["myst_parser"]
source_suffix = {".md": "markdown", ".myst": "markdown"}
myst_heading_anchors = 4  # as on GitHub, so that links work in both places
smartquotes = False  # or --flag would get a dash

_ENTRY = re.compile(r"^(?:\||-) \[[^]]+\]\(([\w/]+)\.md\)", re.M)
_DOCS = Path(__file__).resolve().parent
_STAND_INS = {
    _DOCS.parent / "examples" / "README.md": _DOCS / "site" / "examples.myst",
    _DOCS.parent / "examples" / "papers" / "README.md": _DOCS / "site" / "more_papers.myst",
}
"""Sphinx reads only its own folder, so each page from outside has an empty file there."""


def add_outside_pages(app: Any, name: str, source: list[str]) -> None:
    """Fill each stand-in with its page, and lead links to the stand-ins."""
    here = Path(app.env.doc2path(name)).resolve()
    original = next((page for page, stand_in in _STAND_INS.items() if stand_in == here), here)
    if original != here:
        app.env.note_dependency(original)
        source[0] = "---\norphan: true\n---\n" + original.read_text(encoding="utf-8")

    def redirect(link: re.Match[str]) -> str:
        target = (original.parent / link[1]).resolve()
        return "](" + Path(os.path.relpath(_STAND_INS.get(target, target), here.parent)).as_posix()

    source[0] = re.sub(r"\]\(([\w./-]+\.\w+)(?=[#)])", redirect, source[0])


def add_navigation(app: Any, name: str, source: list[str]) -> None:
    """Make the sidebar from the pages that each README.md lists, under its headings."""
    if Path(name).name != "README":
        return
    for section in re.split(r"^## ", source[0], flags=re.M):
        caption = f":caption: {section.splitlines()[0]}\n" if name == root_doc else ""
        if pages := "\n".join(_ENTRY.findall(section)):
            source[0] += f"\n```{{toctree}}\n:hidden:\n{caption}\n{pages}\n```\n"


def sections_of(site: Path, name: str) -> Iterator[str]:
    """Yield each section of a page as an HTML file that knows its address, without the sections inside it."""
    page = BeautifulSoup((site / f"{name}.html").read_text(encoding="utf-8"), "html.parser")
    for mark in page.select("a.headerlink"):
        mark.decompose()
    title = page.select("article h1")[0].get_text()
    weight = 0.5 if name.startswith("reference/") else 1  # the common case first
    for section in reversed(page.select("article section")):
        heading = section.extract().select("h1, h2, h3, h4, h5")[0].extract().get_text()
        shown = escape(title if heading == title else f"{title}: {heading}")
        head = f'<h1 data-pagefind-weight="{7 * weight}">{shown}</h1>'
        address = f"url:{name}.html#{section['id']}"
        body = f'<div data-pagefind-weight="{weight}" data-pagefind-meta="{address}">{section}</div>'
        yield f'<html lang="en"><body>{head}{body}</body></html>'


def write_search_index(site: Path, names: list[str]) -> None:
    """Index each section as a page, so that a hit leads to the answer and not to a long page."""
    sections = [section for name in names for section in sections_of(site, name)]
    with tempfile.TemporaryDirectory() as folder:
        for number, section in enumerate(sections):
            Path(folder, f"{number}.html").write_text(section, encoding="utf-8")
        options = ["--site", folder, "--output-path", str(site / "pagefind"), "--silent"]
        subprocess.run([sys.executable, "-m", "pagefind", *options], check=True)


def finish_site(app: Any, error: Exception | None) -> None:
    """Let the site open with its first page, and give it its search."""
    if error is None:
        site = Path(app.outdir)
        (site / "index.html").write_bytes((site / "README.html").read_bytes())
        write_search_index(site, sorted(app.env.found_docs))


def setup(app: Any) -> None:
    """Register the functions above; Sphinx calls this."""
    app.connect("source-read", add_outside_pages)
    app.connect("source-read", add_navigation)
    app.connect("build-finished", finish_site)

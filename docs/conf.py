"""Sphinx's settings for the manual as a site with search. development.md has the command."""

import re
from importlib.metadata import version as installed_version
from pathlib import Path
from typing import Any

project = "raysim"
release = installed_version("raysim")
html_title = f"raysim {release}"
html_theme = "furo"
html_show_copyright = False
html_copy_source = False
html_use_index = False
html_search_scorer = str(Path(__file__).with_name("search_ranking.js"))

root_doc = "README"
extensions = ["myst_parser"]
myst_heading_anchors = 4  # as on GitHub, so that links work in both places
smartquotes = False  # or --flag would get a dash

_ENTRY = re.compile(r"^(?:\||-) \[[^]]+\]\(([\w/]+)\.md\)", re.M)


def add_navigation(app: Any, name: str, source: list[str]) -> None:
    """Make the sidebar from the pages that each README.md lists, under its headings."""
    if Path(name).name != "README":
        return
    for section in re.split(r"^## ", source[0], flags=re.M):
        caption = f":caption: {section.splitlines()[0]}\n" if name == root_doc else ""
        if pages := "\n".join(_ENTRY.findall(section)):
            source[0] += f"\n```{{toctree}}\n:hidden:\n{caption}\n{pages}\n```\n"


def add_index(app: Any, error: Exception | None) -> None:
    """Let the site open with its first page."""
    if error is None:
        Path(app.outdir, "index.html").write_bytes(Path(app.outdir, "README.html").read_bytes())


def setup(app: Any) -> None:
    """Register the functions above; Sphinx calls this."""
    app.connect("source-read", add_navigation)
    app.connect("build-finished", add_index)

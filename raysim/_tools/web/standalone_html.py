"""The page as one HTML file, for papers and mail: it needs no server and loads nothing."""

from __future__ import annotations

import base64
import contextlib
import html
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np

from raysim._core.plugin import ConfigError
from raysim._tools.web import draw_figures, figure_routes, job_routes
from raysim._tools.web.index.run_index import RunIndex
from raysim._tools.web.run_routes import ClientUpdateStream
from raysim._tools.web.safe_paths import resolve_below_root, resolve_root
from raysim._tools.web.server_state import ASSETS, ServerState

NUMBERS = 1_500_000  # maximum numbers in a report, eight bytes each; beyond that, only every n-th row is kept

SIGN = "written by raysim report"
"""Marker in every report, so that a later report may overwrite it."""

_IMPORT = re.compile(r'(?<=from ")\./(?:vendor/)?(?=[\w.]+")|(?<=from")\./(?=[\w.]+")')
_PAGE = """<!doctype html>
<!-- {sign} -->
<html lang="en">
  <head>
    <meta charset="utf-8">
    <meta name="viewport" content="width=device-width, initial-scale=1">
    <meta http-equiv="Content-Security-Policy" content="default-src 'none'; script-src 'unsafe-inline' data:;
      style-src 'unsafe-inline'; img-src data: blob:">
    <meta name="color-scheme" content="light dark">
    <title>{title}</title>
    <link rel="icon" href="data:,">
    <style>{style}</style>
    <script type="importmap">{modules}</script>
    <script type="application/json" id="report">{content}</script>
    <script type="module">import "raysim/main.js";</script>
  </head>
  <body><div id="page"></div></body>
</html>
"""


def write(folder: Path | str, file: Path) -> None:
    """Write the page of a folder, a path or a URL, to a file.

    Raises:
        ConfigError: the folder has no runs, or the file cannot be written.
    """
    root = resolve_root(folder)
    text = page(ServerState(root, RunIndex(root), name=str(folder)))
    try:
        file.write_text(text, encoding="utf-8")
    except OSError as error:
        raise ConfigError(f"The report cannot be written to {file}: {error}.") from None


def page(site: ServerState) -> str:
    """Return the current page of a folder as HTML.

    Raises:
        ConfigError: the folder has no runs.
    """
    index = site.index
    index.look()
    if not index.entries and not index.jobs.facts:
        raise ConfigError(f"There are no runs in {site.name}.")
    style = "".join((ASSETS / name).read_text(encoding="utf-8") for name in ("vendor/uplot.css", "style.css"))
    collections = {e.home for e in index.entries.values() if e.kind in ("regimes", "trial")}
    content = {
        "messages": list(_server_messages(site)),
        "columns": _encode_metric_columns(index),
        "jobs": {path: _job_report_json(site, path) for path in index.jobs.facts},
        "pictures": {path: list(_embedded_figures(site, path)) for path in sorted(collections)},
    }
    return _PAGE.format(
        sign=SIGN,
        title=html.escape(site.name),
        style=style,
        modules=json.dumps({"imports": _modules()}),
        content=_json_for_script_tag(content),
    )


def _server_messages(site: ServerState) -> Iterator[dict[str, Any]]:
    """The messages that a server would send."""
    news, upto = ClientUpdateStream(site), 0
    while True:
        message, upto = news.after(upto)
        if not message:
            return
        yield message


def _encode_metric_columns(index: RunIndex) -> dict[str, dict[str, str]]:
    """The curves of every run and group of seeds as float64 in base64."""
    names = {name for entry in index.entries.values() for name in entry.log.summary}
    curves = {path: found for path in (*index.entries, *index.groups) if (found := index.curves(path, names))}
    every = -(-sum(length * len(columns) for _, length, columns in curves.values()) // NUMBERS)
    encoded = {}
    for path, (_, length, columns) in curves.items():
        rows = np.unique([*range(0, length, max(1, every)), length - 1]) if length else []
        encoded[path] = {
            name: base64.b64encode(np.asarray(column, "<f8")[rows].tobytes()).decode()
            for name, column in columns.items()
        }
    return encoded


def _job_report_json(site: ServerState, path: str) -> dict[str, Any]:
    """A job's current report, or else the stored one with the error."""
    try:
        return {"report": json.loads(draw_figures.job_report(str(site.root), path))}
    except Exception as error:  # as on a server, a damaged job does not affect the others
        return {"report": json.loads(job_routes.read_stored(site, path)), "error": str(error)}


def _embedded_figures(site: ServerState, path: str) -> Iterator[dict[str, str]]:
    with contextlib.suppress(ConfigError):  # the job's report says what is damaged
        place = resolve_below_root(site.root, path)
        for kind in figure_routes.figure_types(
            site.index.scan, path, figure_routes.source_file_stamps(place)
        ):
            if kind == "regimes":
                form, content = "png", site.index.scan.read(path, "regimes.png")
            else:
                form, content = "svg+xml", draw_figures.draw(kind, str(place), "").encode()
            image = f"data:image/{form};base64,{base64.b64encode(content).decode()}"
            yield {"kind": kind, "title": figure_routes.TITLES[kind], "image": image}


def _modules() -> dict[str, str]:
    """Every JavaScript module as a data URL, by the name that the others import."""
    modules = {}
    for file in (*ASSETS.glob("*.js"), *ASSETS.glob("vendor/*.js")):
        text = _IMPORT.sub("raysim/", file.read_text(encoding="utf-8"))
        modules[f"raysim/{file.name}"] = (
            f"data:text/javascript;base64,{base64.b64encode(text.encode()).decode()}"
        )
    return modules


def _json_for_script_tag(content: Any) -> str:
    """Return JSON for a script element, escaped so that it cannot close the element."""
    return json.dumps(content, separators=(",", ":"), allow_nan=False).replace("<", "\\u003c")

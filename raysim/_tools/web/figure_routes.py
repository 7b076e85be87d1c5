"""Routes of the page for figures of runs, sweeps and probes of regimes.

They are made on request in a helper process, and cached until their source files change.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import stat
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

from aiohttp import web

from raysim._core.plugin import ConfigError
from raysim._experiment.config.yaml_text import read_yaml
from raysim._experiment.storage.file_io import Storage
from raysim._experiment.storage.table_logs import LOG_OF
from raysim._tools.web import draw_figures
from raysim._tools.web.helper_process import HelperProcess
from raysim._tools.web.index.folder_scan import SWEEP, FolderScanner
from raysim._tools.web.safe_paths import resolve_below_root
from raysim._tools.web.server_state import SITE

TITLES = {
    "partition": "examples per client",
    "topology": "topology",
    "devices": "device speeds",
    "clock": "timeline",
    "clients": "results per client",
    "round": "clients of the last round",
    "sweep": "metric by hyper-parameter",
    "parallel": "all configurations",
    "regimes": "cost to reach the target",
}
"""Titles of the kinds of figures."""

PATIENCE = 60.0  # time limit for one figure, in seconds
KEPT = 200, 64 << 20  # cache limits: number of results, and their total characters
REFUSED = 30.0  # seconds after which a figure that failed is tried again
ALLOWED = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; sandbox"
"""Content security policy of an SVG: only its own content, and no scripts."""

EXPERIMENT, CLIENTS, COHORTS = "experiment.yaml", "clients.parquet", "cohorts.parquet"
PROBE = ("regimes.csv", "regimes.json", "regimes.png")

Stamps = dict[str, Any]
"""A value for each file that changes whenever the file does."""


# ---- contents of a folder ---


def source_file_stamps(place: Path | str) -> Stamps:
    """Return the files in a folder that figures are drawn from, ignoring symbolic links."""
    if isinstance(place, str):  # only runs are shown for URLs
        by_name: Stamps = Storage(place).entries("")
        shown = EXPERIMENT, CLIENTS, COHORTS
    else:
        by_name, shown = {}, (EXPERIMENT, CLIENTS, COHORTS, *SWEEP, *PROBE)
        with contextlib.suppress(OSError):
            for file in place.iterdir():
                with contextlib.suppress(OSError):
                    facts = file.lstat()
                    stamp = facts.st_ino, facts.st_size, facts.st_mtime_ns
                    by_name[file.name] = stamp if stat.S_ISREG(facts.st_mode) else None
    for table, log in LOG_OF.items():  # a table is read with its log, which may be in pieces
        stamps = [by_name.get(table), *(by_name[name] for name in sorted(by_name) if name.startswith(log))]
        by_name[table] = stamps if all(stamps) else None
    return {name: by_name[name] for name in shown if by_name.get(name)}


def figure_types(scan: FolderScanner, path: str, files: Stamps) -> dict[str, Stamps]:
    """Return the types of figures that a folder has, each with the files that it shows.

    Args:
        scan: reads files of the served folder.
        path: the folder, relative to the served one.
        files: result of ``source_file_stamps``.
    """
    part = lambda *names: {name: files[name] for name in names}
    available = {}
    if EXPERIMENT in files:
        tree = _parse_yaml_mapping(scan.read(path, EXPERIMENT))
        rule, timed = tree.get("rule"), tree.get("devices") is not None
        graph = isinstance(rule, dict) and bool(rule.get("topology"))
        present = {"partition": "partition" in tree, "topology": graph, "devices": timed, "clock": timed}
        available = {kind: part(EXPERIMENT) for kind, has in present.items() if has}
    if CLIENTS in files:
        available["clients"] = part(CLIENTS)
    if COHORTS in files:
        available["round"] = part(COHORTS)
    if files.keys() >= set(SWEEP):
        available["sweep"] = part(*SWEEP)
        block = _parse_yaml_mapping(scan.read(path, SWEEP[0])).get("sweep")
        if isinstance(block, dict) and len(block.get("over") or ()) > 2:
            available["parallel"] = part(*SWEEP)
    if files.keys() >= set(PROBE):
        available["regimes"] = part(*PROBE)
    return available


def _parse_yaml_mapping(content: bytes) -> dict[str, Any]:
    with contextlib.suppress(ConfigError):
        tree = read_yaml(content.decode(errors="replace"))
        return tree if isinstance(tree, dict) else {}
    return {}


# ---- drawing ---


class CachedFigureRenderer:
    """Calls functions of ``draw_figures.py`` in a helper process, one at a time, and caches their results.

    Args:
        seconds: time limit for a call; by default that of a figure.
    """

    def __init__(self, seconds: float | None = None) -> None:
        self._seconds = seconds
        self.process = HelperProcess()
        self._free = asyncio.Lock()
        self._kept: dict[str, tuple[Stamps, float, str, str]] = {}  # most recent last

    async def ask(
        self, function: Callable[..., Any], *arguments: Any, files: Stamps, wanted: Callable[[], bool]
    ) -> Any:
        """Return the result of a function.

        Args:
            function: a function of JSON values.
            arguments: the function's arguments.
            files: files that it reads; the result is cached until they change.
            wanted: called when it is this request's turn; returns False if the browser has disconnected.

        Raises:
            ConfigError: raised by the function, or it took too long.
        """
        key = json.dumps([function.__name__, arguments])
        async with self._free:
            before, until, answer, error = self._kept.pop(key, ({}, 0.0, "", ""))
            if before != files or time.monotonic() > until:
                if not wanted():
                    raise ConfigError("The request was cancelled.")
                until, answer, error = await self._call(function, arguments)
            self._kept[key] = files, until, answer, error
            while len(self._kept) > KEPT[0] or sum(len(kept[2]) for kept in self._kept.values()) > KEPT[1]:
                del self._kept[next(iter(self._kept))]
        if error:
            raise ConfigError(error)
        return json.loads(answer)

    async def _call(self, function: Callable[..., Any], arguments: tuple[Any, ...]) -> tuple[float, str, str]:
        """Return the cache expiry time, and the result as JSON or an error."""
        name = f"{function.__module__}:{function.__name__}"
        seconds = self._seconds or PATIENCE
        try:
            return math.inf, json.dumps(await self.process.call(name, *arguments, seconds=seconds)), ""
        except ConfigError as error:
            return time.monotonic() + REFUSED, "", str(error)


DRAWINGS: web.AppKey[CachedFigureRenderer] = web.AppKey("drawings")


async def draw(app: web.Application) -> AsyncIterator[None]:
    """Provide ``CachedFigureRenderer`` while the server runs."""
    app[DRAWINGS] = CachedFigureRenderer()
    yield
    await app[DRAWINGS].process.close()


# ---- routes ---


async def show_figure_types(request: web.Request) -> web.Response:
    """Return the types of figures that a folder has."""
    _, _, available = await _folder(request)
    return web.json_response([{"kind": kind, "title": TITLES[kind]} for kind in available])


async def show_picture(request: web.Request) -> web.Response:
    """Return a figure as SVG or, for a probe of regimes, the PNG file in its folder."""
    path, place, available = await _folder(request)
    kind = request.query.get("kind", "")
    if kind not in available:
        raise web.HTTPNotFound(
            text=f"{path!r} has no figure {kind!r}. Known: {', '.join(available) or 'none'}."
        )
    if kind == "regimes":
        content = await asyncio.to_thread(request.app[SITE].index.scan.read, path, "regimes.png")
        return web.Response(body=content, content_type="image/png")
    metric = request.query.get("metric", "loss") if kind == "clients" else ""
    text = await ask_helper(request, available[kind], draw_figures.draw, kind, str(place), metric)
    return web.Response(text=text, content_type="image/svg+xml", headers={"Content-Security-Policy": ALLOWED})


async def _folder(request: web.Request) -> tuple[str, Path | str, dict[str, Stamps]]:
    """The requested folder: its relative path, its place, and the kinds of its figures."""
    site, path = request.app[SITE], request.query.get("path", "")

    def look() -> tuple[Path | str, dict[str, Stamps]]:
        place = resolve_below_root(site.root, path)
        return place, figure_types(site.index.scan, path, source_file_stamps(place))

    try:
        return path, *await asyncio.to_thread(look)
    except (ConfigError, OSError) as error:
        raise web.HTTPBadRequest(text=str(error)) from None


async def ask_helper(
    request: web.Request,
    files: Stamps,
    function: Callable[..., Any],
    *arguments: Any,
    helper: web.AppKey[CachedFigureRenderer] = DRAWINGS,
) -> Any:
    """Return the result of ``CachedFigureRenderer.ask``, or answer the request with its error."""
    wanted = lambda: request.transport is not None and not request.transport.is_closing()
    try:
        return await request.app[helper].ask(function, *arguments, files=files, wanted=wanted)
    except ConfigError as error:
        raise web.HTTPUnprocessableEntity(text=str(error)) from None


ROUTES = [
    web.get("/api/pictures", show_figure_types),
    web.get("/api/picture", show_picture),
]

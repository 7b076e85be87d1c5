"""Routes of the page for the report of a study, a sweep or a search of regimes.

The page first shows the stored report, which is a single file. It then asks for the current one, which takes longer: a
helper process checks the stored report against the runs, and builds another from them if necessary.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from aiohttp import web

from raysim._core.plugin import ConfigError
from raysim._report.job_report_data import JobReport
from raysim._tools.web import draw_figures
from raysim._tools.web.figure_routes import CachedFigureRenderer, ask_helper
from raysim._tools.web.index.folder_scan import REPORT
from raysim._tools.web.safe_paths import resolve_below_root
from raysim._tools.web.server_state import SITE, ServerState

PATIENCE = 600.0  # time limit for building a report from thousands of runs, in seconds

REPORTS: web.AppKey[CachedFigureRenderer] = web.AppKey("reports")


async def provide_helper(app: web.Application) -> AsyncIterator[None]:
    """Give reports their own helper process while the server runs, so that figures do not wait for them."""
    app[REPORTS] = CachedFigureRenderer(PATIENCE)
    yield
    await app[REPORTS].process.close()


def read_stored(site: ServerState, path: str) -> str:
    """Return a folder's stored report as JSON, which is null if it is missing or damaged.

    Raises:
        ConfigError: the path leads out of the served folder.
    """
    resolve_below_root(site.root, path)
    try:
        return JobReport.from_json(site.index.scan.read(path, REPORT)).to_json()
    except ValueError:
        return "null"


async def show_stored(request: web.Request) -> web.Response:
    """Return the report that a job has stored, without waiting for the index."""
    try:
        text = await asyncio.to_thread(read_stored, request.app[SITE], request.query.get("path", ""))
    except (ConfigError, OSError) as error:
        raise web.HTTPBadRequest(text=str(error)) from None
    return web.json_response(text=text)


async def show_current(request: web.Request) -> web.Response:
    """Return the report of a job's runs as they are now, or null if there is none yet."""
    site = request.app[SITE]
    path = request.query.get("path", "")
    job = site.index.jobs.facts.get(path)
    if job is None:
        raise web.HTTPNotFound(text=f"{path!r} has no study, sweep or search of regimes.")
    files = {"version": job["version"]}
    text = await ask_helper(request, files, draw_figures.job_report, str(site.root), path, helper=REPORTS)
    return web.json_response(text=text)


ROUTES = [
    web.get("/api/report/stored", show_stored),
    web.get("/api/report/current", show_current),
]

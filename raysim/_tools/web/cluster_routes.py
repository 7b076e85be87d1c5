"""Routes for a Ray cluster: its jobs and nodes, and actions on its runs.

See ``cluster_connection.py`` for how the cluster is queried.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from aiohttp import web
from pydantic import BaseModel, ConfigDict, Field, ValidationError

from raysim._core.plugin import ConfigError
from raysim._experiment.storage.file_io import is_url
from raysim._tools.web.cluster_connection import Dashboard
from raysim._tools.web.server_state import SITE, ServerState

NO_CLUSTER = "This server shows no cluster. To add one, start it with raysim serve --address http://HOST:8265"


async def connect(app: web.Application) -> AsyncIterator[None]:
    """Give the site its dashboard while the server runs."""
    site = app[SITE]
    if site.cluster:
        site.dashboard = Dashboard(site.cluster)
    yield
    if site.dashboard:
        await site.dashboard.close()


async def submit(site: ServerState, text: str) -> dict[str, Any]:
    """Submit an experiment from a browser.

    Args:
        site: the served folder and its cluster.
        text: the experiment as YAML.

    Returns:
        The job's ``id``, the run's ``folder`` on the cluster, and a ``message``.

    Raises:
        ConfigError: the experiment cannot run on the cluster, or the cluster rejects it.
    """
    if site.dashboard is None:
        raise ConfigError(NO_CLUSTER)
    return await site.dashboard.call("submit", text)


class RunId(BaseModel):
    """The id of a run on the cluster."""

    model_config = ConfigDict(strict=True, extra="forbid")
    id: str = Field(pattern=r"^[A-Za-z0-9_-][A-Za-z0-9_.-]{0,199}$")


def _require_dashboard(request: web.Request) -> Dashboard:
    dashboard = request.app[SITE].dashboard
    if dashboard is None:
        raise web.HTTPNotFound(text=NO_CLUSTER)
    return dashboard


async def show(request: web.Request) -> web.Response:
    """Return the cluster's runs and nodes."""
    try:
        return web.json_response(await _require_dashboard(request).look())
    except ConfigError as error:
        raise web.HTTPBadGateway(text=str(error)) from None


async def act(request: web.Request) -> web.Response:
    """Stop, resume or download a run."""
    cluster, root, name = _require_dashboard(request), request.app[SITE].root, request.match_info["name"]
    try:
        chosen = RunId.model_validate_json(await request.read())
    except ValidationError:
        return _error_response("Send the id of a run.", 400)
    if name == "fetch" and is_url(root):
        return _error_response(
            "Runs can be downloaded only to a folder on a disk, but this server shows a URL.", 409
        )
    try:
        done = await cluster.call(name, chosen.id, *([str(root)] if name == "fetch" else []))
    except ConfigError as error:
        return _error_response(str(error), 409)
    return web.json_response(done)


def _error_response(message: str, status: int) -> web.Response:
    return web.json_response({"message": message}, status=status)


ROUTES = [web.get("/api/cluster", show), web.post("/api/cluster/{name:stop|resume|fetch}", act)]

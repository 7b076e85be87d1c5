"""Routes of the page for experiments: check, start and stop them."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any, Literal, TypeVar

from aiohttp import web
from pydantic import BaseModel, ConfigDict, ValidationError

from raysim._core.plugin import ConfigError
from raysim._tools.web import cluster_routes
from raysim._tools.web.queue.run_queue import RunQueue
from raysim._tools.web.server_state import SITE, ServerState

SECONDS = 30.0  # time limit for reading an experiment

__all__ = ["ROUTES", "RunQueue", "close"]


class YamlBody(BaseModel):
    """An experiment as YAML."""

    model_config = ConfigDict(strict=True, extra="forbid")
    text: str


class Start(YamlBody):
    """An experiment, and where to run it."""

    where: Literal["here", "cluster"]


class StopBody(BaseModel):
    """The body of a request to stop a run: the path of its folder, relative to the served one."""

    model_config = ConfigDict(strict=True, extra="forbid")
    path: str


M = TypeVar("M", bound=BaseModel)


async def check(request: web.Request) -> web.Response:
    """Return whether an experiment can run, or the line of its first mistake."""
    body = await _body(request, YamlBody)
    return web.json_response(await _read(request.app[SITE], "check", body.text))


async def start(request: web.Request) -> web.Response:
    """Add an experiment to the queue of this machine, or submit it to the cluster."""
    body, site = await _body(request, Start), request.app[SITE]
    try:
        if body.where == "cluster":
            return web.json_response(await cluster_routes.submit(site, body.text), status=201)
        queue, checked = _require_run_queue(site), await _read(site, "accept", body.text)
        if checked["ok"]:
            await asyncio.to_thread(queue.add, body.text, checked)
            return web.json_response({"path": checked["path"]}, status=201)
    except ConfigError as error:
        checked = {"message": str(error), "line": None}
    return web.json_response({"message": checked["message"], "line": checked["line"]}, status=422)


async def stop(request: web.Request) -> web.Response:
    """Stop a run after its round, or remove it from the queue."""
    body = await _body(request, StopBody)
    try:
        message = await asyncio.to_thread(_require_run_queue(request.app[SITE]).stop, body.path)
    except ConfigError as error:
        return web.json_response({"message": str(error)}, status=409)
    return web.json_response({"message": message})


async def close(app: web.Application) -> None:
    """Start no more runs; those that are running continue."""
    site = app[SITE]
    await site.checks.close()
    if site.queue:
        site.queue.close()


def _require_run_queue(site: ServerState) -> RunQueue:
    if site.queue is None:
        raise ConfigError(
            f"Runs need a folder on a disk, but this server shows {site.root}. Start the run on the cluster."
        )
    return site.queue


async def _read(site: ServerState, function: str, text: str) -> dict[str, Any]:
    """Call a function of ``untrusted_yaml.py`` on an experiment."""
    root = str(site.root) if isinstance(site.root, Path) else None
    try:
        return await site.checks.call(
            f"raysim._tools.web.queue.untrusted_yaml:{function}", text, root, seconds=SECONDS
        )
    except ConfigError as error:  # a timeout, or an unexpected error
        return {"ok": False, "message": str(error), "line": None}


async def _body(request: web.Request, shape: type[M]) -> M:
    try:
        if request.content_type == "application/json":
            return shape.model_validate_json(await request.read())
    except ValidationError:
        pass
    raise web.HTTPBadRequest(text=f"Send application/json with {' and '.join(shape.model_fields)}.")


ROUTES = [
    web.post("/api/experiment/check", check),
    web.post("/api/experiment/start", start),
    web.post("/api/runs/stop", stop),
]

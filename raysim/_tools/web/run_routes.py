"""Routes of the page for runs: the table as a stream of changes, curves as numbers, and experiments."""

from __future__ import annotations

import asyncio
import contextlib
import json
import struct
import time
import weakref
from typing import Any

import numpy as np
from aiohttp import web
from pydantic import BaseModel, ConfigDict, Field, ValidationError

from raysim._report.column_formatting import (
    direction_over_rounds,
    is_count_column,
    is_cumulative_column,
    is_loss_column,
    label,
    units,
)
from raysim._tools.web.index.run_index import RunIndex
from raysim._tools.web.index.seed_groups import SeedGroup
from raysim._tools.web.server_state import SITE, ServerState

ROWS = 200  # maximum runs per message
PAUSE = 0.25  # seconds between polls for changes
SILENCE = 15.0  # seconds between empty keep-alive messages
VALUES = 100_000  # maximum numbers in a response with curves

STREAMS: web.AppKey[weakref.WeakSet[asyncio.Task[None]]] = web.AppKey("streams")
"""Open streams."""


# ---- the table ---


async def events(request: web.Request) -> web.StreamResponse:
    """Send the table as server-sent events: every run once, then only changes.

    Messages are numbered. A browser that reconnects sends the last number that it has received.
    """
    site = request.app[SITE]
    index = site.index
    stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await stream.prepare(request)
    upto = _parse_last_event_number(
        request.headers.get("Last-Event-ID") or request.query.get("since", ""), index
    )
    news, last = ClientUpdateStream(site), 0.0
    request.app[STREAMS].add(request.task)
    with contextlib.suppress(ConnectionError):
        while True:
            message, number = news.after(upto)
            if message or time.monotonic() - last > SILENCE:
                upto, last = number, time.monotonic()
                text = json.dumps(message, separators=(",", ":"), allow_nan=False)
                await stream.write(f"id: {index.id}-{upto}\ndata: {text}\n\n".encode())
            else:
                await asyncio.sleep(PAUSE)
    return stream


async def end_streams(app: web.Application) -> None:
    """End all streams; otherwise the server would wait for them when it stops."""
    for task in app[STREAMS]:
        task.cancel()


def _parse_last_event_number(last: str, index: RunIndex) -> int:
    """The number in the id of the last message; 0 if it is from another index."""
    id, _, number = last.partition("-")
    return int(number) if id == index.id and number.isdecimal() and len(number) < 16 else 0


class ClientUpdateStream:
    """The changes that one browser has not received yet."""

    def __init__(self, site: ServerState) -> None:
        self.site = site
        self._sent: dict[str, Any] = {}
        self._metrics: set[str] = set()
        self._by_path: dict[str, dict[str, dict[str, Any]]] = {}

    def after(self, number: int) -> tuple[dict[str, Any], int]:
        """Return the changes since a number, {} if there are none, and the next number."""
        index = self.site.index
        changed, gone, upto = index.since(number, ROWS)
        entries = [each for each in changed if not isinstance(each, SeedGroup)]
        base = index.base
        facts: dict[str, Any] = {
            "root": self.site.name,
            "cluster": bool(self.site.cluster),
            "base": base,
            "looked": index.looked,
            "trouble": index.trouble or index.scan.left_out,
        }
        message = {name: value for name, value in facts.items() if self._sent.get(name) != value}
        names = {name for entry in entries for name in entry.log.summary}
        if not self._sent:
            names |= {"loss", "accuracy"}  # for the cluster's jobs
            message |= {} if number else {"all": True}  # the browser's runs are from another index
        self._sent = facts
        for name, current in {"folders": index.folders, "jobs": index.jobs.facts}.items():
            before = self._by_path.get(name, {})
            self._by_path[name] = current
            now = {path: {} for path in before} | current
            if changes := {path: new for path, new in now.items() if before.get(path, {}) != new}:
                message[name] = changes
        if entries:
            message["rows"] = [entry.row(base) for entry in entries]
        if groups := [each.row for each in changed if isinstance(each, SeedGroup)]:
            message["groups"] = groups
        if new := names - self._metrics:
            message["metrics"] = {name: describe_metric(name) for name in sorted(new)}
            self._metrics |= new
        if gone:
            message["gone"] = gone
        if message:
            message["clock"] = round(time.time(), 1)
        return message, upto


def describe_metric(metric: str) -> dict[str, Any]:
    """Return the information that the page needs to show a metric."""
    return {
        "label": label(metric),
        "mode": direction_over_rounds(metric),
        "units": units(metric),
        "count": is_count_column(metric),
        "loss": is_loss_column(metric),
        "total": is_cumulative_column(metric),
    }


# ---- one run or several ---


async def experiment(request: web.Request) -> web.Response:
    """Return the experiment.yaml of a run."""
    index, path = request.app[SITE].index, request.query.get("path", "")
    known = index.entries.get(path)
    text = b""
    if known and known.kind == "run":
        text = await asyncio.to_thread(index.scan.read, path, "experiment.yaml")
    if not text:
        raise web.HTTPNotFound(text=f"There is no run {path!r}, or it has no experiment.yaml.")
    return web.Response(body=text, content_type="text/plain", charset="utf-8")


class Curves(BaseModel):
    """A request for metrics.

    Args:
        columns: names of metrics.
        runs: path of each run or group of seeds, the version of the rows that the browser has, and their number.
    """

    model_config = ConfigDict(strict=True, extra="forbid")
    columns: list[str] = Field(min_length=1, max_length=50)
    runs: list[tuple[str, int, int]] = Field(max_length=5000)


async def curves(request: web.Request) -> web.Response:
    """Return the rows of metrics that the browser lacks, as many as fit into one response."""
    try:
        wanted = Curves.model_validate_json(await request.read())
    except ValidationError as error:
        raise web.HTTPBadRequest(text=f"Invalid request for curves: {error.errors()[0]['msg']}.") from None
    body = await asyncio.to_thread(pack_curves, request.app[SITE].index, wanted)
    return web.Response(body=body, content_type="application/octet-stream")


def pack_curves(index: RunIndex, wanted: Curves) -> bytes:
    """Return the requested rows in binary form.

    First comes the length of a header, in four bytes, then the header: JSON ``[[path, version, first row, rows],
    ...]``, padded with spaces to a multiple of eight bytes. The numbers follow run by run and column by column, as
    float64, NaN for missing values.
    """
    header: list[Any] = []
    numbers: list[np.ndarray] = []
    left = VALUES // len(wanted.columns)
    for path, known, first in wanted.runs:
        found = index.curves(path, wanted.columns) if left > 0 else None
        if found is None:
            continue
        version, length, columns = found
        first = first if known == version and 0 <= first <= length else 0
        rows = min(length - first, left)
        if rows:
            left -= rows
            header.append([path, version, first, rows])
            for name in wanted.columns:
                column = columns.get(name)
                part = np.full(rows, np.nan) if column is None else np.array(column[first : first + rows])
                numbers.append(part)
    text = json.dumps(header).encode()
    text += b" " * (-(len(text) + 4) % 8)
    return struct.pack("<I", len(text)) + text + b"".join(part.astype("<f8").tobytes() for part in numbers)


ROUTES = [
    web.get("/api/events", events),
    web.get("/api/experiment", experiment),
    web.post("/api/curves", curves),
]

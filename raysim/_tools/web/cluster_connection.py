"""A server's connection to a Ray cluster.

``cluster_actions.py`` queries the cluster in helper processes, because Ray is slow to import and to respond.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any

from raysim._core.plugin import ConfigError
from raysim._tools.web import cluster_actions
from raysim._tools.web.helper_process import HelperProcess

FRESH = 2.0  # seconds for which the cluster's response is cached
PATIENCE = {"look": 90.0, "stop": 90.0, "resume": 300.0, "submit": 300.0, "fetch": 3600.0}  # seconds


class Dashboard:
    """A cluster's dashboard. Simultaneous browser requests share one request to the cluster.

    Args:
        address: URL of the dashboard.
    """

    def __init__(self, address: str) -> None:
        self.address = address
        self._process = HelperProcess()  # stays connected
        self._free = {name: asyncio.Lock() for name in ("resume", "submit", "fetch")}
        self._asking = asyncio.Lock()
        self._found: dict[str, Any] = {}
        self._error = ""
        self._until = 0.0

    async def look(self) -> dict[str, Any]:
        """Return the cluster's runs and nodes, at most two seconds old; see ``cluster_actions.look``.

        Raises:
            ConfigError: the cluster cannot be reached, or rejects the request.
        """
        async with self._asking:  # waiting requests share the response
            if time.monotonic() >= self._until:
                self._found, self._error = {}, ""
                try:
                    self._found = await self.call("look")
                except ConfigError as error:
                    self._error = str(error)
                self._until = time.monotonic() + FRESH
        if self._error:
            raise ConfigError(self._error)
        return self._found

    async def call(self, function: str, *arguments: Any) -> dict[str, Any]:
        """Call a function of ``cluster_actions.py``.

        Slow functions run one at a time, so that two requests to fetch a run do not write to its folder together. Each
        has a process of its own, which imports torch and may not be needed again for days.

        Raises:
            ConfigError: raised by the function, or it took too long.
        """
        call = f"{cluster_actions.__name__}:{function}", self.address, *arguments
        try:
            if function not in self._free:
                return await self._process.call(*call, seconds=PATIENCE[function])
            async with self._free[function]:
                process = HelperProcess()
                try:
                    return await process.call(*call, seconds=PATIENCE[function])
                finally:
                    await process.close()
        finally:
            if function != "look":
                self._until = 0.0  # show the change at the next poll

    async def close(self) -> None:
        """Stop the helper process."""
        await self._process.close()

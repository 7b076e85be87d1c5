"""A server that answers as a cluster's dashboard does."""

import asyncio
import importlib
import json
import time
from contextlib import asynccontextmanager

from aiohttp.test_utils import TestClient, TestServer

from raysim._core.plugin import ConfigError
from raysim._tools.submit.dashboard_client import ClusterNode
from raysim._tools.web import cluster_actions, cluster_connection
from raysim._tools.web.index.run_index import RunIndex
from raysim._tools.web.page_server import create_application
from raysim._tools.web.server_state import ServerState
from tests.tools.submit.fakes import FakeCluster
from tests.tools.web.http_requests import bearer

ADDRESS = "http://fake:8265"


class Here:
    """Stands for the processes beside the server: calls functions in this one, with the same JSON."""

    async def call(self, function, *arguments, seconds):
        module, _, name = function.partition(":")
        found = getattr(importlib.import_module(module), name)
        return json.loads(json.dumps(await asyncio.to_thread(found, *arguments), allow_nan=False))

    async def close(self):
        pass


class Watched(FakeCluster):
    """Counts how often it is looked at, which takes a moment."""

    looks, gone = 0, ""

    def jobs(self):
        if self.gone:
            raise ConfigError(self.gone)
        self.looks += 1
        time.sleep(0.05)
        return super().jobs()

    def nodes(self):
        return [ClusterNode("host", True, 8.0, 1.5, 1.0, None, 64, 4, ("NVIDIA H200",))]


def replace_cluster(monkeypatch):
    found = Watched()
    monkeypatch.setattr(cluster_connection, "HelperProcess", Here)
    monkeypatch.setattr(cluster_actions, "cluster_at", lambda _: found)
    cluster_actions.cached_overview.cache_clear()
    return found


@asynccontextmanager
async def served(root, address=ADDRESS):
    """A page's server, and a browser."""
    site = ServerState(root, RunIndex(root), cluster=address)
    async with TestClient(
        TestServer(create_application(site), host="127.0.0.1"), headers=bearer(site)
    ) as browser:
        browser.site = site
        yield browser


def talk(conversation, root, address=ADDRESS):
    """What comes of a conversation with the server."""

    async def main():
        async with served(root, address) as browser:
            return await conversation(browser)

    return asyncio.run(main())


async def told(browser, name, id):
    """Status and message of something that is to be done with a run."""
    answer = await browser.post(f"/api/cluster/{name}", json={"id": id})
    return answer.status, (await answer.json())["message"]

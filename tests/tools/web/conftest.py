"""A browser for the tests of a file, and folders with a server each."""

import contextlib

import pytest

from raysim._tools.web.index.folder_scan import DiskFolderScanner
from raysim._tools.web.page_server import Server
from tests.tools.web.browser import Watched, opened_browser
from tests.tools.web.fake_cluster import replace_cluster


@pytest.fixture(scope="module")
def browser():
    """A real one; tests are skipped where there is none. While it is open, no test of the file can use asyncio."""
    with opened_browser() as found:
        yield found


@pytest.fixture
def served(tmp_path, browser, monkeypatch):
    """Opens the page of ``tmp_path``: ``served("#group=1")``, with sizes and colours as options."""
    monkeypatch.setattr(DiskFolderScanner, "pause", 0.2)
    with contextlib.ExitStack() as stack:
        server = Server(tmp_path, port=0)
        stack.callback(server.close)

        def opened(query="", **options):
            watched = Watched(browser, server.url, **options)
            stack.callback(watched.close)
            watched.open(query)
            return watched

        yield opened


@pytest.fixture
def fake(monkeypatch):
    """The cluster that the page talks to."""
    return replace_cluster(monkeypatch)

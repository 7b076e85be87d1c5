"""A cluster's jobs and nodes in the browser, on a cluster that only remembers."""

import pytest

from raysim._tools.web.page_server import Server
from tests.tools.submit.fakes import line
from tests.tools.web.browser import Watched, until
from tests.tools.web.fake_cluster import ADDRESS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def test_jobs_and_nodes_are_shown_and_a_run_is_stopped(fake, tmp_path, browser):
    fake.put("digits-1", log=line("round", round=4, rounds=9, loss=0.5, accuracy=0.75))
    fake.put("digits-2", "FAILED", log=line("failed", text="the data are gone"), code=1)
    server = Server(tmp_path, port=0, address=ADDRESS)
    watched = Watched(browser, server.url)
    try:
        page = watched.open()
        page.get_by_role("link", name="cluster").click()
        page.get_by_text("NVIDIA H200").wait_for()
        row = page.locator("tr", has_text="digits-1")
        until(page, lambda: "75.0 %" in row.inner_text())
        assert "running" in row.inner_text()
        assert "4 / 9" in row.inner_text()
        assert "failed" in page.locator("tr", has_text="digits-2").inner_text()
        row.get_by_role("button", name="stop").click()
        page.get_by_text("after the current round").wait_for()
        assert fake.stopped == ["digits-1"]
    finally:
        watched.close()
        server.close()

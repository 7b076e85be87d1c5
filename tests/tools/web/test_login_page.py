"""How a browser gets in, and what it keeps."""

import pytest

from raysim._tools.web.page_server import Server
from tests.tools.web.browser import Watched, until
from tests.tools.web.made_runs import MadeRun, falling

pytestmark = [pytest.mark.slow, pytest.mark.external]


@pytest.fixture
def servers(tmp_path):
    MadeRun(tmp_path / "a").add(falling(3)).end()
    MadeRun(tmp_path / "b").add(falling(3)).end()
    both = [Server(tmp_path, port=0) for _ in range(2)]
    yield both
    for server in both:
        server.close()


def test_the_printed_url_opens_the_page_of_its_server(servers, browser):
    watched = Watched(browser, servers[0].url)
    page = watched.page
    page.goto(servers[0].url)
    until(page, lambda: watched.names() == ["b", "a"] or watched.names() == ["a", "b"])
    assert servers[0].site.token not in page.url
    page.goto(servers[1].url)
    page.get_by_text("2 runs").wait_for()
    page.goto(servers[0].url.partition("login")[0])  # whose cookie is still there
    page.get_by_text("2 runs").wait_for()
    watched.close()


def test_the_link_in_a_notebook_opens_the_page(servers, tmp_path, browser):
    (tmp_path / "notebook.html").write_text(servers[0]._repr_html_())
    watched = Watched(browser, (tmp_path / "notebook.html").as_uri())
    with watched.open().expect_popup() as opened:
        watched.page.get_by_role("link").click()
    opened.value.get_by_text("2 runs").wait_for()
    watched.close()


def test_a_shared_view_is_kept_during_login(servers, browser):
    watched = Watched(browser, servers[0].url.partition("login")[0])
    page = watched.open("#filter=lr%3E1&group=1")
    page.get_by_label("Token").fill(servers[0].site.token)
    page.get_by_role("button", name="open").click()
    page.get_by_text("0 of 2 runs").wait_for()
    assert page.get_by_label("filter runs").input_value() == "lr>1"
    watched.close()


def test_a_restarted_server_asks_for_the_token_again(servers, tmp_path, browser):
    watched = Watched(browser, servers[0].url)
    page = watched.open()
    page.get_by_text("2 runs").wait_for()
    port = servers[0].port
    servers[0].close()
    page.get_by_text("The server does not answer").wait_for()
    servers[0] = Server(tmp_path, port=port)
    page.get_by_label("Token").wait_for()
    watched.complaints.clear()  # of connections that were refused
    watched.close()

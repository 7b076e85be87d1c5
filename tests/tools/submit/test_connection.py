"""Reaching a dashboard: addresses, tokens, and what is said where there is none."""

import http.server
import json
import socket
import threading
from types import SimpleNamespace

import pytest
from ray._private.authentication import http_token_authentication

import raysim as rs
from raysim._tools.submit import dashboard_connection
from raysim._tools.submit.dashboard_client import Cluster
from tests.coordinator.config_errors import refused

SECRET = "0123456789abcdef-secret"


@pytest.fixture(autouse=True)
def nothing_set(monkeypatch, tmp_path):
    for name in (*dashboard_connection.VARIABLES, "RAY_AUTH_TOKEN", "RAY_AUTH_TOKEN_PATH", "RAY_AUTH_MODE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))


class Dashboard(http.server.BaseHTTPRequestHandler):
    """Answers /api/version as a dashboard of Ray 2.60 with a token does."""

    def do_GET(self):
        self.server.heard.append(dict(self.headers))
        status, body = self.server.answer(self.headers.get("Authorization"))
        self.send_response(status)
        if status == 302:
            self.send_header("Location", "/login")
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


VERSION = (200, json.dumps({"version": "4", "ray_version": "2.60.0"}))


def with_token(bearer):
    if bearer is None:
        return 401, "Unauthorized: Missing authentication token"
    return VERSION if bearer == f"Bearer {SECRET}" else (403, "Forbidden: Invalid authentication token")


@pytest.fixture
def dashboard(request):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Dashboard)
    server.answer, server.heard = request.param, []
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    server.address = f"http://127.0.0.1:{server.server_port}"
    yield server
    server.shutdown()
    thread.join()
    server.server_close()


def test_the_address_comes_from_the_option_then_from_the_environment(monkeypatch):
    monkeypatch.setenv("RAY_API_SERVER_ADDRESS", "http://ray:1")
    assert dashboard_connection.resolve_dashboard_url(None) == "http://ray:1"
    monkeypatch.setenv("RAYSIM_ADDRESS", "https://raysim:2/")
    assert dashboard_connection.resolve_dashboard_url(None) == "https://raysim:2"
    assert dashboard_connection.resolve_dashboard_url("127.0.0.1:8265") == "http://127.0.0.1:8265"


@pytest.mark.parametrize(
    ("given", "said"),
    [
        (None, "No cluster given. Use --address"),
        ("auto", "'auto' is not a dashboard's address"),
        ("ray://host:10001", "not a dashboard's address"),
        ("http://", "not a dashboard's address"),
        ("http://host:port", "not a dashboard's address"),
    ],
)
def test_no_address(given, said):
    with refused(said):
        dashboard_connection.resolve_dashboard_url(given)


def test_the_token_is_found_where_ray_reads_it(monkeypatch, tmp_path):
    assert dashboard_connection.token() is None
    (tmp_path / ".ray").mkdir()
    (tmp_path / ".ray" / "auth_token").write_text("from home\n")
    assert dashboard_connection.token() == "from home"
    monkeypatch.setenv("RAY_AUTH_TOKEN_PATH", str(tmp_path / "nowhere"))
    assert dashboard_connection.token() is None
    (tmp_path / "token").write_text("from file")
    monkeypatch.setenv("RAY_AUTH_TOKEN_PATH", str(tmp_path / "token"))
    assert dashboard_connection.token() == "from file"
    monkeypatch.setenv("RAY_AUTH_TOKEN", "from text")
    assert dashboard_connection.token() == "from text"


@pytest.mark.parametrize("dashboard", [lambda _: VERSION], indirect=True)
@pytest.mark.parametrize("found", [SECRET, ""])
def test_the_token_is_not_sent_to_a_dashboard_that_needs_none(dashboard, monkeypatch, found):
    """Not from Ray's client either, though it finds one; and it wants none, though it finds none."""

    def look():
        if not found:
            raise rs.ConfigError("token authentication is on, and there is no token")
        return {"authorization": f"Bearer {found}"}

    finding = SimpleNamespace(get_token_for_http_header=look)
    authenticated = SimpleNamespace(is_token_auth_enabled=lambda: True)
    monkeypatch.setattr(http_token_authentication, "auth_utils", authenticated)
    monkeypatch.setattr("ray._raylet.AuthenticationTokenLoader", SimpleNamespace(instance=lambda: finding))
    monkeypatch.setenv("RAY_AUTH_TOKEN", SECRET)
    assert dashboard_connection.headers(dashboard.address) == {}
    cluster = Cluster(dashboard.address)
    dashboard.answer = lambda bearer: (404, "")
    assert cluster.job("any") is None
    sent = [{name.lower(): value for name, value in heard.items()} for heard in dashboard.heard]
    assert "authorization" not in sent[-1]
    assert not any(headers.get("authorization") for headers in sent)


@pytest.mark.parametrize("dashboard", [with_token], indirect=True)
def test_the_token_is_sent_to_a_dashboard_that_asks_for_it(dashboard, monkeypatch):
    with refused("needs a token"):
        dashboard_connection.headers(dashboard.address)
    monkeypatch.setenv("RAY_AUTH_TOKEN_PATH", "/nowhere/token")
    with refused(r"/nowhere/token .*RAY_AUTH_TOKEN_PATH"):
        dashboard_connection.headers(dashboard.address)
    monkeypatch.setenv("RAY_AUTH_TOKEN", "another-clusters-token")
    with refused(r"rejects .*RAY_AUTH_TOKEN") as error:
        dashboard_connection.headers(dashboard.address)
    assert "another-clusters-token" not in str(error.value)
    monkeypatch.setenv("RAY_AUTH_TOKEN", SECRET)
    assert dashboard_connection.headers(dashboard.address) == {"Authorization": f"Bearer {SECRET}"}


@pytest.mark.parametrize(
    "dashboard",
    [lambda _: (200, "<html>hello</html>"), lambda _: (404, "no"), lambda _: (302, "")],
    indirect=True,
)
def test_a_server_that_is_not_a_dashboard(dashboard):
    with refused(r"not a Ray dashboard \(status (200|404|302)\)"):
        dashboard_connection.headers(dashboard.address)
    assert len(dashboard.heard) == 1  # no redirect is followed


def test_an_address_without_a_server(closed_port):
    with refused(r"Connection refused.*tunnel") as error:
        dashboard_connection.headers(f"http://127.0.0.1:{closed_port}")
    assert "HTTPConnectionPool" not in str(error.value)


def test_a_server_that_does_not_answer(monkeypatch):
    monkeypatch.setattr(dashboard_connection, "TIMES", (1.0, 0.05))
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        with refused(r"does not answer within 0 s"):
            dashboard_connection.headers(f"http://127.0.0.1:{silent.getsockname()[1]}")

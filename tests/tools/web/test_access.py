"""Requests that the server must reject: they get a status of 4xx, and nothing changes."""

import asyncio
import contextlib
import os
import select
import socket
from pathlib import Path

import pytest
from aiohttp import ClientSession, CookieJar

from raysim._tools.web.index.run_index import RunIndex
from raysim._tools.web.page_server import Server
from tests.tools.web.http_requests import asked, bearer
from tests.tools.web.made_runs import MadeRun, falling

ALL = [
    ("GET", "/"),
    ("GET", "/assets/main.js"),
    ("GET", "/api/events"),
    ("GET", "/api/experiment?path=run"),
    ("GET", "/api/picture?path=run&kind=partition"),
    ("GET", "/api/report/stored?path=run"),
    ("GET", "/api/report/current?path=run"),
    ("GET", "/api/cluster"),
    ("POST", "/api/curves"),
    ("POST", "/api/experiment/start"),
    ("POST", "/api/runs/stop"),
]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """A served folder with a run, and links in it to a secret outside."""
    place = tmp_path_factory.mktemp("access")
    root, secret = place / "runs", place / "secret"
    MadeRun(root / "run").add(falling(5)).end()
    MadeRun(secret / "hidden").add(falling(5)).end()
    (secret / "word").write_text("the secret word")
    (root / "way out").symlink_to(secret)
    linked = MadeRun(root / "linked").add(falling(5)).path
    for name in ("experiment.yaml", "metrics.jsonl"):
        (linked / name).unlink()
        (linked / name).symlink_to(secret / "word")
    return root


@pytest.fixture(scope="module")
def server(folder):
    server = Server(folder, port=0, names=("Runs.Example.org",))
    yield server
    server.close()


def with_token(server, request):
    return request.replace("\r\n", f"\r\nAuthorization: Bearer {server.site.token}\r\n", 1)


def raw(server, request):
    """The answer to bytes that no HTTP client would send."""

    async def ask():
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(with_token(server, request).encode("latin1"))
        await writer.drain()
        answer = await reader.read(4096)
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()
        return answer.decode(errors="replace")

    return asyncio.run(ask())


def files(folder):
    """Everything in a folder, to see that nothing changes."""
    found = sorted(file for file in Path(folder).rglob("*") if ".raysim-queue" not in str(file))
    return {str(file): file.read_bytes() if file.is_file() else None for file in found}


# ---- the token ---


def test_nothing_is_answered_without_the_token(server):
    for method, path in ALL:
        for headers in (
            {},
            {"Authorization": "Bearer wrong"},
            {"Cookie": "raysim=wrong"},
            {"Authorization": "Bearer "},
        ):
            status, text = asked(server, method, path, False, headers=headers)
            assert status == (302 if path == "/" else 401), (path, headers)
            assert "token" in text or path == "/"


def test_the_token_is_exchanged_for_a_cookie(server):
    token = server.site.token
    assert len(token) >= 32
    assert server.url.endswith(f"/login#token={token}")
    assert asked(server, "GET", "/login", False)[0] == 200
    assert asked(server, "POST", "/login", False, data={"token": "wrong"})[0] == 401
    assert asked(server, "GET", "/")[0] == 200

    async def through_the_form():
        async with ClientSession(cookie_jar=CookieJar(unsafe=True)) as session:
            url = f"http://127.0.0.1:{server.port}"
            async with session.post(f"{url}/login", data={"token": token}) as answer:
                assert answer.status == 200  # the page, after a redirect
            (cookie,) = session.cookie_jar
            assert cookie["httponly"]
            assert cookie["samesite"] == "Strict"
            assert token not in cookie.value
            async with session.get(f"{url}/api/experiment?path=run") as answer:
                return answer.status

    assert asyncio.run(through_the_form()) == 200


# ---- other sites ---


def test_the_host_must_be_a_name_of_this_server(server):
    for host in ("evil.example", "localhost.evil.example", "127.0.0.1.evil.example", ""):
        status, text = asked(server, "GET", "/api/experiment?path=run", headers={"Host": host})
        assert 400 <= status < 500, host
        assert "Digits" not in text
    assert asked(server, "GET", "/", headers={"Host": "runs.example.org:80"})[0] == 200


QUESTION = {"json": {"columns": ["loss"], "runs": [["run", 0, 0]]}}


def test_the_page_works_behind_a_proxy_that_replaces_host(server):
    """The browser says that the page is the server's own, or Origin has a name given on start."""
    for headers in (
        {"Origin": "https://lab.example.org", "Sec-Fetch-Site": "same-origin"},
        {"Origin": "http://runs.example.org"},
        {"Origin": "https://Runs.Example.org:8443"},
    ):
        assert asked(server, "GET", "/assets/main.js", headers=headers)[0] == 200
        assert asked(server, "POST", "/api/curves", headers=headers, **QUESTION)[0] == 200
    for relation in ("cross-site", "same-site"):
        headers = {"Origin": "https://lab.example.org", "Sec-Fetch-Site": relation}
        assert asked(server, "POST", "/api/curves", headers=headers, **QUESTION)[0] == 403
    status, text = asked(
        server, "POST", "/api/curves", headers={"Origin": "http://lab.example.org"}, **QUESTION
    )
    assert (status, "--name 'lab.example.org'" in text) == (403, True)


def test_pages_of_other_sites_are_refused(server, folder):
    before = files(folder)
    for origin in ("http://evil.example", "null", "http://127.0.0.1:1", "https://localhost"):
        for path in ("/api/experiment/start", "/api/runs/stop", "/api/curves", "/api/events"):
            method = "GET" if path == "/api/events" else "POST"
            body = {"text": "rounds: 1", "where": "here"}
            status, _ = asked(server, method, path, headers={"Origin": origin}, json=body)
            assert status == 403, (origin, path)
    assert files(folder) == before


def test_every_answer_forbids_foreign_scripts(server):
    async def headers(path):
        async with (
            ClientSession(headers=bearer(server.site)) as session,
            session.get(f"http://127.0.0.1:{server.port}{path}") as answer,
        ):
            return answer.headers

    for path in ("/", "/assets/main.js", "/api/nothing", "/api/experiment?path=run"):
        found = asyncio.run(headers(path))
        assert "script-src 'self'" in found["Content-Security-Policy"]
        assert "unsafe" not in found["Content-Security-Policy"]
        assert found["X-Content-Type-Options"] == "nosniff"
        assert "Access-Control-Allow-Origin" not in found


# ---- malformed requests ---

FORM = "application/x-www-form-urlencoded"
MALFORMED = [
    *(
        ("/api/experiment/check", f"Content-Type: application/json\r\nContent-Encoding: {c}")
        for c in ("gzip", "x")
    ),
    *(("/", f"Origin: {address}") for address in ("http://[::", "http://]")),
    ("/login", f"Content-Type: {FORM}\r\nContent-Encoding: deflate"),
    ("/login", f"Content-Type: {FORM}; charset=nonsense"),
    ("/login", "Content-Type: multipart/form-data"),
    ("/login", "Content-Type: multipart/form-data; boundary=x"),
    ("/login", f"Content-Type: {FORM}"),
]


def test_malformed_requests_get_a_status_and_no_traceback(server, capfd):
    for path, head in MALFORMED:
        request = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 7\r\n{head}\r\n\r\ntoken=\xff"
        assert raw(server, request).split()[1].startswith("4"), head
    for host in ("[::", "[::1", "]", "[1]", "\xff", "a b", "x" * 9000):
        assert raw(server, f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n").split()[1] in ("400", "421"), host
    assert "Traceback" not in capfd.readouterr().err


def test_bodies_of_another_form_are_refused(server):
    headers = {"Content-Type": "application/json"}
    empty = b'{"columns": [], "runs": []}', b'{"columns": ["a"], "runs": [["a", 0]]}'
    for path in ("/api/curves", "/api/experiment/check", "/api/experiment/start", "/api/runs/stop"):
        for body in (b"", b"{", b"[]", b"[" * 100_000, *empty):
            assert asked(server, "POST", path, data=body, headers=headers)[0] == 400, (path, body[:30])


@pytest.mark.parametrize("length", ["Content-Length: 104857600", "Transfer-Encoding: chunked"])
def test_a_body_of_100_megabytes_is_refused_early(server, length):
    path = "/api/experiment/check"
    head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n{length}\r\n\r\n"
    chunk = b"a" * 2**20
    sent, answer = 0, b""
    with socket.create_connection(("127.0.0.1", server.port), timeout=20) as line:
        line.sendall(with_token(server, head).encode())
        with contextlib.suppress(OSError):  # the server closes the connection
            while sent < 100 and not answer:
                line.sendall(b"100000\r\n" + chunk + b"\r\n" if "chunked" in length else chunk)
                sent += 1
                answer = line.recv(100) if select.select([line], [], [], 0)[0] else b""
    assert answer.startswith(b"HTTP/1.1 413") or (not answer and sent < 100)
    assert sent < 20
    assert asked(server, "GET", "/")[0] == 200


# ---- files outside the served folder ---


def test_nothing_outside_the_folder_is_sent(server):
    outside = (
        "../secret/hidden",
        "/etc",
        "run/../../secret/hidden",
        "way out/hidden",
        "way%20out/hidden",
        "linked",
    )
    for path in (*outside, "..%2Fsecret%2Fhidden", "run%00", "~", "run/experiment.yaml", ".", ""):
        for address in ("experiment?path=", "picture?kind=partition&path=", "pictures?path="):
            status, text = asked(server, "GET", f"/api/{address}{path}")
            assert 400 <= status < 500 or text == "[]", (address, path)
            assert "secret word" not in text
        status, text = asked(
            server, "POST", "/api/curves", json={"columns": ["loss"], "runs": [[path, 0, 0]]}
        )
        assert (status, text[4:].strip()) == (200, "[]")


def test_assets_are_only_those_of_the_page(server):
    for path in ("../access.py", "%2e%2e/access.py", "..%2faccess.py", "/etc/passwd"):
        answer = raw(server, f"GET /assets/{path} HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert answer.split()[1] in ("403", "404"), path


def test_the_table_does_not_follow_links(server):
    server.site.index.look()
    assert set(server.site.index.entries) == {"run", "linked"}
    linked = server.site.index.entries["linked"]
    assert linked.config == {}
    assert linked.log.rows == 0


def test_a_pipe_in_a_runs_folder_does_not_block(tmp_path):
    run = MadeRun(tmp_path / "run").path
    os.mkfifo(run / "metrics.jsonl")
    index = RunIndex(tmp_path)
    index.look()
    assert index.entries["run"].log.rows == 0

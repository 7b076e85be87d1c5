"""``raysim serve`` as a process, and ``rs.serve``."""

import re
import signal
import socket
import subprocess
import sys
from urllib.request import Request, urlopen

import pytest

import raysim as rs
from tests.tools.web import vendored
from tests.tools.web.made_runs import MadeRun

SERVE = (sys.executable, "-m", "raysim._tools.cli", "serve")


@pytest.mark.slow
def test_serve_prints_its_address_and_stops_on_ctrl_c(tmp_path):
    process = subprocess.Popen([*SERVE], cwd=tmp_path, stdout=subprocess.PIPE, text=True)
    try:
        line = process.stdout.readline()
        url, token = re.fullmatch(
            r"Showing runs at (http://127\.0\.0\.1:\d+/)login#token=(\w+) .*\n", line
        ).groups()
        assert urlopen(url).url == f"{url}login"
        assert urlopen(Request(url, headers={"Authorization": f"Bearer {token}"})).url == url
        assert (tmp_path / "runs").is_dir()  # where runs will be
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 0
    finally:
        process.kill()
        process.stdout.close()
        process.wait()


def test_a_used_port_and_a_missing_folder_are_reported(tmp_path):
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        with pytest.raises(rs.ConfigError, match=r"listen .*--port"):
            rs.serve(tmp_path, port=other.getsockname()[1])
    with pytest.raises(rs.ConfigError, match="There is no folder"):
        rs.serve(tmp_path / "rusn")
    run = MadeRun(tmp_path / "a")
    with pytest.raises(rs.ConfigError, match="folder of a run"):
        rs.serve(run.path)


def test_serve_from_python(tmp_path):
    server = rs.serve(tmp_path)
    assert str(tmp_path) in repr(server)
    assert server.url in repr(server).split()
    assert urlopen(server.url).status == 200
    server.close()
    server.close()
    with pytest.raises(OSError, match="refused"):
        urlopen(server.url)


def test_vendored_libraries_are_unchanged():
    assert vendored.digests() == vendored.recorded()

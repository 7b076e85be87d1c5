"""A worker without a head ends itself. The cloud is a server on loopback, and PATH has only stand-ins."""

import importlib
import json
import socket
import subprocess
import sys
import threading
from contextlib import nullcontext
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace
from urllib.error import HTTPError

import pytest

from tests.cluster.launchers import CLOUDS, FOLDER, prepared, workers

GOOGLE = "/compute/v1/projects/lab/zones/europe-west4-a/instances/me"
AZURE = "/subscriptions/1/resourceGroups/raysim/providers/Microsoft.Compute/virtualMachines/me"
METADATA = {
    "/computeMetadata/v1/instance/service-accounts/default/token": json.dumps({"access_token": "mine"}),
    "/computeMetadata/v1/project/project-id": "lab",
    "/computeMetadata/v1/instance/zone": "projects/123/zones/europe-west4-a",
    "/computeMetadata/v1/instance/name": "me",
    "/metadata/identity/oauth2/token": json.dumps({"access_token": "mine"}),
    "/metadata/instance/compute/resourceId": AZURE,
}


class Cloud(BaseHTTPRequestHandler):
    def do_GET(self):
        header, value = (
            ("Metadata-Flavor", "Google") if self.path.startswith("/compute") else ("Metadata", "true")
        )
        self.send_response(200 if self.headers[header] == value else 400)
        self.end_headers()
        self.wfile.write(METADATA[self.path.partition("?")[0]].encode())

    def do_DELETE(self):
        is_allowed = self.server.allows and self.headers["Authorization"] == "Bearer mine"
        self.server.deleted += [self.path.partition("?")[0]] * is_allowed
        self.send_response(202 if is_allowed else 403)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def programs(tmp_path, monkeypatch):
    """Makes programs, which are the only ones on PATH."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def make(**scripts):
        for name, script in scripts.items():
            (tmp_path / name.replace("_", "-")).write_text(f"#!/bin/sh\n{script}\n")
            (tmp_path / name.replace("_", "-")).chmod(0o755)

    make(sudo='shift; "$@"', poweroff=f": > {tmp_path}/off")
    return make


@pytest.fixture
def watchdog(programs, monkeypatch):
    monkeypatch.syspath_prepend(FOLDER)
    return importlib.import_module("watchdog")


@pytest.mark.parametrize(
    ("cloud", "allows", "deleted", "is_off"),
    [
        ("aws", True, [], True),
        ("gcp", True, [GOOGLE], False),
        ("gcp", False, [], True),
        ("azure", True, [AZURE], False),
        ("azure", False, [], False),
    ],
)
def test_each_cloud_is_ended_in_the_way_that_ends_its_charges(
    watchdog, tmp_path, cloud, allows, deleted, is_off
):
    with HTTPServer(("127.0.0.1", 0), Cloud) as server:
        server.allows, server.deleted, url = allows, [], f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            with nullcontext() if deleted or is_off else pytest.raises(HTTPError):
                watchdog.end_machine(cloud, url, url)
        finally:
            server.shutdown()
    assert (server.deleted, (tmp_path / "off").exists()) == (deleted, is_off)


def test_only_a_long_silence_ends_the_machine_and_a_refusal_is_tried_again(watchdog, monkeypatch):
    """The head restarts from minute 20 to 30, and is lost after minute 39."""
    clock, tries = SimpleNamespace(now=0.0, strftime=str), []
    heads = [socket.create_server(("127.0.0.1", 0))]
    port = heads[0].getsockname()[1]

    def sleep(_):
        clock.now += 60
        if clock.now in (20 * 60, 40 * 60):
            heads.pop().close()
        if clock.now == 30 * 60:
            heads.append(socket.create_server(("127.0.0.1", port)))
        if clock.now == 56 * 60:
            raise SystemExit

    def end():
        tries.append(clock.now / 60)
        raise OSError("The cloud is busy.")

    clock.monotonic, clock.sleep = lambda: clock.now, sleep
    monkeypatch.setattr(watchdog, "time", clock)
    with pytest.raises(SystemExit):
        watchdog.watch(f"127.0.0.1:{port}", end)
    assert tries == [54, 55]


@pytest.mark.parametrize("cloud", CLOUDS)
def test_every_worker_and_no_head_starts_it_before_anything_else(cloud):
    config = prepared(cloud)
    for kind in workers(config).values():
        for key in ("worker_setup_commands", "worker_start_ray_commands"):
            assert f"cluster/watchdog.py {cloud} $RAY_HEAD_IP:6379" in kind.get(key, config[key])[0]
        assert cloud != "aws" or kind["node_config"]["InstanceInitiatedShutdownBehavior"] == "terminate"
    head = [
        config["available_node_types"]["head"],
        config["head_setup_commands"],
        config["head_start_ray_commands"],
    ]
    assert "watchdo" not in str(head)


def test_it_needs_no_package():
    subprocess.run([sys.executable, "-S", "-E", "-B", "-c", "import watchdog"], cwd=FOLDER, check=True)


@pytest.mark.parametrize("cloud", ["aws", "gcp"])
def test_a_machine_that_no_head_has_set_up_shuts_down(cloud, programs, tmp_path):
    machines = [kind["node_config"] for kind in workers(prepared(cloud)).values()]
    (script,) = {each.get("UserData") or each["metadata"]["items"][0]["value"] for each in machines}
    (tmp_path / "sh").symlink_to("/bin/sh")
    watchdog = prepared(cloud)["worker_start_ray_commands"][0]
    for processes, is_off in ((script + watchdog, False), (script, True)):
        (tmp_path / "processes").write_text(processes)
        programs(systemd_run='"$@"', sleep="", pgrep=f'/bin/grep "$2" {tmp_path}/processes')
        subprocess.run(["/bin/sh", "-c", script], check=True, capture_output=True)
        assert (tmp_path / "off").exists() == is_off

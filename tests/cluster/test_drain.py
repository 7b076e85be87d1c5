"""``cluster/drain.py`` against a metadata service on loopback, which answers as each cloud's manual says."""

import importlib
import json
import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.cluster.launchers import CLOUDS, FOLDER, launcher


def answers(state):
    """Return the required header and the answer of each path; ``state`` is "calm", "others" or "notice"."""
    is_due = state == "notice"
    events = [{"EventType": "Freeze", "Resources": ["me"]}]
    events += [{"EventType": "Preempt", "Resources": ["me" if is_due else "other"]}] * (state != "calm")
    azure = ("Metadata", "true")
    paths = {
        "PUT /latest/api/token": (("X-aws-ec2-metadata-token-ttl-seconds", "60"), "token"),
        "GET /computeMetadata/v1/instance/preempted": (("Metadata-Flavor", "Google"), str(is_due).upper()),
        "GET /metadata/instance/compute/name": (azure, "me"),
        "GET /metadata/scheduledevents": (azure, json.dumps({"Events": events})),
    }
    if is_due:
        action = json.dumps({"action": "terminate", "time": "2027-01-01T00:02:00Z"})
        paths["GET /latest/meta-data/spot/instance-action"] = (("X-aws-ec2-metadata-token", "token"), action)
    return paths


class Metadata(BaseHTTPRequestHandler):
    def do_GET(self):
        found = answers(self.server.state).get(f"{self.command} {self.path.partition('?')[0]}")
        if found is None or self.headers[found[0][0]] != found[0][1]:
            self.send_error(401 if found else 404)
            return
        self.send_response(200)
        self.end_headers()
        self.wfile.write(found[1].encode())

    do_PUT = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture
def service():
    with HTTPServer(("127.0.0.1", 0), Metadata) as server:
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("cloud", CLOUDS)
def test_only_a_notice_for_this_machine_counts(cloud, service, monkeypatch):
    monkeypatch.syspath_prepend(FOLDER)
    drain = importlib.import_module("drain")
    for service.state in ("calm", "others", "notice"):
        assert drain.is_reclaimed(cloud, service.url) == (service.state == "notice")
    assert not drain.is_reclaimed(cloud, f"{service.url}/broken")


@pytest.mark.parametrize("cloud", CLOUDS)
def test_workers_watch_their_cloud_and_start_without_the_libraries_of_the_image(cloud, tmp_path):
    for name in ("ray", "python"):
        stub = tmp_path / "raysim-env/bin" / name
        stub.parent.mkdir(parents=True, exist_ok=True)
        stub.write_text('#!/bin/sh\necho "${LD_LIBRARY_PATH:-none}"\n')
        stub.chmod(0o755)
    *_, watch, start = launcher(cloud)["worker_start_ray_commands"]
    assert f"cluster/drain.py {cloud} $RAY_HEAD_IP:6379" in watch
    env = {"HOME": str(tmp_path), "PATH": "/usr/bin:/bin", "LD_LIBRARY_PATH": "/usr/local/cuda/lib"}
    done = subprocess.run(["bash", "-c", start], env=env, capture_output=True, text=True, check=True)
    assert done.stdout == "none\n"


HEAD = """
import subprocess, sys, ray
from raysim._actors.cluster import start_local_ray, ray_internals
start_local_ray.start()
at_work = ray.remote(num_cpus=1)(type("Busy", (), {"ask": lambda self: 1})).remote()
ray.get(at_work.ask.remote())
context = ray.get_runtime_context()
assert not ray_internals.draining_nodes()

class Trial:
    def ask(self):
        from raysim._actors.cluster import draining
        draining.SECONDS = 0
        self.watch = getattr(self, "watch", None) or draining.DrainWatch()
        return self.watch.has_news()

trial = ray.remote(num_cpus=0)(Trial).remote()
assert not ray.get(trial.ask.remote())
watch = f"import drain; drain.watch('aws', {context.gcs_address!r}, {sys.argv[1]!r})"
subprocess.run([sys.executable, "-c", watch], check=True)
assert list(ray_internals.draining_nodes()) == [context.get_node_id()]
assert ray.get([trial.ask.remote() for _ in range(2)]) == [True, False]
"""


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_real_node_drains_after_the_notice(service):
    service.state = "notice"
    env = os.environ | {"PYTHONPATH": os.pathsep.join([str(FOLDER), os.environ.get("PYTHONPATH", "")])}
    subprocess.run([sys.executable, "-c", HEAD, service.url], env=env, check=True)

"""Node providers of the fake cloud; imported by the autoscaler's own process on the head."""

import ctypes
import functools
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

from ray._private.parameter import RayParams
from ray.autoscaler._private.fake_multi_node.node_provider import FakeMultiNodeProvider


class Loopback(FakeMultiNodeProvider):
    """Ray's fake provider, its nodes on loopback addresses of their own rather than the machine's."""

    def _create_node_with_resources_and_labels(self, *args):
        here = functools.partial(RayParams, node_ip_address=f"127.0.0.{3 + self._next_node_id}")
        with mock.patch("ray._private.parameter.RayParams", here):
            super()._create_node_with_resources_and_labels(*args)


class Steered(Loopback):
    """A cloud whose workers lack the folder that its file ``disk`` names."""

    def create_node_with_resources_and_labels(self, *arguments, **named):
        home = Path(os.environ["RAY_TMPDIR"])
        with ThreadPoolExecutor(
            1
        ) as thread:  # mounts belong to a thread, and to the processes that it starts
            if (home / "disk").exists():
                # Each node unpacks a job's upload, and would replace the head's copy.
                uploads = home / "session_latest" / "runtime_resources"
                thread.submit(_hide, (home / "disk").read_text(), uploads).result()
            thread.submit(super().create_node_with_resources_and_labels, *arguments, **named).result()


def _hide(*folders):
    assert ctypes.CDLL(None).unshare(0x20000) == 0  # CLONE_NEWNS
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    for folder in folders:
        subprocess.run(["mount", "-t", "tmpfs", "none", folder], check=True)

"""Direct links between real nodes heal, and the doctor tries them."""

import json
import shutil
import subprocess
import sys

import pytest

from tests.cluster import troubled_links

pytestmark = [pytest.mark.slow, pytest.mark.external, pytest.mark.timeout(1500)]


@pytest.fixture(scope="module")
def found():
    tools = all(map(shutil.which, ("unshare", "nsenter", "ip", "ss")))
    if not tools or subprocess.run(["unshare", "--net", "--mount", "true"], check=False).returncode:
        pytest.skip("network namespaces need root and iproute2")
    command = [sys.executable, troubled_links.__file__]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    return json.loads(next(line for line in done.stdout.splitlines() if line.startswith("{")))


def test_a_run_in_trouble_ends_with_the_bits_of_one_process_and_with_direct_links(found):
    said = " ".join(found["warnings"])
    assert all(found["hits"].values()), found
    assert found["same"]
    assert found["links of the head"] == troubled_links.NODES - 1
    assert "are made again" in said
    assert "died" in said
    assert "through the head" not in said


def test_the_doctor_finds_a_firewall(found):
    assert found["doctor"].startswith("warning: the nodes cannot connect")

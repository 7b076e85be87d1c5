"""The address that the head of a Slurm job announces, on a node whose own name means loopback."""

import pytest

from raysim._actors.cluster import ray_internals
from raysim._tools.submit import ray_on_slurm


@pytest.mark.slow
@pytest.mark.parametrize(
    ("nodes", "launcher", "announced"),
    [("1", "10.1.0.9", "127.0.1.1"), ("2", "10.1.0.9", "10.1.0.2"), ("2", "127.0.0.1", None)],
)
def test_other_nodes_never_get_a_loopback_address(monkeypatch, nodes, launcher, announced):
    routes = {"10.1.0.9:1": "10.1.0.2"}
    monkeypatch.setattr(ray_internals, "node_address", lambda peer=None: routes.get(peer, "127.0.1.1"))
    monkeypatch.setenv("PATH", "")  # no scontrol
    monkeypatch.setenv("SLURM_STEP_NUM_NODES", nodes)
    monkeypatch.setenv("SLURM_LAUNCH_NODE_IPADDR", launcher)
    if announced:
        assert ray_on_slurm._find_head_address() == announced
    else:
        with pytest.raises(SystemExit, match="only the loopback address"):
            ray_on_slurm._find_head_address()


@pytest.mark.parametrize(("second", "announced"), [("127.0.0.1", "127.0.1.1"), ("10.1.0.9", "10.1.0.2")])
def test_loopback_serves_only_if_slurm_has_all_nodes_on_this_machine(
    monkeypatch, tmp_path, second, announced
):
    routes = {"10.1.0.9:1": "10.1.0.2"}
    monkeypatch.setattr(ray_internals, "node_address", lambda peer=None: routes.get(peer, "127.0.1.1"))
    (tmp_path / "scontrol").write_text(f"#!/bin/sh\necho NodeAddr=127.0.0.1\necho NodeAddr={second}\n")
    (tmp_path / "scontrol").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("SLURM_STEP_NUM_NODES", "2")
    assert ray_on_slurm._find_head_address() == announced

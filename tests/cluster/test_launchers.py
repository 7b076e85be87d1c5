"""The files for `ray up`, against Ray's own schema, Ray's own scheduler, and what the manual promises of them."""

import re
import shlex
import subprocess
import sys
from unittest.mock import Mock

import pytest
import yaml

from raysim._actors.cluster import capacity, node_report_script
from tests.cluster.launchers import CLOUDS, FOLDER, RAY_UP, STARTS, launcher, prepared, text, workers

MARKET = "ray.io/market-type"
MANUAL = FOLDER.parent / "docs" / "clusters.md"


@pytest.mark.parametrize("name", RAY_UP)
def test_ray_accepts_it_and_refuses_what_is_wrong(name):
    from ray.autoscaler._private.util import validate_config

    config = prepared(name)
    validate_config(config)
    for change in ({"min_workerz": 1}, {"head_node_type": "none"}):
        with pytest.raises(Exception, match=next(iter(change))):
            validate_config(config | change)


@pytest.mark.parametrize("name", RAY_UP)
def test_every_start_asks_for_the_token_and_nothing_listens_outside(name):
    config = prepared(name)
    starts = [c for key in STARTS for c in config[key] if "ray start" in c]
    assert len(starts) == 2
    for command in starts:
        before, _, after = command.partition("ray start")
        assert "RAY_AUTH_MODE=token" in before
        assert "--metrics-export-port=8080" in after
    (head,) = (c for c in starts if "--head" in c)
    assert "--dashboard-host=127.0.0.1" in head
    assert "--num-cpus=0" in head
    assert "--autoscaling-config=~/ray_bootstrap_config.yaml" in head
    assert "0.0.0.0" not in str(config)
    assert "security_group" not in config["provider"]  # Ray's own lets in ssh and the group itself
    for commands in (config[key] for key in STARTS):
        for command in commands:
            subprocess.run(["bash", "-n", "-c", command], check=True, timeout=20)


def test_the_token_travels_as_a_folder_and_stands_in_no_file():
    for name in RAY_UP:
        assert launcher(name)["file_mounts"]["~/.ray/auth_token"] == "~/.raysim/ray/auth_token"
    for file in FOLDER.rglob("*"):
        if file.is_file() and file.suffix != ".pyc":
            assert not re.search(r"\b[0-9a-f]{40,}\b|AKIA[0-9A-Z]{16}|PRIVATE KEY", file.read_text()), file


@pytest.mark.parametrize("name", CLOUDS)
def test_the_head_is_on_demand_without_clients_and_idle_workers_go(name):
    config = prepared(name)
    head = config["available_node_types"][config["head_node_type"]]
    assert head["resources"] == {"CPU": 0}
    assert head["max_workers"] == 0
    assert not spot(head)
    assert 0 < config["idle_timeout_minutes"] <= 15
    assert config["max_workers"] <= 16
    assert config["provider"]["cache_stopped_nodes"] is False


def spot(node_type):
    """Whether the cloud is asked for a machine that it may take away."""
    config = str(node_type["node_config"])
    return "'MarketType': 'spot'" in config or "'provisioningModel': 'SPOT'" in config or "'Spot'" in config


@pytest.mark.parametrize("name", CLOUDS)
def test_every_kind_of_worker_is_spot_first_and_on_demand_else(name):
    types = workers(prepared(name))
    assert set(types) == {f"{kind}-{market}" for kind in ("gpu", "cpu") for market in ("spot", "on-demand")}
    for type_name, node_type in types.items():
        market = "spot" if type_name.endswith("-spot") else "on-demand"
        assert node_type["labels"][MARKET] == market
        assert spot(node_type) == (market == "spot")
        assert node_type["min_workers"] == 0 < node_type["max_workers"] <= 8
        assert ("GPU" in node_type["resources"]) == type_name.startswith("gpu")
        assert "ray.io/accelerator-type" in node_type["labels"] or "GPU" not in node_type["resources"]
    for kind in ("gpu", "cpu"):
        cheap, sure = types[f"{kind}-spot"], types[f"{kind}-on-demand"]
        assert cheap["resources"] == sure["resources"]
        assert cheap["priority"] > sure["priority"]


@pytest.mark.parametrize("name", CLOUDS)
def test_every_node_installs_this_checkout_and_nothing_of_ray_s_choice(name):
    config = prepared(name)
    storage = {"aws": "s3fs", "gcp": "gcsfs", "azure": "adlfs"}[name]
    script = "bash ~/raysim/cluster/setup.sh"
    assert config["head_setup_commands"] == [f"{script} cpu {storage} {name}"]
    for type_name, node_type in workers(config).items():
        build = "cuda" if type_name.startswith("gpu") else "cpu"
        commands = node_type.get("worker_setup_commands", config["worker_setup_commands"])
        assert commands[1:] == [f"{script} {build} {storage}"]
    assert "nightly" not in str(config)
    assert ".dev0" not in str(config)  # what Ray's defaults would install
    assert "fallback.py" in str(config["head_start_ray_commands"])


@pytest.mark.parametrize("name", RAY_UP)
def test_what_is_installed_goes_to_the_nodes_and_nothing_else_of_the_folder(name):
    """Ray reads and hashes all of what is mounted at each `ray up`: a virtual environment, runs and history too."""
    mounts = {to: here for to, here in launcher(name)["file_mounts"].items() if "auth_token" not in to}
    assert mounts == {f"~/raysim/{here}": here for here in mounts.values()}
    project = (FOLDER.parent / "pyproject.toml").read_text()
    named = re.findall(r"^(?:include|readme|license-files) = (.+)$", project, re.MULTILINE)[:3]
    wanted = {name.rstrip("*") for name in re.findall(r'"(.+?)"', " ".join(named))}
    assert {"raysim", "tuning", "README.md"} < wanted
    assert set(mounts.values()) == {"pyproject.toml", "cluster", *wanted}
    assert all((FOLDER.parent / here).exists() for here in mounts.values())


def test_a_google_machine_that_is_taken_away_is_gone_with_its_disk():
    """Preempted it would be stopped otherwise: Ray neither sees nor deletes it then, and its disk costs on."""
    for node_type in workers(prepared("gcp")).values():
        plan = node_type["node_config"].get("scheduling", {})
        if spot(node_type):
            assert plan["instanceTerminationAction"] == "DELETE"
            assert plan["onHostMaintenance"] == "TERMINATE"
        for disk in node_type["node_config"]["disks"]:
            assert disk["autoDelete"] is True
            zone = prepared("gcp")["provider"]["availability_zone"]
            kind = disk["initializeParams"][
                "diskType"
            ]  # g2 machines take no pd-standard, which is the default
            assert kind == f"zones/{zone}/diskTypes/pd-balanced"


def test_azure_s_identity_outlives_ray_down():
    """One that Ray makes is deleted by `ray down`, and with it what it may do with the storage."""
    provider = launcher("azure")["provider"]
    assert provider["msi_name"]
    assert provider["msi_resource_group"] != provider["resource_group"]


def test_the_three_clouds_differ_in_nothing_else():
    own = {"provider", "available_node_types", "head_setup_commands", "worker_setup_commands"}
    common = lambda name: str({k: v for k, v in sorted(launcher(name).items()) if k not in own})
    aws, gcp, azure = (common(name).replace(f".py {name}", ".py") for name in CLOUDS)
    assert re.sub(r"RAY_AUTOSCALER_RECONCILE\S+ ", "", aws) == gcp == azure


@pytest.mark.slow
def test_ray_soon_asks_aws_again_for_the_rest_of_a_partial_grant(tmp_path):
    (tmp_path / "raysim-env/bin").mkdir(parents=True)
    asked = "from ray.autoscaler.v2.instance_manager.config import InstanceReconcileConfig as c; "
    asked += "print(c().request_status_timeout_s)"
    (tmp_path / "raysim-env/bin/ray").write_text(f"#!/bin/sh\nexec {sys.executable} -c '{asked}'\n")
    (tmp_path / "raysim-env/bin/ray").chmod(0o755)
    (start,) = (command for command in launcher("aws")["head_start_ray_commands"] if "ray start" in command)
    env = {"HOME": str(tmp_path), "PATH": ""}
    assert (
        subprocess.run(["/bin/bash", "-c", start], env=env, capture_output=True, check=True).stdout == b"60\n"
    )


PLACEHOLDERS = (
    r"us-west-2|us-central1|westus2|my-project|my-bucket|example\.com|111122223333|192\.0\.2\.|gpu\.present"
)


def test_editing_the_lines_marked_yours_leaves_no_placeholder():
    for file in (file for file in FOLDER.rglob("*") if file.is_file() and file.suffix != ".pyc"):
        others = [line.partition("#")[0] for line in file.read_text().splitlines() if "# YOURS" not in line]
        assert not [line for line in others if re.search(PLACEHOLDERS, line)], file


def test_readme_names_every_file_and_only_those():
    said = text("README.md")
    here = {f.name for f in FOLDER.rglob("*") if f.is_file() and f.suffix != ".pyc"}
    missing = {name for name in here - {"README.md", "Dockerfile.dockerignore"} if name not in said}
    assert not missing
    for name in re.findall(r"`(?:cluster/)?([\w/.-]+\.(?:yaml|sh|py|json|yml))`", said):
        assert any((root / name).exists() for root in (FOLDER, FOLDER / "kuberay", FOLDER.parent)), name


@pytest.mark.parametrize("name", RAY_UP)
def test_it_points_to_a_section_of_the_manual(name):
    (heading,) = re.findall(r'"(.+)" in docs/clusters.md', text(f"{name}.yaml"))
    assert f"## {heading}\n" in MANUAL.read_text()


def test_the_manual_installs_on_the_laptop_what_setup_installs_on_the_head():
    """`ray up` runs the same code on the laptop as the autoscaler does on the head."""
    wanted = re.findall(r"packages\+=\((.+?)\)", text("setup.sh"), re.DOTALL)
    assert len(wanted) == 3
    said = MANUAL.read_text().replace(
        "azure-mgmt-compute \\\n  azure-mgmt-network", "azure-mgmt-{compute,network}"
    )
    for name in shlex.split(" ".join(wanted)):
        assert f"{name} " in said.replace("\n", " ").replace('"', ""), name
    assert said.count("-r cluster/ray.txt") == 3


def test_google_s_gpu_image_has_a_driver_that_is_still_offered():
    """The family with driver 570 ended in April 2026, and torch for Blackwell needs 580 too."""
    (driver,) = re.findall(r"images/family/common-cu\S+-nvidia-(\d+)", text("gcp.yaml"))
    assert int(driver) >= 580


@pytest.mark.parametrize(("joined", "grows"), [(1, True), (2, True), (3, False)])
def test_a_run_waits_for_listed_machines_that_still_install(tmp_path, monkeypatch, joined, grows):
    """By the file that `ray up` leaves on the head, in which all three machines have one type without resources."""
    (tmp_path / "config").write_text(yaml.safe_dump(prepared("local")))
    monkeypatch.setattr(
        node_report_script, "monitors", lambda _: [{"autoscaling-config": str(tmp_path / "config")}]
    )
    monkeypatch.setattr("ray._private.state.state.get_cluster_config", lambda: None)
    monkeypatch.setattr("ray.get_runtime_context", Mock())
    monkeypatch.setattr("ray.nodes", lambda: [{"Alive": True, "NodeID": "", "Resources": {}}] * joined)
    most = capacity.growth()
    assert (most is not None and most.holds([{"CPU": 4}])) == grows

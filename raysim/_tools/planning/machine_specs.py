"""Machines that a run may use: those of a cluster's file, rented instances, and this one."""

from __future__ import annotations

import difflib
import math
import os
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from raysim._core.machine.usable_cores import cores
from raysim._core.plugin import ConfigError, shown
from raysim._experiment.config.yaml_text import read_text, read_yaml_documents

GIB = 1.074  # GB
SHEET = "vendor's data sheet, 2026; check"  # most network rates are "up to": small instances keep them for minutes

# name: CPUs, GPUs, Gbit/s, memory in GiB, memory of a GPU in GiB
INSTANCES: dict[str, tuple[float, int, float, float, float]] = {
    # AWS
    "m5.large": (2, 0, 10, 8, 0), "m5.xlarge": (4, 0, 10, 16, 0), "m5.2xlarge": (8, 0, 10, 32, 0),
    "m5.4xlarge": (16, 0, 10, 64, 0), "m6i.large": (2, 0, 12.5, 8, 0), "m6i.xlarge": (4, 0, 12.5, 16, 0),
    "m6i.2xlarge": (8, 0, 12.5, 32, 0), "m6i.4xlarge": (16, 0, 12.5, 64, 0), "m7i.large": (2, 0, 12.5, 8, 0),
    "m7i.xlarge": (4, 0, 12.5, 16, 0), "m7i.2xlarge": (8, 0, 12.5, 32, 0), "m7i.4xlarge": (16, 0, 12.5, 64, 0),
    "c6i.4xlarge": (16, 0, 12.5, 32, 0), "c7i.4xlarge": (16, 0, 12.5, 32, 0), "c7i.8xlarge": (32, 0, 12.5, 64, 0),
    "g4dn.xlarge": (4, 1, 25, 16, 16), "g4dn.12xlarge": (48, 4, 50, 192, 16),
    "g5.xlarge": (4, 1, 10, 16, 24), "g5.2xlarge": (8, 1, 10, 32, 24), "g5.12xlarge": (48, 4, 40, 192, 24),
    "g5.48xlarge": (192, 8, 100, 768, 24), "g6.xlarge": (4, 1, 10, 16, 24), "g6.2xlarge": (8, 1, 10, 32, 24),
    "g6.12xlarge": (48, 4, 40, 192, 24), "p3.2xlarge": (8, 1, 10, 61, 16), "p4d.24xlarge": (96, 8, 400, 1152, 40),
    "p5.48xlarge": (192, 8, 3200, 2048, 80),
    # Google Cloud
    "e2-standard-4": (4, 0, 8, 16, 0), "e2-standard-8": (8, 0, 16, 32, 0), "n1-standard-8": (8, 0, 16, 30, 0),
    "n2-standard-4": (4, 0, 10, 16, 0), "n2-standard-8": (8, 0, 16, 32, 0), "n2-standard-16": (16, 0, 32, 64, 0),
    "g2-standard-4": (4, 1, 10, 16, 24), "g2-standard-8": (8, 1, 16, 32, 24), "g2-standard-48": (48, 4, 50, 192, 24),
    "a2-highgpu-1g": (12, 1, 24, 85, 40), "a2-highgpu-8g": (96, 8, 100, 680, 40),
    # Azure
    "Standard_D4s_v5": (4, 0, 12.5, 16, 0), "Standard_D8s_v5": (8, 0, 12.5, 32, 0),
    "Standard_F16s_v2": (16, 0, 12.5, 32, 0), "Standard_D16s_v5": (16, 0, 12.5, 64, 0),
    "Standard_NC4as_T4_v3": (4, 1, 8, 28, 16),
    "Standard_NC8as_T4_v3": (8, 1, 8, 56, 16), "Standard_NC16as_T4_v3": (16, 1, 8, 110, 16),
    "Standard_NC24ads_A100_v4": (24, 1, 20, 220, 80), "Standard_NC96ads_A100_v4": (96, 4, 80, 880, 80),
}  # fmt: skip


@dataclass(frozen=True)
class Machine:
    """A machine.

    Args:
        name: its worker type or instance type.
        cpus: logical CPUs that Ray gives out.
        gpus: number of GPUs.
        gbits: network, Gbit/s each way.
        memory_gb: memory.
        gpu_memory_gb: memory of each GPU.
        source: where these numbers are from.
    """

    name: str
    cpus: float
    gpus: int
    gbits: float
    memory_gb: float
    gpu_memory_gb: float = 0.0
    source: str = ""


@dataclass(frozen=True)
class ClusterSpec:
    """Identical worker machines, and the coordinator's machine.

    Args:
        worker: a node with clients.
        head: the coordinator's machine; None if it is the only node.
        nodes: number of workers.
        most: most workers that the cluster's file allows; None if it does not say.
    """

    worker: Machine
    head: Machine | None
    nodes: int
    most: int | None = None


UNKNOWN = Machine("", 0, 0, 10.0, 16.0, 16.0, "assumed; set --gbits, --memory-gb, --gpu-memory-gb")


def instance(name: str) -> Machine | None:
    """Return a rented instance by its name; None if the table lacks it."""
    if name not in INSTANCES:
        return None
    cpus, gpus, gbits, memory, gpu_memory = INSTANCES[name]
    return Machine(name, cpus, gpus, gbits, round(memory * GIB, 1), round(gpu_memory * GIB, 1), SHEET)


def here() -> Machine:
    """Return this machine."""
    import torch

    gpus = [torch.cuda.get_device_properties(i).total_memory / 1e9 for i in range(torch.cuda.device_count())]
    memory = math.inf
    if hasattr(os, "sysconf"):
        memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 1e9
    source = "measured here; network assumed"
    return Machine("this machine", cores(), len(gpus), UNKNOWN.gbits, memory, min(gpus, default=0.0), source)


def read(file: Path, nodes: int, worker: str | None = None, **known: float | None) -> ClusterSpec:
    """Read a cluster from a file for ``ray up``, or from a RayCluster or RayJob of KubeRay.

    Args:
        file: YAML.
        nodes: number of workers.
        worker: a worker type; the one with most GPUs, then most CPUs, if not given.
        known: fields of every worker that replace those of the file: gbits, gpus, cpus, memory_gb, gpu_memory_gb.

    Raises:
        ConfigError: the file cannot be read, or has no worker that can have clients.
    """
    given = {name: value for name, value in known.items() if value is not None}
    documents = [
        d
        for d in read_yaml_documents(read_text(file, "The cluster"), f"The cluster {file}")
        if isinstance(d, dict)
    ]
    try:
        if not documents:
            raise ConfigError("it holds no mapping. Name a file for `ray up`, such as cluster/aws.yaml.")
        of_ray = (
            d for d in documents if str(d.get("kind", "")).startswith("Ray")
        )  # beside a network policy, say
        resource = next(of_ray, None)
        head, workers = (
            _parse_ray_up_config(documents[0]) if resource is None else _parse_kuberay_config(resource)
        )
        for name, (machine, most) in workers.items():
            source = f"{machine.source}; {', '.join(given)} as given" if given else machine.source
            workers[name] = replace(machine, **given, source=source), most  # type: ignore[arg-type]
        chosen = _choose_worker_type({name: machine for name, (machine, _) in workers.items()}, worker)
    except ConfigError as error:
        raise ConfigError(f"The cluster {file}: {error}") from None
    if "gbits" in given:
        head = replace(head, gbits=given["gbits"])
    return ClusterSpec(workers[chosen][0], head, nodes, workers[chosen][1])


def _choose_worker_type(workers: dict[str, Machine], wanted: str | None) -> str:
    able = {
        name: (machine.gpus, machine.cpus)
        for name, machine in workers.items()
        if machine.gpus or machine.cpus
    }
    if not able:
        raise ConfigError(
            "it has no worker type with CPUs or GPUs for clients. Give one resources (CPU, GPU) or a known instance "
            "type, or set --cpus and --gpus."
        )
    if wanted is None:
        return max(able, key=lambda name: able[name])
    if wanted not in able:
        near = difflib.get_close_matches(wanted, able, 1)
        hint = f"Did you mean {near[0]!r}?" if near else f"It has: {', '.join(sorted(able))}."
        raise ConfigError(f"it has no worker type {wanted!r}. {hint}")
    return wanted


Workers = dict[str, tuple[Machine, int | None]]
"""By worker type: a machine, and the most nodes of the type."""


def _parse_ray_up_config(tree: dict[str, Any]) -> tuple[Machine, Workers]:
    provider = _get_typed_value(tree, "provider", dict, {})
    if provider.get("type") == "local":
        own = here()
        addresses = provider.get("worker_ips")
        return own, {"local": (own, len(addresses) if isinstance(addresses, list) and addresses else None)}
    types = _get_typed_value(tree, "available_node_types", dict, {})
    if not types:
        raise ConfigError(
            "it has no available_node_types. Name a file for `ray up`, such as cluster/aws.yaml."
        )
    bodies = {name: _get_typed_value(types, name, dict, {}) for name in types}
    head = _get_typed_value(tree, "head_node_type", str, "")
    machines = {name: _machine_from_node_type(name, body) for name, body in bodies.items()}
    workers = {
        name: (machines[name], _most(body, "max_workers")) for name, body in bodies.items() if name != head
    }
    return machines.get(head, replace(UNKNOWN, name="head")), workers


def _machine_from_node_type(name: str, body: dict[str, Any]) -> Machine:
    """A machine with the CPUs and GPUs that the file gives it; the rest is from the table."""
    config = _get_typed_value(body, "node_config", dict, {})
    resources = _get_typed_value(body, "resources", dict, {})
    kind = (
        _get_typed_value(config, "InstanceType", str, "")
        or _get_typed_value(config, "machineType", str, "").rpartition("/")[2]
    )
    kind = kind or _get_typed_value(
        _get_typed_value(config, "azure_arm_parameters", dict, {}), "vmSize", str, ""
    )
    machine = instance(kind) or replace(UNKNOWN, name=kind)
    cards = _get_typed_value(config, "guestAccelerators", list, [])
    attached = sum(int(_get_typed_value(card, "acceleratorCount", float, 0)) for card in cards)
    return replace(
        machine,
        name=f"{name} ({kind})" if kind else name,
        cpus=float(_get_typed_value(resources, "CPU", float, machine.cpus)),
        gpus=int(_get_typed_value(resources, "GPU", float, attached or machine.gpus)),
    )


def _parse_kuberay_config(tree: dict[str, Any]) -> tuple[Machine, Workers]:
    """Worker groups of a RayCluster, or of the one inside a RayJob."""
    spec = _get_typed_value(tree, "spec", dict, {})
    spec = _get_typed_value(spec, "rayClusterSpec", dict, spec)
    groups = {
        _get_typed_value(group, "groupName", str, ""): group
        for group in _get_typed_value(spec, "workerGroupSpecs", list, [])
    }
    workers = {
        name: (_machine_from_pod(name, group), _most(group, "maxReplicas")) for name, group in groups.items()
    }
    return _machine_from_pod("head", _get_typed_value(spec, "headGroupSpec", dict, {})), workers


def _machine_from_pod(name: str, group: dict[str, Any]) -> Machine:
    pod = _get_typed_value(_get_typed_value(group, "template", dict, {}), "spec", dict, {})
    resources = _get_typed_value(
        (_get_typed_value(pod, "containers", list, []) or [{}])[0], "resources", dict, {}
    )
    limits = {
        **_get_typed_value(resources, "requests", dict, {}),
        **_get_typed_value(resources, "limits", dict, {}),
    }
    return replace(
        UNKNOWN,
        name=name,
        cpus=parse_kubernetes_quantity(limits.get("cpu", 0)),
        gpus=int(parse_kubernetes_quantity(limits.get("nvidia.com/gpu", 0))),
        memory_gb=parse_kubernetes_quantity(limits["memory"]) / 1e9
        if "memory" in limits
        else UNKNOWN.memory_gb,
    )


def parse_kubernetes_quantity(text: Any) -> float:
    """Read a quantity as Kubernetes writes it: 500m, 4, 16Gi, 64G."""
    number = str(text).rstrip("mkKMGTi")
    unit = str(text)[len(number) :]
    try:
        value = float(number) * _UNITS[unit]
    except (ValueError, KeyError):
        value = math.nan
    if not 0 <= value < math.inf:
        raise ConfigError(f"a quantity is written like 500m, 4 or 16Gi, got {shown(text)}.")
    return value


_UNITS = {"": 1.0, "m": 1e-3, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12}
_UNITS |= {"Ki": 2**10, "Mi": 2**20, "Gi": 2**30, "Ti": 2**40}
_KINDS = {dict: "a mapping", list: "a list of mappings", str: "text", float: "a number"}


def _get_typed_value(tree: dict[str, Any], key: str, kind: type, default: Any) -> Any:
    """A value of a kind, or the default where there is none.

    Raises:
        ConfigError: the value is of another kind.
    """
    value = tree.get(key)
    if value is None:
        return default
    fits = {
        dict: isinstance(value, dict),
        list: isinstance(value, list) and all(isinstance(item, dict) for item in value),
        str: not isinstance(value, (dict, list)),
        float: isinstance(value, (int, float)) and not isinstance(value, bool) and 0 <= value < math.inf,
    }
    if not fits[kind]:
        raise ConfigError(f"{key} must be {_KINDS[kind]}, got {shown(value)}.")
    return str(value) if kind is str else value


def _most(tree: dict[str, Any], key: str) -> int | None:
    number = _get_typed_value(tree, key, float, None)
    return None if number is None else int(number)

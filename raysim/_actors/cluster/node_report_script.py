"""A standalone program that reports a node's resources and capabilities. It is sent to nodes as text.

It imports nothing from raysim, which a node may lack or have in another version. It ends before any work starts, so the
GPU memory that querying a GPU takes is freed again.

    python -c TEXT QUESTION, a JSON object of questions and their arguments:
    "machine": [true]                      versions and GPUs (false: no GPUs, which avoids importing torch)
    "autoscaler": ["10.0.0.1:6379"]        limits of the autoscaler that runs here for that cluster
    "storage": ["s3://b/runs", "leave", "name"]      see ``storage``
"""

from __future__ import annotations

import hashlib
import importlib.metadata
import importlib.util
import json
import os
import platform
import sys
from pathlib import Path
from typing import Any

MARK = "raysim-doctor-"  # prefix of temporary files in storage


def machine(look: bool) -> dict[str, Any]:
    """Return versions and, if ``look`` is true, the GPUs that torch can use."""
    versions = {name: _version(name) for name in ("ray", "torch", "raysim")}
    versions |= {"python": platform.python_version(), "raysim code": code_digest()}
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    found = gpus() if look and versions["torch"] else []
    return {"versions": versions, "gpus": found, "visible": visible, "apple": sys.platform == "darwin"}


def _version(name: str) -> str | None:
    try:
        return importlib.metadata.version(name)
    except importlib.metadata.PackageNotFoundError:
        return None


def code_digest() -> str | None:
    """Return eight digits of a hash of raysim's code, which may differ between equal versions."""
    spec = importlib.util.find_spec("raysim")
    if spec is None or not spec.submodule_search_locations:
        return None
    root = Path(next(iter(spec.submodule_search_locations)))
    total = hashlib.sha256()
    for file in sorted(root.rglob("*.py")):
        total.update(file.relative_to(root).as_posix().encode() + b"\0" + file.read_bytes())
    return total.hexdigest()[:8]


def gpus() -> list[dict[str, Any]]:
    """Return name, total and free memory in bytes of each GPU; free is None if it cannot be queried."""
    import torch

    devices = []
    for i in range(torch.cuda.device_count() if torch.cuda.is_available() else 0):
        properties = torch.cuda.get_device_properties(i)
        try:
            free = torch.cuda.mem_get_info(i)[0]
        except RuntimeError:  # full, or reserved for another process
            free = None
        devices.append({"name": properties.name, "total": properties.total_memory, "free": free})
    return devices


def autoscaler(address: str) -> dict[str, Any] | None:
    """Return the limits of the autoscaler that serves a cluster from this node, or None if there is none.

    Args:
        address: the cluster's, host:port as in Ray.
    """
    for options in monitors(address):
        if "autoscaling-config" in options:
            return _read_autoscaler_node_types(Path(options["autoscaling-config"]).expanduser())
    return None


def monitors(address: str) -> list[dict[str, str]]:
    """Return the options of Ray's monitor processes for a cluster on this node; one that scales has a configuration."""
    all_options = []
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            words = (entry / "cmdline").read_bytes().decode(errors="replace").split("\0")
        except OSError:
            continue
        options = dict(w[2:].split("=", 1) for w in words if w.startswith("--") and "=" in w)
        if options.get("gcs-address") == address and any(w.endswith("monitor.py") for w in words):
            all_options.append(options)
    return all_options


def _read_autoscaler_node_types(file: Path) -> dict[str, Any]:
    """Return only the node types that may be added; the rest of the file may hold secrets."""
    import yaml

    config = yaml.safe_load(file.read_text())
    kinds, most = dict(config.get("available_node_types") or {}), config.get("max_workers")
    head = kinds.get(config.get("head_node_type")) or {}
    if not head.get("max_workers"):  # on a list of machines, head and workers have the same type
        kinds.pop(config.get("head_node_type"), None)
    types = {
        name: {
            "min": kind.get("min_workers", 0),
            "max": kind.get("max_workers", most or 0),
            "resources": kind.get("resources") or {},
        }
        for name, kind in kinds.items()
    }
    return {"max": most, "types": types, "head": head.get("resources") or {}}


def storage(where: str, task: str, name: str) -> list[str]:
    """Write a file to storage, list all nodes' files in it, or delete this node's file.

    Args:
        where: a path, or an fsspec URL.
        task: "leave", "seen" or "clear".
        name: name of the file without ``MARK``; for "seen", the prefix of the names.
    """
    import fsspec

    os.environ.setdefault("AZURE_STORAGE_ANON", "false")  # older adlfs would not sign in
    files, root = fsspec.core.url_to_fs(where)
    if task == "leave":
        files.makedirs(root, exist_ok=True)
        with files.open(f"{root}/{MARK}{name}", "wb") as file:
            file.write(name.encode())
    elif task == "clear":
        files.rm(f"{root}/{MARK}{name}")
    else:
        files.invalidate_cache()
        names = [path.rpartition("/")[2] for path in files.ls(root, detail=False)]
        return sorted(f.removeprefix(MARK) for f in names if f.startswith(MARK + name))
    return [name]


def main(question: dict[str, list[Any]]) -> dict[str, Any]:
    """Return the answers by question; "errors" has the reasons for missing ones."""
    answers: dict[str, Any] = {"errors": {}}
    known = {"machine": machine, "autoscaler": autoscaler, "storage": storage}
    for name, arguments in question.items():
        try:
            answers[name] = known[name](*arguments)
        except Exception as error:
            answers["errors"][name] = f"{type(error).__name__}: {error}"
    return answers


if __name__ == "__main__":
    sys.path[:] = [p for p in sys.path if p]  # installed packages, not the files in the working folder
    sys.stdout.write("FOUND" + json.dumps(main(json.loads(sys.argv[1]))) + "\n")

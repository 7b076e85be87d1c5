"""Checks of a Ray cluster: its resources, versions, storage, and what fits on it."""

from __future__ import annotations

import os
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raysim._actors.cluster.bundles import bundles_per_node
from raysim._tools.doctor import experiment_fits_cluster, node_links
from raysim._tools.doctor.diagnosis import GB, Diagnosis, NoAnswer, answer, run_check

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

SURVEY = [
    "-c",
    "import importlib.util as u, sys, types; m = types.ModuleType('raysim'); "
    "m.__path__ = list(u.find_spec('raysim').submodule_search_locations); sys.modules['raysim'] = m; "
    "from raysim._actors.cluster.node_survey import main; main(sys.argv[1:])",
]
"""The survey as a program. It skips raysim's ``__init__``, to start quickly."""
_SECONDS = 600.0  # for a survey: two minutes for each of three queries to a node
_KNOCK = 120.0  # seconds to wait for the head's token check, which takes two unless this machine is very busy
_TOKEN = ("RAY_AUTH_TOKEN", "RAY_AUTH_TOKEN_PATH")
_SPLITS = (1, 2, 4, 8)  # client actors per GPU
_EXPORT = "Set RAY_AUTH_MODE=token, and the cluster's token in RAY_AUTH_TOKEN or ~/.ray/auth_token."


def examine(
    address: str, simulation: Simulation | None = None, storage: str | None = None
) -> list[Diagnosis]:
    """Return all findings about a cluster, or the reason why it cannot be joined.

    Args:
        address: "auto" or host:port.
        simulation: experiment that should fit.
        storage: path or URL that all nodes should share.
    """
    try:
        survey = answer([*SURVEY, address, *([storage] if storage else [])], _SECONDS)
    except NoAnswer as error:
        first, _, _ = str(error).partition(". ")  # Ray's message is a page long
        return [Diagnosis("problem", f"ray at {address}", first, _connection_error_advice(str(error)))]
    findings = [
        run_check(lambda: token(survey["address"]), "token"),
        run_check(lambda: resources(survey, address), "cluster"),
        *nodes(survey),
        run_check(lambda: versions(survey), "versions"),
        run_check(lambda: autoscaler(survey), "autoscaler"),
        run_check(lambda: fractions(survey), "client actors"),
    ]
    if len(survey["nodes"]) > 1:
        links = simulation.placement.links if simulation else "auto"
        findings.append(run_check(lambda: node_links.check_links(address, links), node_links.NAME))
    if survey["storage"]:
        findings.append(run_check(lambda: check_storage(survey), "storage"))
    return findings + (experiment_fits_cluster.examine(simulation, survey) if simulation else [])


def _connection_error_advice(error: str) -> str:
    if "uthenticat" in error or "token" in error:
        return _EXPORT
    return "Check the address, that the cluster is up (ray status), and that it has the same Python and Ray versions."


def token(address: str) -> Diagnosis:
    """Check whether the cluster requires a token."""
    bare = {name: value for name, value in os.environ.items() if name not in _TOKEN}
    try:
        answer([*SURVEY, "open", address], _KNOCK, bare | {"RAY_AUTH_MODE": "disabled"})
    except NoAnswer as error:
        if "uthenticat" not in str(error):
            return Diagnosis("warning", "token", f"the check failed: {error}", "Try again.")
        return Diagnosis("ok", "token", f"required, and found in {_auth_token_source()}")
    advice = (
        "Anyone who can reach its ports can run code as its user. Start it with RAY_AUTH_MODE=token, or restrict "
        "access to its ports."
    )
    return Diagnosis("warning", "token", "not required: the cluster accepts everyone", advice)


def _auth_token_source() -> str:
    if os.environ.get("RAY_AUTH_TOKEN"):
        return "RAY_AUTH_TOKEN"
    return os.environ.get("RAY_AUTH_TOKEN_PATH") or str(Path("~/.ray/auth_token"))


def resources(found: dict[str, Any], address: str) -> Diagnosis:
    """Report the total and free resources of all nodes."""
    total, free = (_sum_resources(node[kind] for node in found["nodes"]) for kind in ("has", "free"))
    heads = [node["address"] for node in found["nodes"] if node["head"]]
    number = len(found["nodes"])
    store = total["object_store_memory"] / GB
    what = (
        f"{_format_amount(number, 'node')} alive, {_format_amount(total['CPU'], 'CPU')} ({free['CPU']:g} free), "
        f"{_format_amount(total['GPU'], 'GPU')} ({free['GPU']:g} free), object store {store:.1f} GB, "
        f"head {', '.join(heads) or 'none'}"
    )
    return Diagnosis("ok", f"ray at {address}", what)


def _sum_resources(parts: Any) -> Counter[str]:
    total: Counter[str] = Counter()
    for part in parts:
        for name, amount in part.items():
            total[name] += amount
    return total


def nodes(found: dict[str, Any]) -> list[Diagnosis]:
    """Report one finding for each group of identical nodes, regardless of their load."""
    kinds: dict[tuple[Any, ...], list[dict[str, Any]]] = {}
    for node in found["nodes"]:
        gpus = [(gpu["name"], gpu["total"]) for gpu in node.get("gpus", [])]
        logical = [node["has"].get(kind, 0) for kind in ("CPU", "GPU")]
        kinds.setdefault((node["head"], node["error"], *logical, *gpus), []).append(node)
    return [run_check(lambda alike=alike: _report_nodes(alike), "node") for alike in kinds.values()]


def _report_nodes(alike: list[dict[str, Any]]) -> Diagnosis:
    """Report a group of identical nodes, with the smallest memory among them."""
    first = alike[0]
    sees = alike[0].get("gpus", [])
    name = f"node {first['address']}" + (f" and {len(alike) - 1} more" if len(alike) > 1 else "")
    least = {kind: min(n["has"].get(kind, 0) for n in alike) for kind in ("memory", "object_store_memory")}
    cpus, gpus = (first["has"].get(kind, 0) for kind in ("CPU", "GPU"))
    what = f"{'head, ' * first['head']}{_format_amount(cpus, 'CPU')}, {_format_amount(gpus, 'GPU')}"
    if sees:
        free = [[n["gpus"][i]["free"] for n in alike] for i in range(len(sees))]
        what += f" ({', '.join(_describe_gpu(gpu, f) for gpu, f in zip(sees, free, strict=True))})"
    what += f", memory {least['memory'] / GB:.0f} GB, object store {least['object_store_memory'] / GB:.1f} GB"
    if first["error"]:
        advice = "The node may be busy or full. See its logs in /tmp/ray/session_latest/logs."
        return Diagnosis("problem", name, f"{what}; {first['error']}", advice)
    if gpus and first.get("apple"):
        return Diagnosis("ok", name, f"{what}; raysim does not use Apple's GPU")
    if len(sees) < gpus:
        advice = "Install a CUDA build of torch on that node, and check nvidia-smi."
        return Diagnosis(
            "problem", name, f"{what}; torch finds {len(sees)} of {_format_amount(gpus, 'GPU')}", advice
        )
    return Diagnosis("ok", name, what)


def _describe_gpu(gpu: dict[str, Any], free: list[float | None]) -> str:
    """A GPU's name, memory, and free memory on the fullest of the nodes."""
    what = f"{gpu['name']} with {gpu['total'] / GB:.0f} GB"
    known = [number for number in free if number is not None]
    return (
        f"{what}, {min(known) / GB:.0f} free" if len(known) == len(free) else f"{what}, free memory unknown"
    )


def _format_amount(amount: float, unit: str) -> str:
    return f"{amount:g} {unit}{'s' * (amount != 1)}"


def versions(found: dict[str, Any]) -> Diagnosis:
    """Compare the versions of Python, Ray, torch and raysim on every node with those here."""
    here = found["here"].get("versions", {})
    differ: dict[str, dict[str, list[str]]] = {}
    for node in found["nodes"]:
        for name, node_versions in node.get("versions", {}).items():
            if _strip_build_suffix(node_versions) != _strip_build_suffix(here.get(name)):
                differ.setdefault(name, {}).setdefault(str(node_versions), []).append(node["address"])
    if "raysim" in differ:
        differ.pop("raysim code", None)
    if not differ:
        same = ", ".join(f"{name} {here.get(name)}" for name in sorted(here))
        return Diagnosis("ok", "versions", f"the same on every node as here: {same}")
    what = "; ".join(
        f"{name} is {here.get(name) or 'missing'} here but {_describe_node_versions(node_versions)}"
        for name, node_versions in differ.items()
    )
    grave = differ.keys() & {"python", "ray"}
    advice = (
        "Ray does not work with mixed versions: install the same ones on every node and here."
        if grave
        else "Client actors use their node's packages: install the same versions on every node. `raysim submit` "
        "uploads raysim itself. Another version of torch may change results within rounding."
    )
    return Diagnosis("problem" if grave else "warning", "versions", what, advice)


def _strip_build_suffix(version: str | None) -> str | None:
    """Drop the build, such as +cu130: a laptop's torch is for CPUs."""
    return version.partition("+")[0] if version else None


def _describe_node_versions(there: dict[str, list[str]]) -> str:
    return ", ".join(
        f"{'missing' if version == 'None' else version} on {_abbreviate_addresses(where)}"
        for version, where in there.items()
    )


def _abbreviate_addresses(addresses: list[str]) -> str:
    """List the first three addresses and count the rest."""
    more = f" and {len(addresses) - 3} more" if len(addresses) > 3 else ""
    return ", ".join(addresses[:3]) + more


def autoscaler(found: dict[str, Any]) -> Diagnosis:
    """Report which nodes the autoscaler may add."""
    limits = found["autoscaler"]
    if limits is None:
        what = "none with known limits (KubeRay does not publish them)"
        return Diagnosis("ok", "autoscaler", f"{what}; without an autoscaler the cluster does not grow")
    kinds = [
        f"{kind['min']} to {kind['max']} {name} ({_describe_node_type(kind)})"
        for name, kind in limits["types"].items()
    ]
    most = "" if limits["max"] is None else f", at most {limits['max']} in total"
    return Diagnosis("ok", "autoscaler", f"workers: {'; '.join(kinds) or 'none'}{most}")


def _describe_node_type(kind: dict[str, Any]) -> str:
    shown = [
        _format_amount(amount, name) for name, amount in kind["resources"].items() if name in ("CPU", "GPU")
    ]
    return ", ".join(shown) or "resources detected at start"


def fractions(found: dict[str, Any]) -> Diagnosis:
    """Report how many client actors fit on whole and shared GPUs, with one CPU each."""
    sees = [gpu["total"] for node in found["nodes"] for gpu in node.get("gpus", [])]
    if not _actors(found, {"GPU": 1.0}).strip("0"):
        cpus = _actors(found, {"CPU": 1.0})
        return Diagnosis(
            "ok", "client actors", f"{cpus} of 1 CPU; no GPUs, so leave placement.gpus_per_actor at 0"
        )
    fits = []
    for split in _SPLITS:
        actors = _actors(found, {"GPU": 1.0, "CPU": float(split)}, split)
        memory = f", {min(sees) / split / GB:.0f} GB each" if sees else ""
        fits.append(f"{actors} with gpus_per_actor {1 / split:g}{memory}")
    turns = "Actors on one GPU take turns, unless NVIDIA's Multi-Process Service (MPS) is running"
    return Diagnosis("ok", "client actors", f"with a CPU each: {'; '.join(fits)}. {turns}")


def _actors(found: dict[str, Any], bundle: dict[str, float], each: int = 1) -> str:
    """The number of actors that fit now, and after the autoscaler has added nodes."""
    here = each * sum(bundles_per_node(bundle, node["has"]) for node in found["nodes"])
    most = here + each * experiment_fits_cluster.to_come(found, bundle)
    return f"{here} (up to {most} when nodes are added)" if most > here else str(here)


def check_storage(found: dict[str, Any]) -> Diagnosis:
    """Check that every node can write to the storage and sees the files of the others."""
    at = found["storage"]
    number = len(found["nodes"])
    if at["errors"]:
        (node, error), *more = at["errors"].items()
        what = f"{at['where']}: {error} (on {node}{f' and {len(more)} more' if more else ''})"
        advice = (
            "Every node needs access to the storage, credentials and the matching fsspec package (s3fs, gcsfs, "
            "adlfs)."
        )
        return Diagnosis("problem", "storage", what, advice)
    if at["unseen"]:
        (node, others), *more = at["unseen"].items()
        unseen = _abbreviate_addresses(others)
        what = f"{at['where']} is not shared by all nodes: {node} does not see the files of {unseen}"
        what += f", and {len(more)} more nodes" if more else ""
        return Diagnosis(
            "problem",
            "storage",
            what,
            "Use a folder that is mounted on all nodes, or a URL such as s3://BUCKET/runs.",
        )
    if at["left behind"]:
        what = f"shared by all {number} nodes, but {_abbreviate_addresses(at['left behind'])} cannot delete files in it"
        return Diagnosis(
            "warning", "storage", what, "Allow deletion: old checkpoints are deleted when new ones are saved."
        )
    return Diagnosis("ok", "storage", f"{at['where']}: shared by all {number} nodes")

"""Reads a run's choices from a checkpoint of any format."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from raysim.network.function import NetworkFacts
from raysim.network.proof import KnownFacts
from raysim.runtime.resume_choices import ResumeChoices


def read_choices(manifest: Mapping[str, Any]) -> ResumeChoices:
    """Return what a checkpoint's manifest records of device, form, block and networks."""
    form = manifest.get("form")
    # Early formats have no device; only CPUs run the form "fused".
    device = manifest.get("device") or {"fused": "cpu"}.get(form or "")
    began_on_gpu = device == "cuda"
    if "origin" in manifest:  # a trial's checkpoint has none
        began_on_gpu = manifest["origin"].get("machine", {}).get("gpu", "none") != "none"
    network = manifest.get("network")
    if network is None:
        return ResumeChoices(began_on_gpu, device, form, manifest.get("block"))
    kinds = tuple((_read_facts(kind), kind["form"]) for kind in network.get("kinds", ()))
    return ResumeChoices(began_on_gpu, device, form, manifest.get("block"), _read_facts(network), kinds)


def _read_facts(tree: Mapping[str, Any]) -> KnownFacts:
    return KnownFacts(NetworkFacts.from_json(tree), "unused" not in tree, "labels" not in tree)

"""Check that the nodes of a cluster can connect directly, as the run of a large model does."""

from __future__ import annotations

from raysim._tools.doctor.diagnosis import Diagnosis, NoAnswer, answer

NAME = "direct links"
_SECONDS = 400.0  # a process must start on every node, and import torch


def check_links(address: str, links: str) -> Diagnosis:
    """Try the connections with this value of ``Placement.links``."""
    if links == "off":
        return Diagnosis("ok", NAME, "off, by placement.links")
    try:
        found = answer(["-m", "raysim._actors.try_node_links", address, links], _SECONDS)
    except NoAnswer as error:
        return Diagnosis("warning", NAME, f"not tried: {error}", "Install raysim on every node.")
    if not found["error"]:
        return Diagnosis("ok", NAME, f"{found['nodes']} nodes reach each other")
    advice = (
        "Large models will pass through the head. Allow all TCP ports between the nodes, or name another network "
        "interface in placement.links."
    )
    return Diagnosis("warning", NAME, found["error"], advice)

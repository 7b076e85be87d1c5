"""Survey a Ray cluster: a small task on every node answers questions with ``node_report_script.py``.

The survey runs as a separate program (arguments: ADDRESS [STORAGE], or "open" ADDRESS), because Ray may hang or abort.
It takes no CPU and no GPU of the cluster, so it neither waits for other work nor makes an autoscaler add nodes.
"""

from __future__ import annotations

import json
import secrets
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import AuthenticationError, RayError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from raysim._actors.cluster import placement_groups, ray_internals
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError

Question = dict[str, list[Any]]
"""Questions for a node and their arguments; see ``node_report_script.py``."""

HEAD = "node:__internal_head__"  # a resource that only the head node has
FACTS = Path(__file__).with_name("node_report_script.py")
PATIENCE = 120.0  # seconds for a node to answer; a busy one takes long to start a process and import torch
# Ray hides GPUs from tasks that request none; with this variable they see those the node was started with.
SEEING = {"env_vars": {"RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO": "0"}}


def survey(address: str, storage: str | None = None) -> dict[str, Any]:
    """Return a cluster's nodes and resources.

    Args:
        address: the cluster's, "auto" or host:port.
        storage: path or URL for runs; every node writes a small file to it and reports which nodes' files it sees.
    """
    ping_head_with_token(address)
    placement_groups.connect(Placement(address=address))
    gcs = ray.get_runtime_context().gcs_address
    alive = [node for node in ray.nodes() if node["Alive"]]
    free = ray_internals.free_resources()
    nodes = {
        node["NodeID"]: {
            "address": node["NodeManagerAddress"],
            "head": HEAD in node["Resources"],
            "has": node["Resources"],
            "free": free.get(node["NodeID"], {}),
            "labels": node["Labels"],
        }
        for node in alive
    }
    names = unique_file_name_per_node(nodes)
    questions: dict[str, Question] = {id: {"machine": ["GPU" in node["has"]]} for id, node in nodes.items()}
    for id, node in nodes.items():
        if node["head"]:
            questions[id]["autoscaler"] = [gcs]
        if storage:
            questions[id]["storage"] = [storage, "leave", names[id]]
    here = subprocess.Popen(
        [sys.executable, "-c", *survey_script_and_argument({"machine": [False]})],
        stdout=subprocess.PIPE,
        text=True,
    )
    answers = ask(questions)
    return {
        "address": gcs,
        "nodes": [
            node | answers[id].get("machine", {}) | {"error": answers[id]["errors"].get("machine")}
            for id, node in nodes.items()
        ],
        "here": parse_replies(here.communicate(timeout=PATIENCE)[0]).get("machine", {}),
        "autoscaler": next((a["autoscaler"] for a in answers.values() if a.get("autoscaler")), None),
        "storage": survey_storage(storage, names, answers, nodes) if storage else None,
    }


def unique_file_name_per_node(nodes: Iterable[str]) -> dict[str, str]:
    """Return a unique file name for each node, all with the same prefix."""
    mark = secrets.token_hex(4)
    return {id: f"{mark}-{id}" for id in nodes}


def ping_head_with_token(address: str) -> None:
    """Send the head a small request, with this process's token if it has one.

    Ray's own way to join retries for 20 seconds and does not say that the token was the reason.

    Raises:
        AuthenticationError: the cluster needs another token.
    """
    host, _, port = address.rpartition(":")
    if host and port.isdigit():  # "auto" is resolved by ray.init
        placement_groups.require_reachable_address(address)
        ray_internals.GcsClient(address=address).internal_kv_get(b"raysim", None, timeout=10)


def ask(questions: dict[str, Question]) -> dict[str, dict[str, Any]]:
    """Return each node's answers, or the reason why there are none."""
    calls = {
        id: _survey_task_for_node(id).remote(*survey_script_and_argument(question))
        for id, question in questions.items()
    }
    if calls:
        ray.wait(list(calls.values()), num_returns=len(calls), timeout=PATIENCE)
    return {id: _get_node_reply(call) for id, call in calls.items()}


def _survey_task_for_node(node: str) -> Any:
    options: dict[str, Any] = {
        "num_cpus": 0,
        "max_retries": 0,
        "scheduling_strategy": NodeAffinitySchedulingStrategy(node, soft=False),
        "runtime_env": SEEING,
    }
    return ray.remote(**options)(make_survey_function())


def survey_script_and_argument(question: Question) -> tuple[str, str]:
    """Return the program that answers a question on a node, and its argument."""
    return FACTS.read_text(encoding="utf-8"), json.dumps(question)


def make_survey_function() -> Any:
    """Return the task: a nested function, which Ray sends with its code, so that nodes need no raysim."""

    def facts(text: str, question: str) -> str:
        import subprocess
        import sys

        command = [sys.executable, "-c", text, question]
        done = subprocess.run(command, capture_output=True, text=True, timeout=110, check=False)
        return done.stdout if done.returncode == 0 else done.stderr

    return facts


def _get_node_reply(call: Any) -> dict[str, Any]:
    try:
        return parse_replies(ray.get(call, timeout=0.1))
    except RayError as error:
        last = str(error).strip().splitlines()[-1:] or [type(error).__name__]
        return failed_node_reply(f"no answer ({last[0].strip()})")


def failed_node_reply(why: str) -> dict[str, Any]:
    """Return the result for a node that did not answer."""
    return {"errors": {"machine": why, "storage": why}}


def parse_replies(output: str) -> dict[str, Any]:
    """Return the answers that the script printed, or ``failed_node_reply`` with the last line of its output."""
    lines = output.strip().splitlines()
    answers = next((line for line in lines if line.startswith("FOUND")), None)
    return json.loads(answers[5:]) if answers else failed_node_reply(lines[-1] if lines else "no output")


def survey_storage(
    storage: str, names: dict[str, str], left: dict[str, dict[str, Any]], nodes: dict[str, dict[str, Any]]
) -> dict[str, Any]:
    """Return which nodes can write to storage and which files each of them sees, and delete the files.

    Args:
        storage: path or URL.
        names: the file that each node was asked to write.
        left: the nodes' answers to the write request.
        nodes: the nodes' addresses.
    """
    wrote = [id for id in nodes if "storage" in left[id]]
    mark = next(iter(names.values())).partition("-")[0]
    seen = ask({id: {"storage": [storage, "seen", mark]} for id in wrote})
    cleared = ask({id: {"storage": [storage, "clear", names[id]]} for id in wrote})
    errors = {id: a["errors"]["storage"] for id, a in (left | seen).items() if "storage" in a["errors"]}
    missed = {
        id: [nodes[other]["address"] for other in wrote if names[other] not in seen[id]["storage"]]
        for id in wrote
        if id not in errors
    }
    return {
        "where": storage,
        "errors": {nodes[id]["address"]: error for id, error in errors.items()},
        "unseen": {nodes[id]["address"]: others for id, others in missed.items() if others},
        "left behind": [nodes[id]["address"] for id, a in cleared.items() if "storage" in a["errors"]],
    }


def main(arguments: list[str]) -> None:
    """Print the survey after the word FOUND, which marks it among Ray's own output."""
    answer: dict[str, Any] = {}
    try:
        if arguments[0] == "open":
            ping_head_with_token(arguments[1])
        else:
            answer = survey(*arguments)
    except (ConfigError, AuthenticationError) as error:
        sys.exit(f"{type(error).__name__}: {error}")
    sys.stdout.write("FOUND" + json.dumps(answer) + "\n")

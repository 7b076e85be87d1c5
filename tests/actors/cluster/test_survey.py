"""What nodes are asked, answered by this machine or by made-up ones."""

import json
import os
import platform
import subprocess
import sys

import pytest
import ray.cloudpickle

from raysim._actors.cluster import node_report_script, node_survey, placement_groups
from raysim._core.placement import Placement
from tests.coordinator.config_errors import refused

NODES = {"a": {"address": "10.0.0.1"}, "b": {"address": "10.0.0.2"}, "c": {"address": "10.0.0.3"}}


def asked(question):
    """The answer of the program that nodes run, run here."""
    command = [sys.executable, "-c", *node_survey.survey_script_and_argument(question)]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=120)
    return node_survey.parse_replies(done.stdout)


@pytest.mark.slow
def test_a_node_reports_its_versions():
    about = asked({"machine": [True]})["machine"]
    versions = about["versions"]
    assert versions["python"] == platform.python_version()
    assert versions["ray"] == ray.__version__
    assert len(versions["raysim code"]) == 8
    assert about["visible"] == os.environ.get("CUDA_VISIBLE_DEVICES")


def test_one_failing_question_does_not_affect_the_others(tmp_path):
    (tmp_path / "file").touch()
    answer = asked({"storage": [str(tmp_path / "file" / "x"), "leave", "n"], "autoscaler": ["10.0.0.1:6379"]})
    assert answer["autoscaler"] is None
    assert "NotADirectoryError" in answer["errors"]["storage"]


def test_different_code_has_a_different_digest(tmp_path, monkeypatch):
    """By a byte, by a name; but not by what is no code."""
    package = tmp_path / "raysim"
    package.mkdir()
    (package / "__init__.py").write_text("x = 1\n")
    monkeypatch.setattr(sys, "path", [str(tmp_path)])
    monkeypatch.delitem(sys.modules, "raysim")
    first = node_report_script.code_digest()
    (package / "notes.txt").write_text("later")
    assert node_report_script.code_digest() == first
    (package / "__init__.py").write_text("x = 2\n")
    second = node_report_script.code_digest()
    (package / "__init__.py").rename(package / "other.py")
    (package / "__init__.py").touch()
    assert len({first, second, node_report_script.code_digest()}) == 3
    monkeypatch.setattr("importlib.util.find_spec", lambda _: None)
    assert node_report_script.code_digest() is None


@pytest.mark.slow
def test_the_task_runs_on_nodes_without_raysim():
    code = """
import pickle, sys
sys.modules["raysim"] = None  # importing it fails
task = pickle.loads(bytes.fromhex(sys.stdin.read()))
print(task("import sys; print('FOUND' + sys.argv[1])", "{}").strip())
"""
    sent = ray.cloudpickle.dumps(node_survey.make_survey_function()).hex()
    done = subprocess.run(
        [sys.executable, "-c", code], input=sent, capture_output=True, text=True, check=False, timeout=60
    )
    assert done.stdout.strip() == "FOUND{}", done.stderr


@pytest.mark.parametrize(
    ("output", "answer"),
    [
        ('noise\nFOUND{"machine": 1}\n', {"machine": 1}),
        ("Traceback\nImportError: x\n", node_survey.failed_node_reply("ImportError: x")),
        ("", node_survey.failed_node_reply("no output")),
    ],
)
def test_answers_in_the_output_of_a_node(output, answer):
    assert node_survey.parse_replies(output) == answer


LAUNCHED = """
max_workers: 12
head_node_type: head
auth: {key: secret}
available_node_types:
  head: {max_workers: 0, resources: {CPU: 0}}
  spot: {min_workers: 1, max_workers: 9, resources: {GPU: 4}, node_config: {key: secret}}
  any: {resources: {CPU: 2}}
"""


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_limits_are_those_of_the_autoscaler_of_this_cluster(tmp_path):
    """Found by its process; keys of the configuration that may hold secrets stay there."""
    file, monitor = tmp_path / "cloud.yaml", tmp_path / "monitor.py"
    file.write_text(LAUNCHED)
    monitor.write_text("print('up', flush=True)\nimport sys\nsys.stdin.read()\n")
    command = [sys.executable, str(monitor), "--gcs-address=127.0.0.9:1", f"--autoscaling-config={file}"]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    try:
        process.stdout.readline()
        found = node_report_script.autoscaler("127.0.0.9:1")
        assert node_report_script.autoscaler("127.0.0.9:2") is None
        assert node_report_script.autoscaler("127.0.0.9:11") is None  # of which the other is the beginning
    finally:
        process.communicate("")
    assert found["types"] == {
        "spot": {"min": 1, "max": 9, "resources": {"GPU": 4}},
        "any": {"min": 0, "max": 12, "resources": {"CPU": 2}},
    }
    assert (found["max"], found["head"]) == (12, {"CPU": 0})
    assert "secret" not in json.dumps(found)


# ---- storage ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("where", ["{}/deep/runs", "file://{}/runs", "memory://runs"])
def test_files_are_written_to_storage_and_removed(tmp_path, where):
    where = where.format(tmp_path)
    for name in ("m-1", "m-2", "other-1"):
        assert node_report_script.storage(where, "leave", name) == [name]
    assert node_report_script.storage(where, "seen", "m-") == ["m-1", "m-2"]
    node_report_script.storage(where, "clear", "m-1")
    assert node_report_script.storage(where, "seen", "m") == ["m-2"]
    with pytest.raises(FileNotFoundError):
        node_report_script.storage(where, "clear", "m-1")


def shared(monkeypatch, places, locked=()):
    """What nodes with these folders say of storage that they all know as one; those locked cannot delete."""

    def answer(id, question):
        _, task, name = question["storage"]
        if task == "clear" and id in locked:
            return {"errors": {"storage": "PermissionError"}}
        return node_report_script.main({"storage": [str(places[id]), task, name]})

    monkeypatch.setattr(
        node_survey, "ask", lambda questions: {id: answer(id, q) for id, q in questions.items()}
    )
    names = node_survey.unique_file_name_per_node(NODES)
    left = node_survey.ask({id: {"storage": ["/runs", "leave", names[id]]} for id in NODES})
    return node_survey.survey_storage("/runs", names, left, NODES)


def test_storage_that_all_nodes_share(monkeypatch, tmp_path):
    at = shared(monkeypatch, dict.fromkeys(NODES, tmp_path / "runs"))
    assert at == {"where": "/runs", "errors": {}, "unseen": {}, "left behind": []}
    assert list((tmp_path / "runs").iterdir()) == []


def test_equal_paths_on_different_disks_are_not_shared_storage(monkeypatch, tmp_path):
    at = shared(monkeypatch, {"a": tmp_path / "x", "b": tmp_path / "x", "c": tmp_path / "y"})
    a, b, c = (node["address"] for node in NODES.values())
    assert at["unseen"] == {a: [c], b: [c], c: [a, b]}


def test_nodes_that_cannot_write_or_delete_are_named(monkeypatch, tmp_path):
    (tmp_path / "file").touch()
    good, bad = tmp_path / "runs", tmp_path / "file" / "runs"
    at = shared(monkeypatch, {"a": good, "b": bad, "c": good}, locked=("c",))
    assert list(at["errors"]) == ["10.0.0.2"]
    assert at["unseen"] == {}
    assert at["left behind"] == ["10.0.0.3"]


def test_an_address_without_a_cluster_is_reported_at_once(monkeypatch, closed_port):
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    for join in (
        node_survey.ping_head_with_token,
        lambda address: placement_groups.connect(Placement(address=address)),
    ):
        with refused(rf"No Ray cluster .*placement\.address '127\.0\.0\.1:{closed_port}'"):
            join(f"127.0.0.1:{closed_port}")

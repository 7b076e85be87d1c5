"""An experiment from a browser imports nothing and reads nothing outside the served folder, whatever it names."""

import contextlib
import dataclasses
import itertools
import re
import sys
import time

import pytest

import raysim as rs
from raysim._core.files.path_fields import is_path_annotation
from raysim._core.plugin import ConfigError, Opaque, Plugin, field_types
from raysim._core.user_code import import_paths
from raysim._core.user_code.import_paths import search_modules_in
from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim._tools.web.queue.untrusted_yaml import accept, check, confine_to_folder
from raysim.loggers.logger import Logger

EXPERIMENT = """
data: Digits
partition: {name: IID, clients: 10}
model: {name: MLP, hidden: [8]}
local:
  optimizer: {name: SGD, lr: 0.1}
  steps: 2
rounds: 3
"""
TRAP = (
    "from pathlib import Path\nPath(__file__).with_name('sprung').touch()\n\ndef thing(*_):\n    return 0.0\n"
)

NO_PLACES = {
    "Custom.output", "Column.column", "HuggingFace.clients", "HuggingFace.revision",
    "HuggingFace.subset", "HuggingFace.test", "HuggingFace.train", "HuggingFace.x", "HuggingFace.y", "LoRA.targets",
    "LoRA.trained", "ModelLoss.labels", "OnDisk.owner", "OnDisk.x", "OnDisk.y", "OwnMetric.name", "Simulation.keep",
    "Simulation.name", "Stop.metric", "Stop.target", "TFF.x", "TFF.y", "Table.categories", "Table.clients",
    "Table.encoding", "Table.features", "Table.missing_words", "Table.separator", "Table.test", "Table.y",
    "Words.pattern", "Column.clients", "Trace.clients", "Torchvision.transform", "Torchvision.options",
    "Table.sheet", "Table.text", "Layers.names", "TorchDataset.x", "TorchDataset.y", "Muon.matrices",
    "MuLoCoMuon.matrices", "ByLayer.names", "ExplicitMixing.names",
    "Backdoor.target", "TestSet.name", "TestSet.labels", "Hierarchical.groups", "Widths.layers",
    "Backdoor.hostile", "Chosen.clients", "InnerProduct.hostile", "LabelFlip.hostile", "LittleIsEnough.hostile",
    "Loaders.sizes", "Mimic.hostile", "Noise.hostile", "Scale.hostile", "SignFlip.hostile",
}  # fmt: skip
"""Texts that name columns, layers and the like. A new field belongs here, or untrusted.py has to know it."""
REFUSED_BY_NAME = {
    "Graph.edges",
    "HuggingFace.hub",
    "Pretrained.hub",
    "Placement.address",
    "Placement.links",
    "ImageFolder.train",
    "ImageFolder.test",
}


def every_class():
    """All parts that an experiment can have, loggers aside."""
    found, left = (
        {},
        [Simulation, *(cls for kind in config.part_types() for cls in config.classes(kind).values())],
    )
    while left:
        cls = left.pop()
        if cls not in found and dataclasses.is_dataclass(cls) and not issubclass(cls, Logger):
            found[cls] = field_types(cls)
            left += [part for hint in found[cls].values() for part in config.plugins_in(hint)]
    return found


FIELDS = [(cls, name, hint) for cls, hints in every_class().items() for name, hint in hints.items()]


@pytest.fixture
def root(tmp_path):
    """A served folder with a link that leads out of it."""
    root = tmp_path / "served"
    (root / "data").mkdir(parents=True)
    (tmp_path / "secret").mkdir()
    (tmp_path / "secret" / "a.csv").write_text("client,speed\n0,1\n")
    (root / "way_out").symlink_to(tmp_path / "secret")
    return root


@pytest.fixture
def trap(root, monkeypatch):
    """A module of the user's, where it would be found; what its import leaves behind."""
    (root / "trap.py").write_text(TRAP)
    monkeypatch.chdir(root)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(import_paths, "added", [])
    yield root / "sprung"
    sys.modules.pop("trap", None)


def refusal(root, old, new):
    """What is said of the experiment with a change, and the line that it is said of."""
    text = EXPERIMENT.replace(old, new, 1)
    found = check(text, str(root))
    assert not found["ok"], new
    return found["message"], found["line"] and text.split("\n")[found["line"] - 1]


# ---- code ---


def test_no_field_imports_what_a_browser_names(root, trap):
    values = "trap:thing", "./trap.py:thing", {"name": "trap:thing"}, ["trap:thing"], [{"name": "trap:thing"}]
    parts = [f for f in FIELDS if config.plugins_in(f[2]) or Opaque in getattr(f[2], "__metadata__", ())]
    assert len(parts) > 20
    for cls, field, hint in parts:
        for value in values:
            with search_modules_in(root), confine_to_folder(root), contextlib.suppress(ConfigError):
                config.read_value(hint, value, field)
        assert not trap.exists(), (cls, field)
        assert "trap" not in sys.modules, (cls, field)


def test_the_trap_is_sprung_where_code_may_run(root, trap):
    with search_modules_in(root):
        Simulation.from_yaml(EXPERIMENT.replace("rounds", "loss: trap:thing\nrounds"))
    assert trap.exists()


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("Digits", "trap:thing"),
        ("Digits", "{name: ./trap.py:thing}"),
        ("{name: MLP, hidden: [8]}", "{name: trap:thing, width: 3}"),
        ("{name: MLP, hidden: [8]}", "{name: Custom, factory: trap:thing}"),
        ("{name: MLP, hidden: [8]}", "{name: LoRA, model: {name: Custom, factory: trap:thing}}"),
        ("rounds", "loss: {name: OwnLoss, function: trap:thing}\nrounds"),
        ("rounds", "evaluation: {metrics: [{name: trap:thing, better: max}]}\nrounds"),
        ("rounds", "rule: trap:thing\nrounds"),
        ("rounds", "probes: [trap:thing]\nrounds"),
        ("rounds", "uplink:\n  - Sign\n  - trap:thing\nrounds"),
        ("{name: SGD, lr: 0.1}", "{name: SGD, lr: {name: trap:thing}}"),
    ],
)
def test_code_is_refused_with_its_line_and_advice(old, new, root, trap):
    message, line = refusal(root, old, new)
    assert "is code" in message
    assert "raysim run" in message
    assert "trap" in line
    assert not trap.exists()


def test_a_text_cannot_add_folders_of_code(root, trap):
    text = f"# Imported from: {root}\n{EXPERIMENT.replace('Digits', 'trap:thing')}"
    assert "is code" in check(text, str(root))["message"]
    assert not trap.exists()


# ---- files ---


def test_no_path_leads_out_of_the_served_folder(root):
    outside = (
        "/etc/passwd",
        "../secret/a.csv",
        "data/../../secret/a.csv",
        "way_out/a.csv",
        "way_out",
        "way_*/*.csv",
    )
    elsewhere = ("~/a.csv", "s3://bucket/a.csv", "file:///etc/passwd", "data/\0")
    paths = [f for f in FIELDS if is_path_annotation(f[2])]
    assert len(paths) > 10
    for cls, field, _ in paths:
        required = {f.name: "data/a.csv" for f in dataclasses.fields(cls) if f.default is dataclasses.MISSING}
        required |= {"dataset": "femnist"} if cls is rs.data.Leaf else {}
        required |= {"vocabulary": 9} if cls is rs.data.Corpus else {}
        for path in (*outside, *elsewhere):
            with confine_to_folder(root), pytest.raises(ConfigError, match=f"{field} .*below"):
                cls(**required | {field: path})


def test_paths_inside_do_not_depend_on_the_working_folder(root, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    for path in ("data/a.npz", "./data//a.npz", root / "data" / "a.npz"):
        with confine_to_folder(root):
            assert rs.data.Npz(str(path)).path == str(root / "data" / "a.npz")
    (root / "way_out").unlink()
    with confine_to_folder(root):
        assert rs.data.ImageFolder(".").folder == str(root)
    assert rs.data.Npz("data/a.npz").path == "data/a.npz"


def test_a_folder_that_holds_a_link_out_is_refused(root):
    inner = root / "data" / "cats"
    inner.mkdir()
    (root / "data" / "again").symlink_to(root / "data")
    found = EXPERIMENT.replace("Digits", "{name: ImageFolder, folder: data}")
    assert check(found, str(root))["ok"]
    (inner / "dogs").symlink_to(root.parent / "secret")
    assert "ImageFolder.folder must be a path below" in check(found, str(root))["message"]


def test_patterns_with_several_double_stars_are_refused(root):
    found = EXPERIMENT.replace("Digits", "{name: Table, path: 'PATH', y: speed}")
    (root / "way_out").unlink()
    for path in ("data/**/*.csv", "**"):
        assert "** at most once" not in check(found.replace("PATH", path), str(root)).get("message", "")
    for path in ("**/**/*", "**/a/**"):
        for place in (str(root), None):
            assert (
                "must be a path with ** at most once" in check(found.replace("PATH", path), place)["message"]
            )


@pytest.mark.parametrize("field", ["train", "test"])
def test_folders_of_images_must_be_inside(field, root):
    for path in ("/etc", "../way_out", "../../secret"):
        message, line = refusal(root, "Digits", f"{{name: ImageFolder, folder: data, {field}: {path}}}")
        assert f"ImageFolder.{field} must be a path below" in message
        assert "ImageFolder" in line


def test_experiments_for_the_cluster_have_relative_paths():
    text = EXPERIMENT.replace("Digits", "{name: Npz, path: PATH}")
    assert check(text.replace("PATH", "data/a.npz"))["ok"]
    for path in ("/etc/passwd", "../a.npz", "~/a.npz"):
        assert "Npz.path must be" in check(text.replace("PATH", path))["message"]


def test_a_graph_is_a_list_and_no_file(root):
    (root / "edges").write_text("a secret line\n")
    found = EXPERIMENT + "rule: {name: Gossip, topology: {name: Graph, edges: EDGES}}"
    for place in (str(root), None):
        assert check(found.replace("EDGES", str([[i, i + 1] for i in range(9)])), place)["ok"]
        assert "may not read" in check(found.replace("EDGES", "edges"), place)["message"]


def test_every_text_field_has_been_reviewed():
    texts = {
        f"{cls.__name__}.{name}"
        for cls, name, hint in FIELDS
        if re.search(r"\bstr\b", str(hint)) and "Literal" not in str(hint) and not is_path_annotation(hint)
    }
    assert texts == NO_PLACES | REFUSED_BY_NAME


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("Digits", "{name: HuggingFace, hub: ylecun/mnist, x: image}"),
        ("Digits", "{name: Text, path: data/a.txt, tokenizer: {name: Pretrained, hub: gpt2}}"),
        ("rounds", "placement: {actors: 1, address: auto}\nrounds"),
        ("rounds", "placement: {actors: 1, links: eth0}\nrounds"),
        ("rounds", "loggers: [TensorBoard]\nrounds"),
        ("rounds", "loggers: [{name: MLflow, uri: http://example.org}]\nrounds"),
        ("rounds", "study: {variants: {}}\nrounds"),
        ("rounds", "sweep: {}\nrounds"),
        ("rounds", "regimes: {}\nrounds"),
    ],
)
def test_fields_that_reach_further_are_refused_with_advice(old, new, root):
    message, line = refusal(root, old, new)
    assert "in a terminal: raysim " in message
    assert line in EXPERIMENT.replace(old, new)
    assert line not in EXPERIMENT


# ---- mistakes ---


@pytest.mark.parametrize(
    ("old", "new", "place"),
    [
        ("lr: 0.1", "lrr: 0.1", "lrr"),
        ("steps: 2", "steps: -2", "steps: -2"),
        ("MLP", "MPL", "MPL"),
        ("rounds: 3", "rounds: 3\ncohort: 11", "cohort"),
        ("rounds: 3", "rounds: 3\nrule: {name: Gossip, topology: Complete}\ncohort: 4", "cohort"),
        ("rounds: 3", "rounds: 3\nrule:\n  name: Gossip\n  topology: RandomPush", "name: Gossip"),
        ("rounds: 3", "rounds: 3\nuplink:\n  - Sign\n  - name: Clip\n    norm: -1", "norm"),
        ("rounds: 3", "rounds: 3\nrounds: 4", "rounds: 4"),
        ("rounds: 3", "rounds: {3", "rounds"),
        ("model:", "modle:", "modle"),
    ],
)
def test_mistakes_are_reported_with_their_line(old, new, place, root):
    message, line = refusal(root, old, new)
    with pytest.raises(ConfigError) as error:
        Simulation.from_yaml(EXPERIMENT.replace(old, new, 1))
    assert message == str(error.value)
    assert place in line or not line  # a bracket that is missing is missed at the end


def test_very_large_texts_are_refused_quickly(root):
    names = "abcdefghij"
    laughs = "".join(
        f"{name}: &{name} [{', '.join([f'*{before}'] * 10)}]\n" for before, name in itertools.pairwise(names)
    )
    deep = "data: " + "[" * 100_000
    long = "rounds: " + "9" * 200_000
    for text in (
        f"a: &a [{', '.join('x' * 10)}]\n{laughs}",
        deep,
        long,
        "a: &a {b: *a}",
        "x" * 250_000,
        "\0",
        "",
    ):
        began = time.thread_time()
        assert not check(text, str(root))["ok"]
        assert time.thread_time() - began < 5


def test_the_summary_and_needs_of_an_experiment(root):
    found = check(EXPERIMENT, str(root))
    assert found == {
        "ok": True,
        "name": "run",
        "summary": "10 clients, 3 rounds, Averaging",
        "cores": 1,
        "threads": None,
    }
    more = check(EXPERIMENT + "placement: {actors: 3, cpus_per_actor: 2}\nname: mine", str(root))
    assert (more["name"], more["cores"]) == ("mine", 6)


def test_each_accepted_experiment_gets_a_folder_of_its_own(root):
    assert [accept(EXPERIMENT, str(root))["path"] for _ in range(2)] == ["run-1", "run-2"]
    assert not accept("rounds: 0", str(root))["ok"]
    assert "begins with a dot" in accept(f"{EXPERIMENT}name: .hidden", str(root))["message"]
    (root / "run.json").write_text("{}")
    with pytest.raises(ConfigError, match="is a run's folder"):
        accept(EXPERIMENT, str(root))
    assert {part.name for part in root.iterdir()} == {"data", "way_out", "run-1", "run-2", "run.json"}


def test_restrictions_end_with_the_context(root):
    with confine_to_folder(root), pytest.raises(ConfigError):
        rs.data.Npz("/etc/passwd")
    assert isinstance(rs.data.Npz("/etc/passwd"), Plugin)


@pytest.mark.parametrize("name", ["backend", "form"])
def test_the_line_of_a_field_is_found_under_both_of_its_names(root, name):
    found = check(f"{EXPERIMENT}execution:\n  block: 2\n  {name}: quick\n", str(root))
    assert found["line"] == EXPERIMENT.count("\n") + 3, found

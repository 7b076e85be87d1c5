"""The pages on writing rules and other parts, and their example files: each part runs, and does what they say."""

import ast
import importlib
import re
import runpy
import sys
import textwrap

import pytest
import torch
import yaml

import raysim as rs
from raysim._experiment import config
from raysim._experiment.config.dotted_paths import merge_changes
from raysim.parts import Data
from tests.system.docs.own_code import code_of, example, yaml_of

FILES = {"my_parts": code_of("parts.md"), "my_rules": code_of("rules.md")} | {
    name: example(name) for name in ("more_parts", "more_rules", "personal_rules", "against_a_plain_loop")
}


def yaml_in_docstrings(name):
    """The indented lines with which the docstrings of a file's classes end."""
    classes = [node for node in ast.parse(FILES[name]).body if isinstance(node, ast.ClassDef)]
    ends = [(ast.get_docstring(node) or "").split("\n\n")[-1] for node in classes]
    return [textwrap.dedent(end) for end in ends if end.startswith(" ")]


PRINTED = yaml_of("parts.md") + yaml_of("rules.md")
PRINTED += yaml_in_docstrings("more_parts") + yaml_in_docstrings("more_rules")
FIRST, *OTHERS = (tree for tree in map(yaml.safe_load, PRINTED) if "study" not in tree)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """The pages' files with the first experiment beside them; modules of their names are forgotten afterwards."""
    made = tmp_path_factory.mktemp("extending")
    for name, code in FILES.items():
        (made / f"{name}.py").write_text(code, "utf-8")
    (made / "experiment.yaml").write_text(yaml.safe_dump(FIRST))
    path = sys.path[:]
    sys.path.insert(0, str(made))
    yield made
    sys.path[:] = path
    for name in FILES:
        sys.modules.pop(name, None)


@pytest.fixture(autouse=True)
def folder(files, monkeypatch):
    monkeypatch.chdir(files)
    return files


def experiment(*changes):
    tree = merge_changes(FIRST, {"rule": "Averaging", "local": {"optimizer": {"name": "SGD", "lr": 0.1}}})
    for change in changes:
        tree = merge_changes(tree, change)
    return rs.Simulation.from_yaml(yaml.safe_dump(tree))


AT_THE_SERVER = {"rule": {"name": "Averaging", "server": {"name": "my_parts:Signum", "lr": 0.01}}}


@pytest.mark.slow
@pytest.mark.parametrize("changes", [{"local": FIRST["local"]}, *OTHERS, AT_THE_SERVER], ids=str)
def test_every_experiment_runs(changes):
    result = experiment(changes).run(None)
    assert result.status == "finished"
    assert result.metrics["loss"].notna().all()
    assert config.own_parts(result.simulation)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("own", "ours", "steps"),
    [
        (
            {"rule": "my_parts:WithMomentum"},
            {"rule": {"name": "Averaging", "server": {"name": "SGD", "lr": 1.0, "momentum": 0.9}}},
            3,
        ),
        ({"rule": "more_rules:Corrected", "cohort": 6}, {"rule": "Scaffold", "cohort": 6}, 3),
        ({"rule": "against_a_plain_loop:Extrapolated"}, {"rule": {"name": "FedExP", "average": False}}, 3),
        ({"rule": "more_rules:Skipping"}, {"rule": "Scaffnew"}, 1),
        ({"rule": "my_rules:Discounted"}, {"rule": {"name": "FedBuff", "buffer": 4, "power": 1.0}}, 3),
        (
            {"local": {"optimizer": {"name": "more_parts:Sharp", "lr": 0.1}}},
            {"local": {"optimizer": {"name": "SAM", "lr": 0.1}}},
            3,
        ),
    ],
    ids=str,
)
def test_short_forms_of_methods_agree_with_raysims(own, ours, steps):
    longer = {"local": {"steps": steps}, "rounds": 4}
    models = [experiment(longer, change).run(None).x_P for change in (own, ours)]
    torch.testing.assert_close(*models, rtol=1e-4, atol=1e-5)


@pytest.mark.slow
def test_state_on_server_and_clients_survives_an_interruption(tmp_path):
    simulation = experiment({"rule": "more_rules:Corrected", "cohort": 6, "rounds": 4})
    simulation.replaced(rounds=2).run(tmp_path / "run")
    assert torch.equal(rs.resume(tmp_path / "run", overrides=["rounds=4"]).x_P, simulation.run(None).x_P)


def test_the_first_rule_with_state_smooths_each_clients_updates():
    class Plain(rs.parts.Rule):  # the same, with all state at the server
        def round(self, clients, server):
            sent_CP = clients.rows(rs.parts.local_update, server.x_P)
            new = {f"last {i}": row_P for i, row_P in zip(clients.ids, sent_CP, strict=True)}
            last_CP = torch.stack([server.state.get(name, row_P) for name, row_P in new.items()])
            share_C = torch.tensor(clients.weights / clients.weights.sum(), dtype=torch.float32)
            velocity_P = 0.5 * server.state.get("velocity", 0.0) + share_C @ (sent_CP + last_CP) / 2
            return server.at(server.x_P + velocity_P, velocity=velocity_P, **new)

    simulation = experiment({"rule": "my_rules:Smoothed", "cohort": 4, "rounds": 5})
    torch.testing.assert_close(simulation.run(None).x_P, simulation.replaced(rule=Plain()).run(None).x_P)


def test_with_on_delivery_the_rule_with_state_is_scaffold_under_compression():
    simulation = experiment({"uplink": {"name": "TopK", "fraction": 0.2}, "rounds": 3})
    rules = (importlib.import_module("more_rules").Corrected(), rs.rules.Scaffold())
    torch.testing.assert_close(*(simulation.replaced(rule=rule).run(None).x_P for rule in rules))


def test_the_plain_loop_gives_the_rules_model():
    importlib.import_module("against_a_plain_loop").test_extrapolated()


@pytest.mark.slow
def test_the_personalised_rules_learn(capsys):
    runpy.run_path("personal_rules.py", run_name="__main__")
    lines = capsys.readouterr().out.splitlines()
    assert [line.split(":")[0] for line in lines] == ["NearestMean", "Apart", "Polished", "TwoModels"]
    assert all(float(line.split()[-1].rstrip("%")) > 70 for line in lines)


def test_every_example_that_a_small_experiment_can_take_has_its_yaml():
    for name, without in {"more_parts": {"Letters", "Brighter"}, "more_rules": set()}.items():
        named = set(re.findall(rf"{name}:(\w+)", "\n".join(yaml_in_docstrings(name))))
        assert set(re.findall(r"^class ([A-Z]\w+)", FILES[name], re.M)) - named == without


def test_fields_and_settings_are_refused():
    with pytest.raises(rs.ConfigError, match="beta must be less than 1"):
        experiment({"rule": {"name": "my_parts:WithMomentum", "beta": 2}})
    with pytest.raises(rs.ConfigError, match="Skipping needs"):
        experiment({"rule": "more_rules:Skipping", "local": {"steps": None, "epochs": 1}}).run(None)


def test_every_layer_moves_equally_far():
    simulation = experiment({"rule": "more_rules:EqualLayers", "cohort": 1})
    before, after = (simulation.replaced(rounds=n).run(None).model() for n in (1, 2))
    moved = [(b - a).norm().item() for a, b in zip(before.parameters(), after.parameters(), strict=True)]
    assert moved == pytest.approx([0.1] * 4, rel=1e-4)


def test_the_probe_measures_the_final_model_on_all_examples():
    unequal = {"name": "Dirichlet", "clients": 10, "alpha": 0.3}
    result = experiment({"probes": "more_parts:Confidence", "partition": unequal}).run(None)
    out = result.model()(torch.from_numpy(rs.data.Digits().load().x_train))
    assert result.metrics["confidence"].iloc[-1] == pytest.approx(out.softmax(1).amax(1).mean().item(), 1e-5)


def test_images_become_brighter():
    x, y = torch.ones(4, 1, 2, 2), torch.arange(4)
    data = rs.data.Arrays(x, y, x, y, augment=(importlib.import_module("more_parts").Brighter(),)).load()
    levels = data.augment(x[None], torch.tensor([7])).unique()
    assert len(levels) == 4
    assert 1 <= levels.min() < levels.max() <= 1.2


def test_texts_become_tokens(folder):
    (folder / "reviews").mkdir()
    for part in ("train", "test"):
        (folder / "reviews" / f"{part}.csv").write_text("text,label\nabc,0\nzb,1\n")
    inline = re.search(r"`({name: HuggingFace, .*?})`", FILES["more_parts"], re.S)[1]
    data = config.read_value(Data, yaml.safe_load(inline), "data").load()
    assert data.x_train.tolist() == [[1, 2, 3], [26, 2, 0]]


@pytest.mark.slow
def test_the_logger_keeps_every_loss(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    experiment({"loggers": "more_parts:LossFile"}).run(None)
    lines = (tmp_path / "losses.txt").read_text().splitlines()
    assert [line.split()[-2] for line in lines] == ["0", "1", "2"]


def test_there_is_a_part_of_every_kind():
    functions = {"Data", "Model", "Loss", "Metric", "Selection"}
    classes = set(re.findall(r"^class \w+\(parts\.(\w+)\):", FILES["my_parts"] + FILES["more_parts"], re.M))
    assert {kind.__name__ for kind in config.part_types()} <= functions | classes


def test_the_hook_hears_of_every_evaluation(capsys):
    runpy.run_path("my_parts.py", run_name="__main__")
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()] == ["0", "1", "2"]

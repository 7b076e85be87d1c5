"""The JSON Schema of experiment files, judged by a real validator."""

import functools
import json
from pathlib import Path

import jsonschema
import pytest

from raysim._experiment import config
from raysim._tools.cli import main
from raysim._tools.describe.json_schema import FILE, schema_text
from tests.system import docs

ROOT = Path(__file__).parents[3]
FILES = sorted([*(ROOT / "examples").rglob("*.yaml"), *(ROOT / "raysim/_jobs/study").glob("*.yaml")])


@functools.cache
def validator():
    schema = json.loads(schema_text())
    jsonschema.Draft7Validator.check_schema(schema)
    return jsonschema.Draft7Validator(schema)


def problems(tree):
    return [jsonschema.exceptions.best_match([error]).message for error in validator().iter_errors(tree)]


@pytest.mark.slow
def test_all_examples_are_valid():
    trees = {file.name: config.read(file.read_text(encoding="utf-8")) for file in FILES}
    assert len(trees) > 30
    assert {name: found for name, tree in trees.items() if (found := problems(tree))} == {}


@pytest.mark.slow
def test_the_manuals_blocks_are_valid():
    found = {
        f"{page.name}:{block.line}": problems(tree)
        for page in docs.DOCS.rglob("*.md")
        for block in docs.blocks(page.read_text(encoding="utf-8"), "yaml")
        if block.runs and {"sweep", "study", "regimes"} & set(tree := config.read(block.code))
    }
    assert len(found) > 5
    assert {place: each for place, each in found.items() if each} == {}


@pytest.mark.slow
def test_every_part_is_valid_as_raysim_writes_it():
    schema = validator().schema
    for kind in config.part_types():
        of_kind = validator().evolve(schema={**schema["definitions"][kind.__name__]})
        for name, cls in config.classes(kind).items():
            for fields in cls.example_fields:
                tree = json.loads(json.dumps({"name": name, **fields}, default=str))
                assert [error.message for error in of_kind.iter_errors(tree)] == [], name


@pytest.mark.parametrize(
    "text",
    [
        "round: 3",
        "rounds: many",
        "rounds: -1",
        "rule: FedAverage",
        "rule: {name: FedProx, nu: 0.1}",
        "rule: {name: FedAdam, lr: -1}",
        "partition: {clients: 10}",
        "local: {optimizer: {name: SGD, lr: {name: Cosine, peek: 1}}}",
        "uplink: [{name: TopK, fraction: 2}]",
        "execution: {backend: fast}",
        "study: {variants: [FedAvg]}",
    ],
)
def test_a_mistake_is_found(text):
    assert problems(config.read(text))


@pytest.mark.slow
def test_a_new_experiment_links_to_the_schema_beside_it(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    for arguments in (["describe", "--schema"], ["new"]):
        with pytest.raises(SystemExit, match="0"):
            main(arguments)
    assert Path("quickstart.yaml").read_text().startswith(f"# yaml-language-server: $schema={FILE}\n")
    assert capsys.readouterr().out.startswith(Path(FILE).read_text(encoding="utf-8"))

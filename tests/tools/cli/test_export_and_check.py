"""``raysim export`` and ``raysim check`` do what ``Result.save`` and ``rs.check`` do."""

from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file

import raysim as rs
from tests.support.commands import call
from tests.tools.cli.small import FOUR_OF_TWELVE, work_in

pytestmark = pytest.mark.slow

RULES = """
from dataclasses import dataclass

import raysim as rs

CALLS = []


@dataclass(frozen=True)
class Forgetful(rs.rules.Averaging):
    def round(self, clients, server):
        CALLS.append(1)
        server.x_P.add_(0.01 * len(CALLS))
        return super().round(clients, server)
"""


@pytest.fixture(autouse=True)
def tiny(tmp_path, monkeypatch):
    work_in(tmp_path, monkeypatch)
    Path("tiny.yaml").write_text(f"{FOUR_OF_TWELVE}rounds: 4\n")


@pytest.mark.parametrize(
    ("overrides", "client"), [([], None), (["keep=[3.bias]"], 3), (["keep=[3.bias]"], "server")]
)
def test_the_exported_file_has_the_runs_weights(overrides, client):
    assert call("run", "tiny.yaml", *overrides, "--folder", "out", "--quiet") == 0
    options = [] if client is None else ["--client", str(client)]
    assert call("export", "out", "model.safetensors", *options) == 0
    wanted = rs.Result.read("out").model(client=client).state_dict()
    torch.testing.assert_close(load_file("model.safetensors"), dict(wanted), rtol=0, atol=0)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("nowhere a.safetensors", "nowhere"),
        ("out a.h5", ".safetensors"),
        ("out a.safetensors --client 99", "99"),
    ],
)
def test_a_wrong_export_is_explained_and_writes_nothing(arguments, said, capsys):
    assert (
        call("run", "tiny.yaml", "keep=[3.bias]" if "client" in arguments else "seed=1", "--folder", "out")
        == 0
    )
    assert call("export", *arguments.split()) == 2
    assert said in capsys.readouterr().err
    assert not list(Path().glob("a.*"))


def test_check_passes_a_sound_rule_and_fails_one_with_hidden_state(capsys, monkeypatch):
    monkeypatch.syspath_prepend(Path.cwd())
    Path("forgetful_rules.py").write_text(RULES)
    assert call("check", "tiny.yaml") == 0
    sound = capsys.readouterr().out
    assert call("check", "tiny.yaml", "rule=forgetful_rules:Forgetful") == 1
    assert capsys.readouterr().out.count("holds") < sound.count("holds")
    study = "study: {variants: {plain: {}, mine: {rule: 'forgetful_rules:Forgetful'}}}\n"
    Path("both.yaml").write_text(Path("tiny.yaml").read_text() + study)
    assert call("check", "both.yaml") == 1
    said = capsys.readouterr().out
    assert said.startswith("mine:\n")
    assert "plain:" not in said

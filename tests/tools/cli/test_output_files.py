"""Files that commands write among the user's own: figures and tables take the place of their like alone."""

import json
from pathlib import Path

import pytest

import raysim as rs
from raysim._tools.bench import networks
from tests.support.commands import call
from tests.tools.cli.small import THREE_CLIENTS

EXPERIMENT = f"{THREE_CLIENTS}rounds: 2\n"
STUDY = f"{EXPERIMENT}study:\n  variants:\n    a: {{}}\n    b: {{rounds: 3}}\n"


@pytest.fixture
def here(tmp_path, monkeypatch, capsys):
    """A folder with a run, an experiment and a study."""
    monkeypatch.chdir(tmp_path)
    Path("e.yaml").write_text(EXPERIMENT)
    Path("st.yaml").write_text(STUDY)
    assert call("run", "e.yaml", "--folder", "run", "--quiet") == 0
    capsys.readouterr()
    return tmp_path


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "name"),
    [
        (("plot", "run"), "loss"),
        (("plot", "--partition", "e.yaml"), "e-partition"),
        (("compare", "run"), "compare-loss"),
        (("compare", "st.yaml"), "st"),
    ],
)
def test_a_figure_of_somebodys_keeps_its_name(here, capsys, command, name):
    mine = here / f"{name}.png"
    mine.write_bytes(b"mine")
    for _ in range(2):  # raysim's own is drawn anew
        assert call(*command) == 0
        said = capsys.readouterr()
        assert f"{name}-2.png" in said.out.split()
        assert f"{name}.png" in said.err
    assert mine.read_bytes() == b"mine"
    assert sorted(p.name for p in here.glob("*.png")) == [f"{name}-2.png", f"{name}.png"]


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["png", "PNG", "pdf", "svg", "eps", "jpg"])
def test_a_figure_with_a_name_takes_the_place_of_raysims_alone(here, capsys, ending):
    name = f"my figure.{ending}"
    for _ in range(2):
        assert call("plot", "run", "--out", name) == 0
        assert capsys.readouterr().out == f"{name}\n"
    Path(name).write_bytes(b"mine")
    assert call("plot", "run", "--out", name) == 2
    assert "no command of raysim drew it" in capsys.readouterr().err
    assert Path(name).read_bytes() == b"mine"


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["png", "pdf", "svg"])
def test_a_named_figure_replaces_one_of_an_earlier_release(here, ending):
    """They were not signed: Matplotlib's own mark is all that they have."""
    name = f"fig.{ending}"
    rs.Result.read("run").plot().savefig(name, dpi=150)
    before = Path(name).read_bytes()
    assert call("plot", "run", "--out", name) == 0
    assert Path(name).read_bytes() != before


def test_a_link_to_a_figure_of_somebodys_is_not_followed(here):
    Path("mine.png").write_bytes(b"mine")
    Path("link.png").symlink_to("mine.png")
    assert call("plot", "run", "--out", "link.png") == 2
    assert Path("mine.png").read_bytes() == b"mine"


def test_the_place_of_a_figure_is_looked_at_before_a_study_runs(here):
    Path("mine.png").write_bytes(b"mine")
    assert call("compare", "st.yaml", "--out", "mine.png") == 2
    assert not Path("runs").exists()


def test_a_figure_without_an_ending_is_said_as_it_is_called(here, capsys):
    assert call("plot", "run", "--out", "run") == 0
    assert capsys.readouterr().out == "run.png\n"


def test_measurements_take_the_place_of_measurements_alone(here, capsys, monkeypatch):
    row = {"workload": "mlp", "updates_per_s": 1.0, "by_hand_per_s": 1.0, "ratio": 1.0, "form": "loop"}
    monkeypatch.setattr(networks, "measure_networks", lambda *_: iter([row]))
    for _ in range(2):
        assert call("bench", "networks", "--json", "b.json") == 0
    assert json.loads(Path("b.json").read_text()) == [row]
    Path("b.json").write_text('{"my": 1}')
    assert call("bench", "networks", "--json", "b.json") == 2
    assert Path("b.json").read_text() == '{"my": 1}'

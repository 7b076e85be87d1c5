"""Papers: run, interrupted, taken up again, written; and refused where a file holds none."""

import re
import sys
from pathlib import Path

import numpy as np
import pytest
from raysim.tuning.papers import Claim, Paper, Size, final, read_paper_files, results_page

import raysim as rs
from tests.support.commands import call
from tests.support.experiments import digits
from tests.tuning.papers.stored import run_in

pytestmark = pytest.mark.usefixtures("blank_figures")

FILE = '''"""Steps of 0.1 learn faster than steps of 0.001.

Nobody, 2026.

Result: Nobody is surprised.
"""

from tests.support.experiments import digits
import raysim as rs
from raysim.tuning.papers import Claim, Paper, final


def experiments(size):
    step = lambda lr: digits(rounds=size.pick(2, 3, 4), local=rs.Local(rs.optimizers.SGD(lr), steps=2, batch_size=8))
    return {"slow": step(0.001), "fast": step(0.1)}


paper = Paper(
    __doc__,
    experiments,
    (Claim("faster", "ratio of losses", lambda runs: final(runs["fast"]) / final(runs["slow"]), below=1),),
    summary="They do.",
)
'''


@pytest.fixture
def here(tmp_path, monkeypatch):
    """A folder with one paper among its examples."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in ("steps", "steps_at_scale"):  # another test's
        monkeypatch.delitem(sys.modules, name, raising=False)
    Path("examples/papers").mkdir(parents=True)
    Path("examples/papers/steps.py").write_text(FILE)
    return tmp_path


@pytest.mark.slow
def test_one_paper(here, capsys):
    assert call("papers", "steps", "--scale", "short", "--seeds", "2") == 0
    said = capsys.readouterr().out
    assert "Steps of 0.1 learn faster" in said
    assert "supported" in said
    assert "4 experiments in 2 vectorised groups, 2 seeds" in said
    assert Path("steps.png").exists()
    assert not Path("examples/RESULTS.md").exists()


def test_one_seed_gives_no_verdict(here, capsys):
    assert call("papers", "steps", "--scale", "short", "--seeds", "1") == 0
    said = capsys.readouterr().out
    assert "supported" not in said
    assert "no verdict" in said


@pytest.mark.slow
def test_check_tries_experiments_and_writes_nothing(here, capsys):
    assert call("papers", "--check", "--seeds", "7") == 0
    said = capsys.readouterr()
    assert re.search(r"steps\W+2 of 2\W+1\W+7\W", said.out)
    assert "No GPU was measured" in said.out
    assert "steps: fast: resumed" in said.err
    assert [path.name for path in here.iterdir()] == ["examples"]
    assert not Path("examples/RESULTS.md").exists()


@pytest.mark.slow
def test_check_names_experiments_that_fail(here, capsys):
    Path("examples/papers/steps.py").write_text(FILE.replace("step(0.001)", "step(1e30)"))
    assert call("papers", "--check") == 1
    said = capsys.readouterr()
    assert "1 of 2" in said.out
    assert "slow: failed" in said.err


@pytest.mark.slow
def test_without_a_manual_all_papers_make_a_page_of_their_own(here, capsys):
    """It replaces the page of an earlier release."""
    file = Path("examples/RESULTS.md")
    file.write_text("<!-- written by `raysim papers` -->\n# Stale")
    assert call("papers") == 0
    page = file.read_text(encoding="utf-8")
    assert "Stale" not in page
    assert "| [steps](#steps) | They do. | 1 of 1 claims supported |" in page
    assert f"`raysim papers` with raysim {rs.__version__}" in page
    assert "### steps\n\n**Steps of 0.1 learn faster than steps of 0.001.**\n\nNobody, 2026." in page
    assert re.search(r"\| faster \| ratio of losses \| 0\..* supported \|\n\nNobody is surprised", page)
    assert "(papers/steps.png)" in page
    assert Path("examples/papers/steps.png").exists()
    assert call("papers") == 0
    assert "--fresh" in capsys.readouterr().out
    assert file.read_text(encoding="utf-8") == page


def manual():
    """A page with words by hand around the marked parts."""
    marks = [
        f"<!-- written by `raysim papers`: {part} of examples/{folder} -->\nold {folder}\n<!-- end -->"
        for part in ("overview", "sections")
        for folder in ("papers", "published")
    ]
    file = Path("examples/papers/README.md")
    file.write_text("\nby hand\n".join(["# Title", *marks, ""]))
    return file


@pytest.mark.slow
def test_only_the_marked_parts_of_the_manual_are_replaced(here):
    file = manual()
    assert call("papers") == 0
    page = file.read_text(encoding="utf-8")
    assert [page.count(words) for words in ("by hand", "old published", "old papers")] == [5, 2, 0]
    assert "(steps.png)" in page
    assert not Path("examples/RESULTS.md").exists()


@pytest.mark.slow
def test_a_page_that_lacks_a_mark_is_left_alone(here):
    file = manual()
    damaged = file.read_text().replace("<!-- end -->", "", 1)
    file.write_text(damaged)
    assert call("papers") == 0
    assert Path("examples/RESULTS.md").exists()
    with pytest.raises(rs.ConfigError, match="lost the comments"):
        results_page.write(file, read_paper_files.FOLDER, {})
    assert file.read_text() == damaged


def test_a_users_own_page_is_refused_before_any_run(here, capsys):
    Path("examples/RESULTS.md").write_text("mine")
    assert call("papers") == 2
    assert "did not write it" in capsys.readouterr().err
    assert not Path("runs").exists()


def test_each_scale_has_its_rounds(here):
    for scale, rounds in (("short", 2), ("paper", 4)):
        assert call("papers", "steps", "--scale", scale, "--write", "yaml") == 0
        written = rs.Simulation.from_yaml(Path("yaml/steps/fast.yaml").read_text())
        assert (written.rounds, written.local.optimizer.lr) == (rounds, 0.1)


def test_authors_own_experiments_replace_small_ones(here, capsys):
    """At the scale of the paper, if there is real data."""
    Path("examples/papers_at_scale").mkdir()
    Path("examples/papers_at_scale/steps_at_scale.py").write_text(FILE.replace("2, 3, 4", "2, 3, 5"))
    for options, rounds in (("--data", "."), 5), ((), 4):
        assert call("papers", "steps", "--scale", "paper", *options, "--write", "yaml") == 0
        assert rs.Simulation.from_yaml(Path("yaml/steps/fast.yaml").read_text()).rounds == rounds


@pytest.mark.slow
def test_two_rounds_at_the_scale_of_a_paper(tmp_path):
    """On noise in place of photographs."""
    noise = np.random.default_rng(0).integers(256, size=(60, 32, 32, 3), dtype=np.uint8)
    labels = np.arange(60) % 10
    np.savez(
        tmp_path / "cifar10.npz",
        x_train=noise[:40],
        y_train=labels[:40],
        x_test=noise[40:],
        y_test=labels[40:],
    )
    file = Path(__file__).parents[3] / read_paper_files.FOLDER / "leader.py"
    found = read_paper_files.read(file).experiments(Size("full", tmp_path))
    table = found["LSGD"].replaced({"rounds": 2, "evaluate_every": 1}).run(None).metrics
    assert np.isfinite(table["loss"]).all()


def test_what_is_no_paper_is_refused(here, capsys):
    assert call("papers", "mass") == 2
    assert "There is no paper 'mass'. Known here: steps" in capsys.readouterr().err
    Path("no_paper.py").write_text("paper = 3")
    assert call("papers", "no_paper.py") == 2
    assert "no_paper.py: paper must be a raysim.tuning.papers.Paper, got 3" in capsys.readouterr().err


@pytest.mark.slow
def test_seeds_are_paired_and_kept(tmp_path):
    """Each seed's runs are compared with each other, and are found again."""
    sims = {"a": digits(rounds=1), "b": digits(rounds=2)}
    difference = lambda runs: final(runs["a"]) - final(runs["b"])
    paper = Paper(
        "Title",
        lambda size: sims,
        (Claim("", "", difference, above=0),),
        seeds=lambda size: size.pick(9, 2, 9),
    )
    found = run_in(tmp_path, paper, Size())
    alone = [sims["a"].replaced(seed=s).run(None).metrics["loss"].iloc[-1] for s in (0, 1)]
    assert [final(runs["a"]) for runs in found.runs] == pytest.approx(alone)
    again = run_in(tmp_path, paper, Size())
    assert again.findings == found.findings
    seconds = lambda results: [runs[label]["seconds"].iloc[-1] for runs in results.runs for label in sims]
    assert seconds(again) == seconds(found)


@pytest.mark.slow
def test_published_numbers_stand_beside_those_measured(here, capsys):
    """They need real data, which --data names."""
    Path("examples/published").mkdir()
    row = FILE.replace("below=1", "published=0.5").replace(
        "rounds=", "rounds=len(str(size.folder('digits'))) and "
    )
    Path("examples/published/row.py").write_text(row)
    assert call("papers", "--published") == 2
    assert "--data" in capsys.readouterr().err
    assert call("papers", "--published", "--data", ".") == 0
    page = Path("examples/PUBLISHED.md").read_text()
    assert "| faster | 0.5 ratio of losses | 0." in page
    assert not Path("examples/RESULTS.md").exists()

"""Papers that consist of studies: their sizes, their data, their seeds, and their part of the manual."""

import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from raysim.tuning.papers import Claim, Paper, Size, StudyFile, View, final, panels, reached, read_paper_files

import raysim as rs
from tests.support.commands import call
from tests.tuning.papers.stored import run_in
from tests.tuning.parts import LR
from tuning.papers.tuning_uncertainty import GAIN, estimate_tuning_perturbation

pytestmark = pytest.mark.usefixtures("blank_figures")

EXPERIMENT = """
data: {name: CIFAR10, download: true}
partition: {name: IID, clients: 2}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
devices: {step_seconds: 1}
rounds: 3
"""
STUDY = """
study:
  variants: {plain: {}, proximal: {rule: {name: FedProx, mu: 0.1}}}
  tune: {trials: 3, recheck: 0}
"""
REGIMES = """
regimes: {along: batch_size, values: [4, 8], target: 2.0, trials: 2, seeds: 1, noise: false, variants: {SGD: {}}}
"""
PAPER = '''"""Plain steps win.

Nobody, 2026.
"""
from pathlib import Path
from raysim.tuning.papers import Claim, Paper, StudyFile, final

study = StudyFile(Path(__file__).parent / "study.yaml", short=("rounds=2",), full=("rounds=4",))
lead = lambda runs: final(runs["plain"]) - final(runs["proximal"])
paper = Paper.of_studies(__doc__, [study], [Claim("wins", "lead", lead, below=0)], seeds=2)
'''
FOLDER = Path("examples/papers")


@pytest.fixture
def here(tmp_path, monkeypatch):
    """A folder with one such paper, and with a CIFAR-10 whose classes differ in brightness."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in ("tuned", "beside"):  # another test's
        monkeypatch.delitem(sys.modules, name, raising=False)
    FOLDER.mkdir(parents=True)
    (FOLDER / "tuned.py").write_text(PAPER)
    (FOLDER / "study.yaml").write_text(EXPERIMENT + STUDY)
    y = np.arange(120) % 3
    x = (np.random.default_rng(0).integers(100, size=(120, 4, 4, 3)) + 50 * y[:, None, None, None]).astype(
        "uint8"
    )
    np.savez("cifar10.npz", x_train=x[:90], y_train=y[:90], x_test=x[90:], y_test=y[90:])
    return tmp_path


def the_paper():
    return read_paper_files.read(FOLDER / "tuned.py")


@pytest.mark.slow
def test_claims_get_what_compare_gives(here):
    """The variants must differ by more than rounding, which a study counts as no difference."""
    text = EXPERIMENT + STUDY.replace("rule: {name: FedProx, mu: 0.1}", "local: {steps: 1}")
    (FOLDER / "study.yaml").write_text(text)
    [finding] = the_paper().run(Size(data=here)).findings
    study = rs.Study.from_yaml(text, ["data={name: Npz, path: cifar10.npz}"], "same", 2).run(None)
    lead = study.differences().set_index("metric").loc["loss"]
    assert abs(finding.value) > 1e-3
    assert (finding.value, finding.low, finding.high) == pytest.approx(
        (-lead["difference"], -lead["high"], -lead["low"]), abs=1e-7
    )


@pytest.mark.slow
def test_claims_allow_for_the_tuning_and_keep_its_choice(here):
    found = the_paper().run(Size(data=here))
    study = rs.Study.from_yaml(EXPERIMENT + STUDY, ["data={name: Npz, path: cifar10.npz}"], "same", 2).run(
        None
    )
    [finding] = found.findings
    low, high = finding.with_tuning
    assert low < finding.low <= finding.high < high
    assert finding.answer == "inconclusive"  # three trials cannot tell a method from its special case
    attrs = found.runs[1]["plain"].attrs
    assert attrs["seed"] == 1
    assert attrs["chosen"] == {LR: study.variants["plain"].local.optimizer.lr}
    assert attrs["tuning"]["sim_seconds"] == 3 * 3 * 2  # trials, rounds, steps
    legend = panels(found.runs, [("loss", "round", {"ours": "plain"}, View())]).axes[0].get_legend()
    assert legend.get_texts()[0].get_text() == f"ours: {attrs['chosen_text']}"


@pytest.mark.slow
@pytest.mark.parametrize("target", [None, {"loss": 0.7}])
def test_tuned_settings_that_fail_on_new_seeds_decide_nothing(here, target):
    changes = ["data={name: Npz, path: cifar10.npz}", *[f"study.target={target}"] * bool(target)]
    study = rs.Study.from_yaml(EXPERIMENT + STUDY, changes, "same", 2).run(None)
    good = study.runs["plain"][0]
    assert not estimate_tuning_perturbation(study.tuning, "plain", [good]).is_unstable
    tuned, written = (good.assign(loss=2.0 if target else np.inf) for _ in range(2))
    tuned.attrs[GAIN] = estimate_tuning_perturbation(study.tuning, "plain", [good, tuned])
    cost = lambda run: reached(run, target) if target else final(run)
    for rival, answer in {"tuned": "inconclusive", "written": "supported"}.items():
        claim = Claim("", "", lambda runs, rival=rival: cost(runs["good"]) - cost(runs[rival]), below=0)
        assert claim.tested([{"good": good, "tuned": tuned, "written": written}] * 2).answer == answer


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "has_data", "rounds"),
    [("short", True, 2), ("usual", True, 3), ("full", True, 4), ("usual", False, 2), ("full", False, 2)],
)
def test_sizes_and_the_stand_in(here, size, has_data, rounds):
    size = Size(size, here if has_data else None)
    experiment = the_paper().experiments(size)["plain"]
    assert experiment.rounds == rounds
    assert experiment.data == (rs.data.Npz(str(here / "cifar10.npz")) if has_data else rs.data.Digits())
    assert the_paper().lacks_data(size) != has_data


def test_real_data_are_found_inside_others_and_in_variants(here):
    Path("deep.yaml").write_text(
        EXPERIMENT.replace("{name: CIFAR10, download: true}", "{name: UnitSphere, data: MNIST}")
        + "study: {variants: {digits: {}, clothes: {data.data: {name: FashionMNIST, download: true}}}}"
    )
    found = StudyFile(Path("deep.yaml")).experiments(Size(data=here))
    assert found["digits"].data.data == rs.data.MNIST(str(here))
    assert found["clothes"].data.data == rs.data.FashionMNIST(str(here), download=True)


def test_a_study_of_other_data_keeps_its_size_without_a_folder(here):
    Path("own.yaml").write_text(EXPERIMENT.replace("{name: CIFAR10, download: true}", "Digits") + STUDY)
    assert StudyFile(Path("own.yaml"), short=("rounds=1",)).experiments(Size())["plain"].rounds == 3


@pytest.mark.slow
def test_each_size_has_its_folder_and_is_read_again(here):
    (FOLDER / "study.yaml").write_text(EXPERIMENT + STUDY.partition("  tune:")[0])

    def run(size, fresh=False):
        return run_in(Path("runs"), the_paper(), size, fresh).runs[0]["plain"]["seconds"].iloc[-1]

    sizes = Size(data=here), Size("short", here), Size()
    first = [run(size) for size in sizes]
    assert [run(size) for size in sizes] == first
    assert run(Size(), fresh=True) != first[-1]


@pytest.mark.slow
def test_winners_of_regimes_run_on_new_seeds(here):
    Path("sizes.yaml").write_text(EXPERIMENT + REGIMES)
    file = StudyFile(Path("sizes.yaml"))
    runs = run_in(None, file, Size(), seeds=2)
    assert list(runs) == list(file.experiments(Size())) == ["SGD, 4", "SGD, 8"]
    probe = file.read(Size()).run()
    best = probe.findings["SGD"].settings(8)
    assert runs["SGD, 8"][0].attrs["chosen"] == best
    winner = probe.best_at(8)
    assert (winner.seed, winner.local.batch_size, winner.local.optimizer.lr) == (2, 8, best[LR])
    alone = winner.replaced(seed=3).run(None).metrics
    assert final(runs["SGD, 8"][1]) == pytest.approx(final(alone))
    with pytest.raises(rs.ConfigError, match=r"no result at 5. Values with one: \[4, 8\]"):
        probe.best_at(5)


def test_mistakes_name_their_cause(here):
    study, claims = StudyFile(FOLDER / "study.yaml"), [Claim("", "", len)]
    with pytest.raises(rs.ConfigError, match="Two studies of this paper have a variant 'plain'"):
        Paper.of_studies("Twice", [study, study], claims).run()
    with pytest.raises(rs.ConfigError, match=r"gone\.yaml cannot be read: No such file"):
        Paper.of_studies("Gone", [StudyFile(Path("gone.yaml"))], claims).run()


@pytest.mark.slow
def test_only_a_run_on_real_data_replaces_the_papers_part(here, capsys):
    (FOLDER / "study.yaml").write_text(EXPERIMENT + STUDY.partition("  tune:")[0])
    mark = "<!-- written by `raysim papers`: {} of examples/papers{} -->\nold\n<!-- end -->\n"
    page, own = FOLDER / "README.md", f"## Heading\n{mark.format('results', '/tuned.py')}by hand\n"
    page.write_text(own + mark.format("overview", "") + mark.format("sections", ""))
    for options in ((), ("--data", ".", "--scale", "short"), ("--data", ".", "--seeds", "1")):
        assert call("papers", *options) == 0
        assert ("no verdicts" in capsys.readouterr().out) == (not options)
        assert page.read_text().startswith(own)
        assert not (FOLDER / "tuned.png").exists()
    others = page.read_text().removeprefix(own)
    assert "old" not in others
    assert "tuned" not in others
    assert call("papers", "tuned", "--data", ".") == 0
    text = page.read_text(encoding="utf-8")
    assert text.startswith("## Heading\n")
    assert text.endswith("(tuned.png)\n\n<!-- end -->\nby hand\n" + others)
    assert f"With 2 seeds, by raysim {rs.__version__}:" in text
    assert (FOLDER / "tuned.png").exists()


@pytest.mark.slow
def test_written_studies_run_elsewhere_with_their_code(here, monkeypatch):
    (FOLDER / "beside.py").write_text(
        "from torch import nn\n\ndef net():\n    return nn.Sequential(nn.Flatten(), nn.Linear(48, 3))\n"
    )
    (FOLDER / "study.yaml").write_text(EXPERIMENT.replace("Linear", "beside:net") + STUDY)
    assert call("papers", "tuned", "--data", ".", "--scale", "paper", "--write", "yaml") == 0
    monkeypatch.delitem(sys.modules, "beside", raising=False)
    monkeypatch.chdir("yaml")
    assert call("compare", "tuned/study.yaml") == 0
    assert rs.Result.read("runs/study/plain-0").metrics["round"].max() == 4


@pytest.mark.slow
def test_check_counts_the_runs_of_tuning(here, capsys):
    assert call("papers", "tuned", "--data", ".", "--check") == 0
    [row] = [line for line in capsys.readouterr().out.splitlines() if "2 of 2" in line]
    assert [cell.strip() for cell in row.split("│")[1:5:3]] == ["study", "5"]


def test_one_diverged_seed_does_not_hide_the_others():
    losses = [4, 2, 1], [4, 4, 3], [4, 1e20, float("nan")]
    seeds = [{"SGD": pd.DataFrame({"round": [0, 1, 2], "loss": loss})} for loss in losses]
    panel = panels(seeds, [("loss", "round", ["SGD"], View())]).axes[0]
    assert panel.get_legend().get_texts()[0].get_text() == "SGD (1 of 3 diverged)"
    assert list(panel.lines[0].get_ydata()) == [4, 3, 2]


def test_panels_with_the_same_lines_share_a_legend():
    seeds = [{name: pd.DataFrame({"round": [0, 1], "loss": [2, 1]}) for name in ("SGD", "Adam")}]
    lines = {"MLP": ["SGD", "Adam"], "CNN": ["SGD", "Adam"], "Linear": ["SGD"]}
    figure = panels(seeds, [("loss", "round", names, View(title=title)) for title, names in lines.items()])
    first, *others = (panel.get_legend() for panel in figure.axes)
    assert first is None
    assert [legend.get_title().get_text() for legend in others] == ["MLP; CNN", ""]

"""A tuned study goes on while its answer is open, within the runs that it announces, and always to the same answer."""

import json
import re
import signal
import subprocess
import sys

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim._jobs.event_reporting import listen_to_jobs
from tests.tuning.parts import LR

pytestmark = pytest.mark.usefixtures("blank_figures")
TEXT = """
data: {name: Teacher, examples: 120, test: 60}
partition: {name: IID, clients: 2}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 1
study:
  variants:
    plain: {}
    twin: {local.optimizer.lr: 0.02}
    frozen: {local.optimizer.lr: 1.0e-6, over: {local.optimizer.lr: null}}
  tune: true
"""


def run(folder, *overrides, stop_after=None, text=TEXT):
    """The study, its notices, and the number of runs that it has made."""
    notices, made = [], []
    before = set(folder.glob("*-*/run.json")) if folder else set()

    def tell(line):
        if not re.match(r"\d+/\d+ ", line):
            notices.append(line)
        elif not (re.search(r" \w+, seed \d+:", line) and before):
            made.append(line)
        if len(made) == stop_after:
            made.append(signal.raise_signal(signal.SIGINT))

    study = rs.Study.from_yaml(text, list(overrides), "s").run(folder, tell=tell)
    return study, notices, len(made)


def read(folder, *overrides):
    return rs.Study.from_yaml(TEXT, list(overrides), "s").read(folder)


def count_stored_runs(folder):
    trials = sum(len(file.read_text().splitlines()) for file in folder.glob("tuning/*/*.jsonl"))
    return trials + len(list(folder.glob("*-*/run.json")))


def assert_same_answer(study, other):
    pd.testing.assert_frame_equal(
        *(each.table().drop(columns=["seconds", "seconds_sd"], errors="ignore") for each in (study, other))
    )
    pd.testing.assert_frame_equal(study.differences(), other.differences())
    assert study.report().verdict == other.report().verdict
    assert len(study.tuning.runs) == len(other.tuning.runs)
    assert not any("Incomplete" in text for text in study.report().cautions)


@pytest.fixture(scope="module")
def whole():
    return run(None)


@pytest.mark.slow
def test_only_open_pairs_go_on_within_the_announced_runs(whole):
    study, notices, made = whole
    assert {label: len(runs) for label, runs in study.runs.items()} == {"plain": 40, "twin": 40, "frozen": 8}
    assert study.differences().query("metric == 'loss'")["answer"].tolist() == ["undecided", "worse"]
    least, most = map(int, re.match(r"The study takes between (\d+) and (\d+) runs", notices[0]).groups())
    assert least <= made <= most
    assert [line.count("So far") for line in notices].count(1) == 2


@pytest.mark.slow
def test_the_answer_is_one_table_and_one_sentence(whole):
    report = whole[0].report()
    assert (report.tables, report.verdict.count(". ")) == ((), 0)
    assert re.search(r'lower test loss than "frozen"; against "\w+" it is undecided, between', report.verdict)
    assert report.table.columns[-1] == "chosen values"
    assert "8 to 40 seeds" in report.table.title
    assert whole[0].table("text").count("┏") == 1


@pytest.mark.slow
def test_the_table_is_that_of_single_runs_with_the_last_choice(whole):
    study = whole[0]
    assert study.variants["twin"].local.optimizer.lr == study.table()[LR]["twin"]
    singles = [
        study.variants["twin"].replaced(seed=seed).run(None).metrics["loss"].iloc[-1] for seed in range(40)
    ]
    assert study.table()["loss"]["twin"] == pytest.approx(np.mean(singles), rel=1e-12)
    assert set(study.tuning.trials()["seed"]).isdisjoint(range(40))


@pytest.mark.slow
def test_a_low_cap_cuts_the_searches_short_or_is_refused(tmp_path):
    with pytest.raises(rs.ConfigError, match="max_runs is 20, but the first answer takes at least 33 runs"):
        run(tmp_path, "study.max_runs=20")
    study, *_ = run(tmp_path, "study.max_runs=50")
    assert count_stored_runs(tmp_path) <= 50
    assert "cut the searches short" in study.report().cautions[0]
    assert read(tmp_path, "study.max_runs=50").report().verdict == study.report().verdict


@pytest.mark.slow
def test_a_study_that_is_capped_and_stopped_has_its_last_answer_and_goes_on_to_the_same_one(tmp_path, whole):
    capped, *_ = run(tmp_path, "study.max_runs=175")
    assert (capped.seeds, count_stored_runs(tmp_path) <= 175) == (8, True)
    needed = re.search(r"study.max_runs=\d+", " ".join(capped.report().cautions))[0]
    with pytest.raises(KeyboardInterrupt, match=r"So far, .* Look 2 of 3 takes up to \d+ more runs") as stop:
        run(tmp_path, needed, stop_after=3)
    report = read(tmp_path).report()
    assert report.verdict == capped.report().verdict in str(stop.value)
    assert [text[:5] for text in report.cautions if text.startswith(("Look ", "Incomplete"))] == ["Look "]
    assert_same_answer(run(tmp_path)[0], whole[0])
    assert_same_answer(read(tmp_path), whole[0])
    assert list(tmp_path.glob("*.2-0/run.json"))


@pytest.mark.slow
def test_the_bar_is_not_full_while_runs_are_left():
    states = []
    with listen_to_jobs(lambda event, progress: states.append(progress)):
        study, *_ = run(None)
    assert study.seeds == 40
    assert all(state.share < 1 for state in states if state.ended < states[-1].ended)


KILL_IN_LOOK = """
import os, signal, sys
import raysim as rs

text, folder, look = sys.argv[1:]
lines = []

def tell(line):
    lines.append(line)
    answers = [0, *(i for i, each in enumerate(lines) if each.startswith("So far"))]
    if len(answers) == int(look) and len(lines) > answers[-1] + 20:
        os.killpg(0, signal.SIGKILL)

rs.Study.from_yaml(text, name="s").run(folder, tell=tell)
"""


@pytest.mark.slow
def test_a_study_is_killed_in_each_look_and_its_folder_always_has_the_last_answer(tmp_path, whole):
    for look, seeds in enumerate((0, 8, 16), 1):
        command = [sys.executable, "-c", KILL_IN_LOOK, TEXT, tmp_path, str(look)]
        assert subprocess.run(command, start_new_session=True, check=False).returncode == -signal.SIGKILL
        report = rs.read_report(tmp_path)
        if seeds:
            assert f"{seeds} seeds" in report.table.title
            assert json.loads((tmp_path / "progress.json").read_text())["share"] < 1
            assert report == read(tmp_path).report()
        else:
            assert "The tests appear" in " ".join(report.cautions)
    study, *_ = run(tmp_path)
    assert_same_answer(study, whole[0])
    for name in ("report.json", "report.txt"):
        (tmp_path / name).unlink()
    assert rs.read_report(tmp_path) == study.report()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("overrides", "seeds", "is_probed"),
    [(["study.seeds=3"], 3, True), (["study.tune={trials: 5}"], 15, False)],
)
def test_written_seeds_or_trials_make_one_look(overrides, seeds, is_probed):
    study, notices, _ = run(None, *overrides)
    assert {len(runs) for runs in study.runs.values()} == {seeds}
    assert any(each.is_choice for each in study.tuning.runs) == is_probed
    assert is_probed or study.table()["trials"]["plain"] == 5
    assert not any("Look" in line for line in notices)


@pytest.mark.slow
def test_conditions_go_on_one_by_one_and_ablations_follow_the_last_choice(tmp_path):
    text = (
        TEXT.partition("study:")[0]
        + """study:
  variants: {plain: {}, other: {uplink: [{name: TopK, fraction: 0.9}]}}
  conditions: {near: {}, far: {local.optimizer.lr: 0.05, local.batch_size: null, rounds: 3}}
  ablations: {of: plain, variants: {one step: {local.steps: 1}}}
  tune: {over: {local.optimizer.lr: [0.1, 0.3]}}
"""
    )
    study, *_ = run(None, text=text)
    curves = study.curves()
    seeds = curves.groupby(["condition", "variant"])["seed"].nunique()
    assert seeds["far"].tolist() == [8] * 3 < seeds["near"].tolist()
    assert seeds["near"].nunique() == 1
    assert f"took {len(list(filter((seeds.max()).__ge__, (8, 16, 40))))} looks" in " ".join(
        file.read_text() for file in study.write(tmp_path / "paper") if file.name == "protocol.tex"
    )

"""Studies: variants merged into an experiment, runs that are not run twice, mistakes named with their variant."""

import shutil
from pathlib import Path

import pandas as pd
import pytest
from rich.console import Console

import raysim as rs
from raysim._experiment import config
from raysim.parts import Aggregator, Attack
from tests.jobs.study.small import EXPERIMENT, TEXT
from tests.support.commands import call
from tests.support.experiments import digits, stop_after
from tests.tools.cli.small import work_in


def study(variants, block=""):
    """A study of some variants, written as YAML."""
    return rs.Study.from_yaml(f"{EXPERIMENT}study:\n  variants: {variants}\n{block}", name="s")


@pytest.fixture
def here(tmp_path, monkeypatch):
    """A folder to work in, with a study."""
    work_in(tmp_path, monkeypatch)
    Path("tiny.yaml").write_text(TEXT)
    return tmp_path


def test_variants_are_merged_into_the_experiment():
    got = study(
        "{a: {}, b: {local.steps: 5, partition: {alpha: 1.0}}, c: {partition: {name: IID, clients: 9}, cohort: null}, "
        "d: {rule.weighting: uniform, model: Linear}, e: {local: {optimizer: {name: Adam, lr: 0.01}}}, 7: }"
    ).variants
    assert list(got) == ["a", "b", "c", "d", "e", "7"]
    assert got["a"] == got["7"] == rs.Simulation.from_yaml(EXPERIMENT, name="s")
    assert (got["b"].local.steps, got["b"].partition.alpha, got["b"].partition.clients) == (5, 1.0, 12)
    assert got["b"].local.optimizer == got["a"].local.optimizer
    assert got["c"].partition == rs.partitions.IID(clients=9)  # another plug-in: no alpha is carried over
    assert got["c"].cohort is None
    assert got["d"].rule == rs.rules.Averaging(weighting="uniform")
    assert got["e"].local.optimizer == rs.optimizers.Adam(lr=0.01)
    assert got["e"].local.steps == 2


def test_changes_reach_into_lists():
    lists = "uplink: [{name: Clip, norm: 2.0}, {name: TopK, fraction: 0.1}]"
    text = TEXT.replace("study:", f"{lists}\nstudy:").replace("plain: {}", "plain: {uplink.1.fraction: 0.5}")
    got = rs.Study.from_yaml(text.replace("slow: {", "slow: {uplink: {0: {norm: 3.0}}, ")).variants
    assert got["plain"].uplink == (rs.privacy.Clip(norm=2.0), rs.compressors.TopK(fraction=0.5))
    assert got["slow"].uplink == (rs.privacy.Clip(norm=3.0), rs.compressors.TopK(fraction=0.1))
    with pytest.raises(rs.ConfigError, match=r"Variant 'slow': .*list of 2"):
        rs.Study.from_yaml(text.replace("slow: {", "slow: {uplink.2.norm: 3.0, "))


def test_overrides_reach_the_experiment_and_the_study():
    got = rs.Study.from_yaml(TEXT, ["rounds=9", "study.seeds=4", "local.optimizer.lr=0.5"])
    assert {s.rounds for s in got.variants.values()} == {9}
    assert [s.local.optimizer.lr for s in got.variants.values()] == [0.5, 0.01]  # a variant's own comes last
    assert got.seeds == 4
    assert rs.Study.from_yaml(TEXT, seeds=1).seeds == 1


def test_panels_and_columns():
    block = "  plot: [{against: round}, {metric: accuracy, against: bits_up}]\n  columns: [train_loss]"
    got = study("{a: }", block).run(None)
    assert [(panel.get_ylabel(), panel.get_xlabel()) for panel in got.figure().axes] == [
        ("test loss", "communication rounds"),
        ("test accuracy, %", "uplink, kB"),
    ]
    assert "train_loss" in got.table()


@pytest.mark.parametrize(
    ("variants", "block", "said"),
    [
        ("{}", "", "variants is empty"),
        ("{a: {rule: {name: Averging}}}", "", "Variant 'a': rule: there is no rule 'Averging'. Did you mean"),
        ("{a: {local.stepps: 3}}", "", "Variant 'a': local: Local has no field 'stepps'. Did you mean 'steps'"),
        ("{a: , b: {cohort: 13}}", "", "Variant 'b': experiment: Simulation.cohort is 13, but there are only 12"),
        ("{a: {study: {}}}", "", "Variant 'a': experiment: Simulation has no field 'study'"),
        ("{a: 3}", "", "Variant 'a' must be a mapping of changes"),
        ("{a: }", "  conditions: {b: 3}", "Condition 'b' must be a mapping of changes"),
        ("{a: }", "  conditions: {b: {cohort: 13}}", "Variant 'a, b': experiment: Simulation.cohort is 13"),
        ("[a]", "", "variants is a list. Give each label its changes"),
        ("{a: }", "  seeds: 0", "seeds must be greater than or equal to 1, got 0"),
        ("{a: }", "  seed: 2", "has no field 'seed'. Did you mean 'seeds'?"),
        ("{a: }", "  plot: {metrc: loss}", "study.plot[0]: Panel has no field 'metrc'. Did you mean 'metric'?"),
        ("{a: }", "  columns: 3", "columns must be"),
    ],
)  # fmt: skip
def test_mistakes_name_the_variant_and_the_field(variants, block, said):
    with pytest.raises(rs.ConfigError) as error:
        study(variants, block)
    assert said in str(error.value)
    assert "\n" not in str(error.value)


GRID = """
  plot: {metric: accuracy}
  conditions:
    all: {cohort: null}
    few examples: {partition.alpha: 0.2, local: {steps: 3}}
    far off: {local.optimizer.lr: 0.3}
"""


def test_every_variant_is_run_under_every_condition():
    """A condition's changes come after the variant's."""
    got = study("{plain: , slow: {local.optimizer.lr: 0.01, local.steps: 7}}", GRID)
    conditions = ("all", "few examples", "far off")
    assert list(got.variants) == [f"{v}, {c}" for c in conditions for v in ("plain", "slow")]
    assert got.variants["slow, all"].cohort is None
    assert got.variants["slow, all"].local.steps == 7
    few = got.variants["slow, few examples"]
    assert (few.partition.alpha, few.local.steps, few.local.optimizer.lr, few.cohort) == (0.2, 3, 0.01, 4)
    assert {got.variants[f"{v}, far off"].local.optimizer.lr for v in ("plain", "slow")} == {0.3}
    assert study("{plain: }", "  conditions: {}").grid is None


@pytest.mark.slow
def test_a_study_with_conditions_is_a_two_way_table_and_a_heat_map():
    got = study("{plain: , slow: {rule.server: {name: SGD, lr: 0.1}}}", GRID).run(None)
    assert list(got.table().index) == list(got.variants)
    console = Console(width=120)
    with console.capture() as capture:
        console.print(got.printed())
    out = capture.get()
    assert "s: final test accuracy, %, one seed" in " ".join(out.split())
    value = got.runs["slow, few examples"][0]["accuracy"].iloc[-1]
    assert f"{100 * value:.1f}" in next(line for line in out.splitlines() if "few examples" in line)
    ticks = got.figure().axes[0].get_yticklabels()
    assert [t.get_text() for t in ticks] == ["all", "few examples", "far off"]


def test_the_study_of_attacks_has_them_all():
    got = rs.Study.of_attacks()
    rules = [s.rule for s in got.variants.values()]
    robust = {type(rule.aggregator).__name__ for rule in rules if hasattr(rule, "aggregator")}
    assert robust == set(config.classes(Aggregator)) - {"Mean", "Bulyan"}  # which cannot expect 30 %
    used = {type(part).__name__ for s in got.variants.values() for part in s.uplink}
    assert used == set(config.classes(Attack)) - {"Backdoor", "During"}  # which do not aim at the accuracy
    shares = {part.hostile for s in got.variants.values() for part in s.uplink}
    assert shares == {0.1, 0.3}
    assert len(got.variants) == 8 * (1 + 2 * 7)


def test_what_is_no_study():
    with pytest.raises(rs.ConfigError, match="no block `study:`"):
        rs.Study.from_yaml(EXPERIMENT)
    with pytest.raises(rs.ConfigError, match=r"study .*mapping.*got None"):
        rs.Study.from_yaml(f"{EXPERIMENT}study:")
    with pytest.raises(rs.ConfigError, match="has not run yet"):
        rs.Study.from_yaml(TEXT).table()


@pytest.mark.slow
def test_a_study_without_a_folder_runs_every_variant_with_every_seed():
    lines = []
    got = rs.Study.from_yaml(TEXT).run(None, tell=lines.append)
    assert {label: len(runs) for label, runs in got.runs.items()} == {"plain": 2, "slow": 2}
    alone = rs.Simulation.from_yaml(EXPERIMENT).replaced(seed=1).run(None).metrics
    assert got.runs["plain"][1].drop(columns="seconds").equals(alone.drop(columns="seconds"))
    assert lines[1].startswith("2/4  plain, seed 1: loss ")
    losses = [run["loss"].iloc[-1] for run in got.runs["slow"]]
    row = got.table().loc["slow"]
    assert row["loss"] == pytest.approx(pd.Series(losses).mean())
    assert row["loss_sd"] == pytest.approx(pd.Series(losses).std())
    assert len(got.figure().axes) == 2


@pytest.mark.slow
def test_a_log_tells_reused_runs_from_new_ones(tmp_path):
    for seeds, reused in ((1, 0), (2, 2)):
        lines = []
        rs.Study.from_yaml(TEXT, seeds=seeds).run(tmp_path / "study", tell=lines.append)
        of_runs = [line for line in lines if ", seed " in line]
        assert (len(of_runs), sum(", reused" in line for line in of_runs)) == (2 * seeds, reused)


@pytest.mark.slow
def test_runs_that_have_ended_are_read_and_interrupted_ones_continued(here, finished, monkeypatch):
    whole = rs.Study.from_yaml(TEXT).read(finished).runs
    with monkeypatch.context() as patch:
        stop_after(patch, 2, seed=1)
        with pytest.raises(KeyboardInterrupt, match="same command"):
            rs.Study.from_yaml(TEXT).run("out")
    assert sorted(p.name for p in Path("out").iterdir() if p.is_dir()) == ["plain-0", "plain-1"]
    first = Path("out/plain-0/run.json").stat().st_mtime_ns
    again = rs.Study.from_yaml(TEXT).run("out").runs
    assert Path("out/plain-0/run.json").stat().st_mtime_ns == first
    for label, runs in again.items():
        for run, other in zip(runs, whole[label], strict=True):
            pd.testing.assert_frame_equal(run.drop(columns="seconds"), other.drop(columns="seconds"))
    rs.Study.from_yaml(TEXT).run("out", fresh=True)
    assert Path("out/plain-0/run.json").stat().st_mtime_ns != first


@pytest.mark.slow
def test_a_run_of_another_experiment_is_neither_used_nor_removed(copied):
    rs.Study.from_yaml(TEXT, ["placement.threads=2"]).run("out")  # where it runs does not change the numbers
    said = r"Variant 'plain': out/plain-0 holds a run of another .* rounds changed"
    with pytest.raises(rs.ConfigError, match=said):
        rs.Study.from_yaml(TEXT, ["rounds=2"]).run("out")
    assert Path("out/plain-0/metrics.parquet").exists()


@pytest.mark.slow
def test_runs_with_a_rule_that_was_edited_since_are_not_used(tmp_path):
    """As in a notebook, where a cell is changed and the study run again."""

    def study_with(share):
        class Mine(rs.rules.Averaging):
            def round(self, clients, server):
                return server.at(server.x_P + share * (super().round(clients, server).x_P - server.x_P))

        return rs.Study("mine", {"mine": digits(rule=Mine(), rounds=1)})

    first = study_with(0.5).run(tmp_path / "s")
    pd.testing.assert_frame_equal(first.table(), study_with(0.5).run(tmp_path / "s").table())
    with pytest.raises(rs.ConfigError, match=r"code of rule.*changed.*--fresh"):
        study_with(1.0).run(tmp_path / "s")


@pytest.mark.slow
def test_compare_runs_a_study_and_prints_one_table(here, capsys):
    assert call("compare", "tiny.yaml", "rounds=2", "--out", "tiny.png") == 0
    out = capsys.readouterr().out
    assert out.count(", seed ") == 4
    assert "tiny: final values, mean ± standard deviation of 2 seeds" in out
    assert "\nFiles: tiny.png  runs/tiny/report.txt\n" in out
    assert Path("tiny.png").read_bytes().startswith(b"\x89PNG")
    assert Path("runs/tiny/slow-1/metrics.jsonl").exists()
    assert call("compare", "tiny.yaml", "rounds=2", "--metric", "accuracy") == 0
    assert call("compare", "tiny.yaml", "rounds=2", "--metric", "f1") == 2
    assert "names 'f1', which no run measures. Known: round, loss" in capsys.readouterr().err
    assert call("compare", "runs/tiny/slow-0", "runs/tiny/slow-1") == 0  # they are runs like any other


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "content", "said"),
    [
        ("run.json", "[]", "run.json is damaged"),
        ("run.json", "null", "run.json is damaged"),
        ("metrics.jsonl", "", "not what the run wrote: it has 0 of the 4 lines"),
        ("metrics.jsonl", '{"round": 0, "loss": 1.0}\n', "not what the run wrote: it has 1 of the 4 lines"),
        ("experiment.yaml", "- a list\n", "is a mapping"),
    ],
)
def test_a_run_that_was_damaged_is_explained(copied, name, content, said):
    Path("out/plain-0", name).write_text(content)
    for read in (rs.Study.read, rs.Study.run):
        with pytest.raises(rs.ConfigError, match=said):
            read(rs.Study.from_yaml(TEXT), "out")


@pytest.mark.slow
def test_numbers_of_another_variant_under_this_ones_experiment_are_refused(copied):
    text = Path("out/plain-0/experiment.yaml").read_text()
    shutil.rmtree("out/plain-0")
    shutil.copytree("out/slow-0", "out/plain-0")
    Path("out/plain-0/experiment.yaml").write_text(text)
    with pytest.raises(rs.ConfigError, match=r"local\.optimizer\.lr .*0\.01.* 0\.1\b"):
        rs.Study.from_yaml(TEXT).read("out")


@pytest.mark.slow
def test_a_study_is_made_of_experiments_in_python():
    sim = rs.Simulation.from_yaml(EXPERIMENT)
    made = rs.Study("steps", {"two": sim, "four": sim.replaced(rounds=2)}, seeds=2)
    assert repr(made) == "<Study 'steps': 2 variants with 2 seeds each, not run yet>"
    assert made._repr_html_() is None
    made.run(None)
    assert made.table("markdown").count("±") == 1 + 2 * 2  # in the title; loss and accuracy of each
    assert made._repr_html_().count("<img") == 1
    assert made.plot("accuracy", ["round", "bits_up"]).axes[1].get_xlabel().startswith("uplink")


@pytest.mark.parametrize(
    ("variants", "seeds", "said"),
    [
        ({}, 1, "must be experiments by label, such as {'FedAvg': simulation}, got {}"),
        ({"a": 3}, 1, "got {'a': 3}"),
        ({"a": rs.Simulation.from_yaml(EXPERIMENT)}, 0, "seeds must be a positive integer, got 0"),
    ],
)
def test_what_is_no_study_in_python(variants, seeds, said):
    with pytest.raises(rs.ConfigError) as error:
        rs.Study("s", variants, seeds)
    assert said in str(error.value)

"""A job refuses a column that none of its runs would have before they begin, and never one that they have."""

import itertools
from dataclasses import dataclass

import pytest

import raysim as rs
from raysim._experiment import config
from raysim._experiment.config.yaml_text import read_yaml
from raysim._tools import describe
from tests.jobs.study.small import EXPERIMENT
from tests.support.commands import call
from tests.system.field_effects.places import experiment

STUDY = "study: {variants: {a: {}, b: {local.steps: 1}}, "
IN_STUDIES = [
    "plot: {metric: NAME}",
    "plot: {against: NAME}",
    "plot: {metric: NAME}, at: {last: 2}",
    "columns: [NAME]",
    "target: {NAME: 0.5}",
    "budget: {NAME: 0.5}",
    "at: {NAME: 0.5}",
]
IN_SWEEPS = ["metric: NAME", "at: {NAME: 0.5}, metric: bits_up"]
BLOCKS = [
    *(STUDY + place + end for place in IN_STUDIES for end in ("}", ", tune: {trials: 2}}")),
    *(STUDY + "tune: {trials: 2, " + place + "}}" for place in IN_SWEEPS),
    *("sweep: {over: {local.steps: [1, 2]}, " + place + "}" for place in IN_SWEEPS),
    "regimes: {along: batch_size, values: [1, 2, 4], metric: NAME, target: 0.5}",
    "regimes: {along: batch_size, values: [1, 2, 4], metric: NAME, budget: {rounds: 2}}",
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("block", "name"), list(zip(BLOCKS, itertools.cycle(["test_accuracy", "auroc", "auroc"]), strict=False))
)
def test_an_unknown_or_unmeasured_metric_is_refused_before_any_run_ends(
    block, name, tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.yaml").write_text(EXPERIMENT + block.replace("NAME", name))
    assert call(block.partition(":")[0].replace("study", "compare"), "job.yaml") == 2
    printed = capsys.readouterr()
    assert name in printed.err
    assert "seed " not in printed.out


@pytest.mark.parametrize(
    ("name", "changes", "cure"),
    [
        ("test_accuracy", {}, "Did you mean 'accuracy'"),
        ("consensus", {}, "with the probe Consensus"),
        ("val_loss", {}, "with evaluation.validation"),
        (
            "accuracy",
            {"data": "GaussianRegression", "partition": rs.partitions.IID(4)},
            "targets are classes",
        ),
    ],
)
def test_the_message_has_the_cure(name, changes, cure, tmp_path):
    text = rs.Simulation.from_yaml(EXPERIMENT).replaced(changes).to_yaml()
    study = rs.Study.from_yaml(f"{text}\nstudy: {{variants: {{a: }}, plot: {{metric: {name}}}}}")
    with pytest.raises(rs.ConfigError, match=f"study.plot names '{name}'.*{cure}"):
        study.run(tmp_path / "s")
    assert not list(tmp_path.rglob("metrics.jsonl"))


def report_phase(cohort, x_P, phase):
    update_CP = cohort.update(x_P)
    cohort.report(f"phase_{phase}", update_CP.new_ones(len(update_CP)))
    return update_CP


@dataclass(frozen=True)
class Late(rs.rules.Rule):
    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(report_phase, server.x_P, min(server.round, 2)))


@pytest.mark.slow
def test_own_code_may_report_late_and_in_one_variant(tmp_path):
    plain = rs.Simulation.from_yaml(EXPERIMENT).replaced(evaluate_every=1)
    variants = {"plain": plain, "ours": plain.replaced(rule=Late())}
    assert rs.Study("s", variants, columns=("phase_2",)).run(None).table().loc["ours", "phase_2"] == 1
    found = rs.tuning.sweep(variants["ours"], {"local.steps": [1]}, metric="phase_2", mode="max", folder=None)
    assert list(found.table()["phase_2"]) == [1]
    with pytest.raises(rs.ConfigError, match="Did you mean 'phase_2'"):
        rs.Study("s", variants, columns=("phase2",)).run(tmp_path / "s")
    assert not list(tmp_path.rglob("metrics.jsonl"))


@pytest.mark.slow
def test_a_column_may_come_from_a_part_that_tuning_chooses():
    block = "study: {variants: {a: {over: {rule: [FedExP]}}}, tune: {trials: 2, recheck: 0}, columns: [server_lr]}"
    assert rs.Study.from_yaml(EXPERIMENT + block, name="s").run(None).table().loc["a", "server_lr"] >= 1


def test_the_option_of_a_tuned_study_is_checked_too(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "s.yaml").write_text(EXPERIMENT + STUDY + "tune: true}")
    assert call("compare", "s.yaml", "--metric", "consensus") == 2
    assert "Consensus" in capsys.readouterr().err
    assert not (tmp_path / "runs").exists()


def assert_a_study_takes_every_column(simulation):
    columns = tuple(simulation.run(None).metrics)
    study = rs.Study("s", {"a": simulation}, columns=columns).run(None)
    assert set(study.runs["a"][0]) == set(columns)


PARTS = {name: (kind, cls) for kind in ("rule", "probe") for name, cls in describe.catalogue()[kind].items()}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(("kind", "cls"), PARTS.values(), ids=PARTS)
def test_every_column_of_a_built_in_part_passes(kind, cls):
    part = config.examples(cls)[0]
    simulation = experiment(part) if kind == "rule" else experiment(probes=[part])
    simulation = simulation.replaced(rounds=6, evaluate_every=1)
    assert_a_study_takes_every_column(simulation)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    "changes",
    [
        "evaluation: {test: 0.2, validation: 0.2, unseen: 0.2, every: 2, metrics: [MacroF1, TopKAccuracy]}",
        "evaluation: {test_sets: [{name: few, labels: [1, 2]}], metrics: [Perplexity]}",
        "uplink: [{name: TopK, fraction: 0.1}], devices: {bandwidths: [1e6]}",
        "devices: {dropout: 0.5}",
    ],
)
def test_every_column_of_evaluations_and_devices_passes(changes):
    simulation = rs.Simulation.from_yaml(EXPERIMENT).replaced(read_yaml(f"{{{changes}}}"))
    assert_a_study_takes_every_column(simulation)

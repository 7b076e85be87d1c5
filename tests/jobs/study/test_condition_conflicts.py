"""A condition must not undo what tells variants apart, whether the study is written in YAML or in Python."""

from pathlib import Path

import pytest
import yaml

import raysim as rs
from tests.jobs.study.small import EXPERIMENT

BASE = rs.Simulation.from_yaml(EXPERIMENT)
FLIP = "{name: SignFlip, hostile: 0.25}"
TOP = "{name: TopK, fraction: 0.1}"
CLIP = "{name: Clip, norm: 1.0}"
ADAM = "{local.optimizer: {name: Adam, lr: 0.01}}"


def from_yaml(variants, conditions, *overrides):
    text = f"{EXPERIMENT}study: {{variants: {variants}, conditions: {conditions}}}"
    return rs.Study.from_yaml(text, list(overrides), "s").anchored(Path())


def from_python(variants, conditions):
    built = {label: BASE.replaced(changes, name=label) for label, changes in yaml.safe_load(variants).items()}
    return rs.Study("s", built, conditions=yaml.safe_load(conditions))


@pytest.fixture(params=[from_yaml, from_python])
def study(request):
    return request.param


def names(experiment):
    return [type(each).__name__ for each in experiment.uplink]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("a", "b", "condition", "field"),
    [
        ("{}", "{uplink: [Sign]}", f"{{uplink: [{FLIP}]}}", "uplink"),
        (f"{{uplink: [{TOP}]}}", "{uplink: [Sign]}", f"{{uplink.0: {FLIP}}}", "uplink"),
        ("{}", "{uplink: [Sign], cohort: 2}", f"{{uplink: [{FLIP}]}}", "uplink"),
        ("{}", "{rule: Scaffold}", "{rule: {name: Robust, aggregator: Median}}", "rule"),
        ("{}", "{local.optimizer.momentum: 0.9}", ADAM, "local.optimizer.momentum"),
        ("{}", "{local.steps: 9}", "{local: {steps: 7}}", "local.steps"),
        ("{}", "{downlink: Sign}", f"{{downlink: {TOP}}}", "downlink"),
        ("{}", "{stop: [{patience: 2}]}", "{stop: [{bits_up: 1.0e+6}]}", "stop"),
        ("{cohort: null}", "{cohort: 3}", "{cohort: 2}", "cohort"),
    ],
)
def test_copies_are_refused_before_anything_is_written(study, a, b, condition, field, tmp_path):
    made = study(f"{{a: {a}, b: {b}}}", f"{{plain: {{}}, c: {condition}}}")
    with pytest.raises(rs.ConfigError, match=f'"c" overwrites {field}, in which "a" and "b" differ'):
        made.run(tmp_path)
    assert not list(tmp_path.iterdir())
    with pytest.raises(rs.ConfigError, match=f'"c" overwrites {field}'):
        made.experiments()


def test_an_axis_must_not_erase_another(study):
    axes = f"{{bits: {{dense: {{}}, sign: {{uplink: [Sign]}}}}, attack: {{flip: {{uplink: [{FLIP}]}}}}}}"
    with pytest.raises(rs.ConfigError, match=r'"dense" and "sign" differ.*uplink: \[NEW, ...\]'):
        study("{a: {}}", axes).run(None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("b", "condition"),
    [("{downlink: Sign, cohort: 2}", f"{{downlink: {TOP}}}"), ("{uplink: [Sign]}", "{uplink: []}")],
    ids=["another difference is left", "a control"],
)
def test_what_may_be_meant_runs_with_a_warning_and_a_note(study, b, condition):
    with pytest.warns(UserWarning, match="overwrites (up|down)link"):
        done = study(f"{{a: {{}}, b: {b}}}", f"{{c: {condition}}}").run(None)
    assert f"overwrites {next(iter(yaml.safe_load(condition)))}" in done.table("markdown")


@pytest.mark.parametrize(
    ("a", "b", "condition"),
    [
        ("{}", ADAM, "{local.optimizer.lr: 0.5}"),
        ("{}", "{rule: Averaging, uplink: []}", f"{{rule: Scaffold, uplink: [{FLIP}]}}"),
        ("{}", "{devices: {step_seconds: 1, dropout: 0.1}}", "{devices.step_seconds: 2}"),
        (f"{{uplink: [{FLIP}]}}", f"{{uplink: [{FLIP}, Sign]}}", "{uplink.0.hostile: 0.5}"),
        (f"{{uplink: [{TOP}]}}", "{uplink: [{name: TopK, fraction: 0.5}]}", f"{{uplink: [{FLIP}, ...]}}"),
        ("{}", f"{{uplink: [{FLIP}]}}", f"{{uplink: [..., {FLIP}]}}"),
    ],
)
def test_conditions_that_keep_the_differences_pass(study, a, b, condition):
    assert len(study(f"{{a: {a}, b: {b}}}", f"{{c: {condition}}}").experiments()) == 2  # without a warning


def test_variants_that_only_a_condition_completes_are_checked_too():
    variants = "{a: {rule: Averaging}, b: {rule: {name: Averaging}, uplink: [Sign]}}"
    conditions = f"{{x: {{model: Linear, rule: Scaffold}}, y: {{model: Linear, uplink: [{FLIP}]}}}}"
    with pytest.raises(rs.ConfigError, match='"y" overwrites uplink, in which "a" and "b" differ'):
        from_yaml(variants, conditions, "model=null").experiments()


def test_variants_with_their_own_spaces_are_no_copies(tmp_path):
    variants = "{a: {}, b: {cohort: 3, over: {local.steps: [1, 2]}}}"
    tuned = from_yaml(variants, "{c: {cohort: 2}}", "study.tune=true")
    with pytest.warns(UserWarning, match="overwrites cohort"), pytest.raises(rs.ConfigError) as error:
        tuned.read(tmp_path)
    assert "overwrites" not in str(error.value)


@pytest.mark.slow
@pytest.mark.parametrize("tuned", [False, True])
def test_a_study_that_was_begun_with_copies_opens(tuned, tmp_path, monkeypatch):
    tune = ["study.tune={over: {local.optimizer.lr: [0.1]}}", "study.seeds=1"] if tuned else []
    made = lambda: from_yaml("{a: {}, b: {cohort: 3}}", "{c: {cohort: 2}}", *tune)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("tuning.studies.planning.check_comparison", lambda *_: None)
        made().run(tmp_path)
    with pytest.warns(UserWarning, match="comparison is wrong"):
        assert len(made().read(tmp_path).runs) == 2


def test_axes_add_to_a_list_in_their_order(study):
    axes = f"""{{
        share: {{half: {{uplink.0.fraction: 0.5, rule: FedProx}}}},
        defence: {{none: {{}}, clip: {{uplink: [{CLIP}, ...]}}}},
        more: {{before: {{uplink: [{FLIP}, ...]}}, after: {{uplink: [..., Sign]}}}},
        pull: {{weak: {{rule.mu: 0.1}}}} }}"""
    made = study(f"{{a: {{uplink: [{TOP}]}}}}", axes)
    assert len(made.experiments()) == 4
    assert names(made.variants["a, half, clip, before, weak"]) == ["SignFlip", "Clip", "TopK"]
    after = made.variants["a, half, clip, after, weak"]
    assert names(after) == ["Clip", "TopK", "Sign"]
    assert (after.uplink[1].fraction, after.rule.mu) == (0.5, 0.1)


def test_overrides_variants_conditions_and_ablations_all_add():
    made = from_yaml(
        "{a: {}}",
        f"{{c: {{uplink: [{FLIP}, ...]}}}}",
        f"uplink=[..., {CLIP}]",
        "study.variants.a.uplink=[..., Sign]",
        "study.ablations={of: a, variants: {x: {uplink: [{name: LabelFlip, hostile: 0.5}, ...]}}}",
    )
    variant, ablation = (experiment for _, _, experiment in made.experiments())
    assert names(variant) == ["SignFlip", "Clip", "Sign"]
    assert names(ablation) == ["LabelFlip", *names(variant)]


def test_compressors_still_compress_under_an_added_attack():
    variants = {"dense": BASE, "sign": BASE.replaced(uplink=[rs.compressors.Sign()])}
    attack = rs.attacks.SignFlip(hostile=0.5)
    conditions = {"none": {}, "flip": {"uplink": [attack, ...]}}
    table = rs.Study("s", variants, conditions=conditions).run(None).table()
    bits = table["bits_up"]
    assert bits["sign, flip"] < bits["dense, flip"] / 10
    assert table["loss"]["sign, flip"] > table["loss"]["sign, none"]
    with pytest.raises(rs.ConfigError, match="Put attacks first"):
        rs.Study("s", variants, conditions={"flip": {"uplink": [..., attack]}})

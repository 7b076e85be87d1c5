"""Axes of conditions, their cells, ablations and sensitivity, judged by single runs and by SciPy."""

import io
import re

import numpy as np
import pandas as pd
import pytest
from matplotlib import colors, image
from scipy import stats

import raysim as rs
from tests.jobs.study.small import EXPERIMENT, made_up

LR = "local.optimizer.lr"
BASE = rs.Simulation.from_yaml(EXPERIMENT)
AXES = "{skew: {α = 1: {partition.alpha: 1.0}, IID: {partition: {name: IID, clients: 12}}}, size: {2: {cohort: 2}, 5: {cohort: 5}}}"  # noqa: E501


def study(block, variants="{a: , b: {local.steps: 5}}", *overrides):
    return rs.Study.from_yaml(f"{EXPERIMENT}study: {{variants: {variants}, {block}}}", list(overrides), "s")


def test_axes_give_the_same_product_in_yaml_and_python():
    written = study(f"conditions: {AXES}")
    skew = {"α = 1": {"partition.alpha": 1.0}, "IID": {"partition": rs.partitions.IID(12)}}
    axes = {"skew": skew, "size": {2: {"cohort": 2}, 5: {"cohort": 5}}}
    named = BASE.replaced(name="s")
    built = rs.Study("s", {"a": named, "b": named.replaced({"local.steps": 5})}, conditions=axes)
    assert built.variants == written.variants
    assert built.grid.conditions == ("α = 1, 2", "α = 1, 5", "IID, 2", "IID, 5")
    assert built.variants["b, IID, 5"] == named.replaced({"local.steps": 5, "cohort": 5} | skew["IID"])


def test_a_variants_spaces_hold_under_all_conditions_which_keep_their_own_fields():
    tune = {"variants": {"p": {"over": {"local.steps": [1, 2]}}}}
    conditions = {"pull": {"weak": {"rule.mu": 0.1}, "strong": {"rule": {"mu": 1.0}}}}
    found = rs.Study("s", {"p": BASE.replaced(rule=rs.rules.FedProx(0.5))}, conditions=conditions, tune=tune)
    assert [list(each.definition.spaces) for each in found.tuning.variants.values()] == [
        [LR, "local.steps"]
    ] * 2


@pytest.mark.parametrize(
    ("block", "said"),
    [
        ("conditions: {x: {few: {cohort: 2}}, plain: {cohort: 3}}", "'plain' needs changes by label too"),
        ("conditions: {x: {partiton: {alpha: 2}}}", "no field 'partiton'"),
        ("conditions: {x: {few: {cohort: 2}, many: {chort: 5}}}", "no field 'chort'"),
        ("conditions: {x: {few: {cohort: 2}}, y: {many: {cohort: 5}}}", "'y' would undo cohort"),
        (
            "conditions: {x: {u: {partition.alpha: 2}}, y: {v: {partition: {name: IID}}}}",
            "undo partition.alpha",
        ),
        ("conditions: {" + ", ".join(f"x{i}: {{u: , v: }}" for i in range(40)) + "}", "at most 10,000"),
        ("ablations: {of: c, variants: {x: }}", "'c', which is no variant"),
        ("ablations: {x: {cohort: 2}}", "needs of and variants"),
        ("ablations: {of: a, variants: {x: {rule.mu: 1}}}", "'a: x'.*mu"),
        ("ablations: {of: a, variants: {x: {over: [cohort]}}}", "make it a variant"),
        ("sensitivity: {of: a, over: {cohort: 3}}", "needs a list"),
        ("sensitivity: {of: a, over: {cohort: [3, 3]}}", "twice"),
        ("at: {last: 0}", "study.at must be"),
        ("at: best", "evaluation.validation"),
        ("at: best, tune: {at: last}", "Leave one of them out"),
    ],
)
def test_mistakes_are_named_before_any_run(block, said):
    with pytest.raises(rs.ConfigError, match=said):
        study(block)


@pytest.mark.slow
def test_ablations_and_sensitivity_start_from_each_conditions_chosen_values(tmp_path):
    block = (
        f"conditions: {{one: {{over: {{{LR}: [0.2, 0.3]}}}}, two: {{cohort: 2, over: {{{LR}: [0.02, 0.03]}}}}}}, "
        "seeds: 1, tune: {search: random}, budget: {client_updates: 8}, "
        "ablations: {of: a, variants: {long: {local.steps: 7}}}, "
        f"sensitivity: {{of: a, over: {{{LR}: [0.001]}}}}"
    )
    found = study(block, "{a: }").run(tmp_path)
    curves = found.curves().set_index(["role", "condition"]).sort_index(kind="stable")
    for condition, changes in (("one", {LR: 0.3, "rounds": 2}), ("two", {LR: 0.03, "cohort": 2})):
        for role, own in (("method", {}), ("ablation", {"local.steps": 7}), ("sensitivity", {LR: 0.001})):
            alone = BASE.replaced(changes | own).run(None).metrics
            assert list(curves.loc[(role, condition), "loss"]) == list(alone["loss"])
    assert list(found.table().index) == ["a, one", "a, two"]
    pd.testing.assert_frame_equal(
        study(block, "{a: }").read(tmp_path).curves(), found.curves(), check_like=True
    )
    figures = found.further_figures()
    assert [len(figures[name].axes) for name in ("ablations", "sensitivity", "tuning")] == [2, 2, 2]
    assert list(figures["sensitivity"].axes[1].lines[0].get_xdata()) == [0.001, 0.03]


@pytest.mark.slow
def test_cells_are_windows_or_the_best_by_validation():
    noisy = f"{LR}=6", "rounds=8", "evaluation.validation=0.1"
    best = study("at: best", "{a: }", *noisy).run(None)
    rows = best.runs["a"][0]
    assert rows["val_loss"].idxmin() < 8
    assert best.table().loc["a", "loss"] == rows["loss"][rows["val_loss"].idxmin()]
    window = study("at: {last: 3}", "{a: }", *noisy).run(None)
    assert window.table().loc["a", "loss"] == pytest.approx(rows["loss"][-3:].mean())


def run(values, column="loss"):
    return pd.DataFrame(
        {"round": range(len(values)), "loss": 1.0, "bits_up": 1.0, "seconds": 1.0, column: values}
    )


def test_bold_ranks_and_wins():
    labels = [f"{variant}, {condition}" for condition in "xyz" for variant in "abc"]
    means = np.array([[2, 1, 1.001], [1, 2, np.nan], [3, 2, 1]])
    values = means[..., None] + 0.02 * np.random.default_rng(0).normal(size=(3, 3, 6))
    runs = {
        label: [run([9, v]) for v in row] for label, row in zip(labels, values.reshape(9, 6), strict=True)
    }
    table = made_up(runs).printed().renderables[0]
    assert stats.ttest_rel(values[0, 1], values[0, 2]).pvalue > 0.05
    assert table.bold == {(0, 3), (1, 1), (2, 3)}
    assert table.underlined == {(0, 2)}
    ranks = stats.rankdata(np.nan_to_num(values.mean(2), nan=99), axis=1).mean(0)
    assert table.rows[3:] == (
        ("mean rank", *(f"{r:.1f}" for r in ranks)),
        ("better/equal/undecided/worse", "–", "2/0/0/1", "2/0/0/1"),
        ("overall", "–", "better", "undecided"),
    )
    turned = made_up(runs, "transpose: true").printed().renderables[0]
    assert [row[1:] for row in turned.rows] == list(zip(*table.rows, strict=True))[1:]
    assert turned.bold == {(j - 1, i + 1) for i, j in table.bold}


def test_costs_of_a_target_have_their_speed_up():
    after = lambda rounds: run([0.0 if i >= rounds else 2.0 for i in range(9)])
    rounds = {"a, x": (6, 6), "b, x": (1, 3), "c, x": (2, 99), "d, x": (99, 99)}
    found = made_up({k: list(map(after, each)) for k, each in rounds.items()}, "target: {loss: 1.0}")
    assert "| x | 6 | 2 ± 1 (3.0×) | 1 of 2 seeds | never |" in re.sub(
        r"\*\*|</?ins>", "", found.table("markdown")
    )


@pytest.mark.slow
@pytest.mark.parametrize("points", [6, 60])
def test_equal_curves_all_show(points):
    same = [run(np.linspace(2, 1, points))]
    figure = made_up(dict.fromkeys("abcde", same)).plot()
    used = {line.get_color() for line in figure.axes[0].lines}
    assert len(used) == 5
    figure.legends.clear()
    pixels = image.imread(io.BytesIO(figure.png()))[..., :3]
    for colour in used:
        assert (abs(pixels - colors.to_rgb(colour)).max(2) < 0.12).sum() > 8


def test_panels_follow_the_axes_keep_each_look_and_show_where_methods_differ():
    found = study(f"conditions: {AXES}")
    grid = found.grid
    rising = lambda end: [run([0.1, *np.linspace(0.85, end, 8)], "accuracy")]
    found.runs = {
        label: rising(0.9 if variant == "a" else 0.95) for label, _, variant in list(grid.cells())[1:]
    }
    figure = found.plot("accuracy")
    assert [panel.get_title() for panel in figure.axes] == [
        c.replace(", ", ", size ") for c in grid.conditions
    ]
    assert figure.axes[0].get_gridspec().get_geometry() == (2, 2)
    lines = [line for panel in figure.axes for line in panel.lines]
    assert len({(line.get_label(), line.get_color(), line.get_linestyle()) for line in lines}) == 2
    assert all(80 < panel.get_ylim()[0] < 90 and 95 < panel.get_ylim()[1] < 97 for panel in figure.axes)

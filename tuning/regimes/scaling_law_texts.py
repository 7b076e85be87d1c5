"""Describes the fitted scaling laws, their validation and their predictions in words."""

from __future__ import annotations

import math

from raysim._experiment.config.list_fields import format_field_value
from raysim._report.field_labels import field_labels

from .hyperparameter_scaling_laws import HyperparameterLaw, is_searched_as_one_minus
from .predict_from_scaling_laws import ValidatedScalingLaws
from .regimes_config import RegimesConfig
from .result import Finding
from .scaling_axis import axis_display_name, format_axis_value
from .scaling_laws import FEWEST
from .trial_measurements import Point, TrialScorer

_FAR = 30.0  # an m0 this far outside the measured values stands for 0 or infinity


def describe_settings(point: Point) -> str:
    """Return settings in words: "learning rate 0.3 and server learning rate 0.01"."""
    words = field_labels(point)
    *others, last = (f"{words[path]} {_format_setting_value(value)}" for path, value in point.items())
    return f"{', '.join(others)} and {last}" if others else last


def format_percent(share: float) -> str:
    """Return a tolerance with two digits: "0.25%", "10%"."""
    return f"{100 * share:.2g}%" if share < 0.1 else f"{share:.0%}"


def _format_setting_value(value: object) -> str:
    is_plain = isinstance(value, float) and not 0.99 < value < 1
    return f"{value:.3g}" if is_plain else format_field_value(value)


def describe_laws(block: RegimesConfig, laws: ValidatedScalingLaws) -> list[str]:
    """Return a line for each field's law, and one for the test."""
    words, values = field_labels(laws.settings), sorted(laws.tested)
    lines = [f"Scaling laws, with m for the {axis_display_name(block.axis)} and {block.level:.0%} intervals:"]
    lines += [
        f"  {_format_law_formula(words[path], setting, values)}" for path, setting in laws.settings.items()
    ]
    return [*lines, _describe_law_validation(laws.block, laws)]


def _format_law_formula(name: str, setting: HyperparameterLaw, values: list[float]) -> str:
    law = setting.law
    if law is None:
        kept = format_field_value(setting.last_measured_best(values[-1]))
        return f"{name}: no law, since it is not always a positive number. {kept} is kept."
    name = f"1 - {name}" if is_searched_as_one_minus(setting.space) else name
    name = f"{name} / (1 - momentum)" if setting.momentum else name
    shape, low, high = law.shape()
    if law.form == "power":
        return f"{name} = {law.factor:.3g} m^{shape:.2f}; exponent {low:.2f} to {high:.2f}"
    knee = lambda m0: "0" if m0 < values[0] / _FAR else "∞" if m0 > values[-1] * _FAR else f"{m0:.3g}"
    if knee(shape) == "0":
        return f"{name} = {law.factor:.3g}, with no growth over the measured values"
    if knee(shape) == "∞":
        formula = f"{law.at(values[-1]) / values[-1]:.3g} m"
    else:
        formula = f"{law.factor:.3g} m / (m + {shape:.3g})"
    return f"{name} = {formula}; half of its limit at m = {knee(low)} to {knee(high)}"


def _describe_law_validation(block: RegimesConfig, laws: ValidatedScalingLaws) -> str:
    by_law, tuned = laws.left_out, laws.tested[laws.largest][1]
    shown = lambda score: (
        block.describe(TrialScorer(block).score_to_display_value(score))
        if math.isfinite(score)
        else "no result"
    )
    return (
        f"Test on new seeds: fitted without {format_axis_value(block.axis, laws.largest)}, the laws give "
        f"{describe_settings(by_law.point)} there, and {shown(by_law.score)}. "
        f"The tuned settings give {shown(tuned.score)}"
        f"{_describe_regret(laws.held_out_prediction_regret)}. Keeping the settings of "
        f"{format_axis_value(block.axis, sorted(laws.tested)[-2])} gives {shown(laws.kept.score)}."
    )


def _describe_regret(share: float) -> str:
    if not -1 < share < math.inf:
        return ""
    return f", so the laws {'lose' if share >= 0 else 'gain'} {abs(share):.1%}"


def why_no_prediction(block: RegimesConfig, found: Finding) -> str:
    """Return why nothing is predicted; "" if the laws hold."""
    laws = found.laws
    if laws is None:
        return (
            f"No prediction: it takes {FEWEST + 1} values with a result, one of them for its test, and there are "
            f"{len(found.chosen.usable_values)}."
        )
    if laws.hold:
        return ""
    allowed, where = laws.loss_allowed, format_axis_value(block.axis, laws.largest)
    if laws.held_out_prediction_regret <= allowed:
        allowed, where = (
            2 * allowed,
            f"{axis_display_name(block.axis)} {' and '.join(map(str, laws.poorly_predicted_values))}",
        )
    return (
        "No prediction: the laws do not hold, "
        f"since their settings lose more than {format_percent(allowed)} at {where}. "
        "More seeds show whether that is chance; or measure values nearer to the one that you need."
    )


def describe_prediction(block: RegimesConfig, laws: ValidatedScalingLaws, value: float) -> str:
    """Return the predicted settings for a value, with what they should cost or reach."""
    point, words = laws.point(value), field_labels(laws.settings)
    settings = [
        f"{words[path]} {_format_setting_value(point[path])}"
        + _format_interval(*map(_format_setting_value, setting.interval(value)))
        for path, setting in laws.settings.items()
    ]
    text = f"For {format_axis_value(block.axis, value)}, use {' and '.join(settings)}."
    if laws.keeps:
        text = (
            "The laws do no better than the measured settings, so keep them. "
            f"For {format_axis_value(block.axis, value)}, use {describe_settings(point)}."
        )
    expected, *ends = map(TrialScorer(block).score_to_display_value, laws.expected_score(value))
    if math.isnan(expected):
        return text
    return f"{text} Expect {block.describe(expected)}{_format_interval(*map(block.number, sorted(ends)))}."


def _format_interval(low: str, high: str) -> str:
    return "" if low == high else f" ({low} to {high})"

"""Describes the fitted scaling laws, their validation and their predictions in words."""

from __future__ import annotations

import math

from raysim._experiment.config.fields import value_text
from raysim._report.field_labels import field_labels

from .axis import axis_words, value_words
from .prediction import Laws
from .regimes_config import RegimesConfig
from .result import Finding
from .scaling_laws import FEWEST
from .setting_laws import Setting, is_complement
from .trials import Measure, Point

_FAR = 30.0  # an m0 this far outside the measured values stands for 0 or infinity


def point_words(point: Point) -> str:
    """Return settings in words: "learning rate 0.3 and server learning rate 0.01"."""
    words = field_labels(point)
    *others, last = (f"{words[path]} {_number(value)}" for path, value in point.items())
    return f"{', '.join(others)} and {last}" if others else last


def percent(share: float) -> str:
    """Return a tolerance with two digits: "0.25%", "10%"."""
    return f"{100 * share:.2g}%" if share < 0.1 else f"{share:.0%}"


def _number(value: object) -> str:
    is_plain = isinstance(value, float) and not 0.99 < value < 1
    return f"{value:.3g}" if is_plain else value_text(value)


def describe_laws(block: RegimesConfig, laws: Laws) -> list[str]:
    """Return a line for each field's law, and one for the test."""
    words, values = field_labels(laws.settings), sorted(laws.tested)
    lines = [f"Scaling laws, with m for the {axis_words(block.axis)} and {block.level:.0%} intervals:"]
    lines += [f"  {_formula(words[path], setting, values)}" for path, setting in laws.settings.items()]
    return [*lines, _describe_test(laws.block, laws)]


def _formula(name: str, setting: Setting, values: list[float]) -> str:
    law = setting.law
    if law is None:
        kept = value_text(setting.kept_at(values[-1]))
        return f"{name}: no law, since it is not always a positive number. {kept} is kept."
    name = f"1 - {name}" if is_complement(setting.space) else name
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


def _describe_test(block: RegimesConfig, laws: Laws) -> str:
    by_law, tuned = laws.left_out, laws.tested[laws.largest][1]
    shown = lambda score: (
        block.describe(Measure(block).as_shown(score)) if math.isfinite(score) else "no result"
    )
    return (
        f"Test on new seeds: fitted without {value_words(block.axis, laws.largest)}, the laws give "
        f"{point_words(by_law.point)} there, and {shown(by_law.score)}. The tuned settings give {shown(tuned.score)}"
        f"{_lost_words(laws.left_out_loss)}. Keeping the settings of "
        f"{value_words(block.axis, sorted(laws.tested)[-2])} gives {shown(laws.kept.score)}."
    )


def _lost_words(share: float) -> str:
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
    allowed, where = laws.loss_allowed, value_words(block.axis, laws.largest)
    if laws.left_out_loss <= allowed:
        allowed, where = 2 * allowed, f"{axis_words(block.axis)} {' and '.join(map(str, laws.misfits))}"
    return (
        f"No prediction: the laws do not hold, since their settings lose more than {percent(allowed)} at {where}. "
        "More seeds show whether that is chance; or measure values nearer to the one that you need."
    )


def describe_prediction(block: RegimesConfig, laws: Laws, value: float) -> str:
    """Return the predicted settings for a value, with what they should cost or reach."""
    point, words = laws.point(value), field_labels(laws.settings)
    settings = [
        f"{words[path]} {_number(point[path])}" + _between(*map(_number, setting.interval(value)))
        for path, setting in laws.settings.items()
    ]
    text = f"For {value_words(block.axis, value)}, use {' and '.join(settings)}."
    if laws.keeps:
        text = (
            "The laws do no better than the measured settings, so keep them. "
            f"For {value_words(block.axis, value)}, use {point_words(point)}."
        )
    expected, *ends = map(Measure(block).as_shown, laws.expected_score(value))
    if math.isnan(expected):
        return text
    return f"{text} Expect {block.describe(expected)}{_between(*map(block.number, sorted(ends)))}."


def _between(low: str, high: str) -> str:
    return "" if low == high else f" ({low} to {high})"

"""Search spaces: the values that hyper-parameters of an experiment take in a sweep.

    local.optimizer.lr: {log_uniform: [1e-3, 1]}      # drawn, uniform in the logarithm
    local.optimizer.momentum: {uniform: [0, 0.99]}    # drawn
    local.optimizer.beta2: {log_complement: [0.9, 0.999]}        # drawn, uniform in the logarithm of 1 - x
    local.batch_size: {grid: [8, 16, 32]}             # all of them; a plain list [8, 16, 32] is the same
    local.steps: {log_grid: [1, 64, 7]}               # 7 values from 1 to 64 with a constant ratio
    rule: {choice: [Averaging, {name: FedProx, mu: 0.1}]}        # drawn

Grids multiply; each of their combinations gets the same ``samples`` draws. A draw depends only on the seed, the field
and the number of the draw, so more samples add to the earlier ones.

A third number in ``uniform`` or ``log_uniform`` rounds the draws to its multiples. A range gives integers for fields
that count something. For a parameter of yours without a type annotation, it does so if both ends are integers, other
than 0 and 1, and the present value is an integer or None; write [1.0, 10.0] to get real numbers. A path must exist in
every configuration, but not in the experiment itself, so ``rule: [FedAvgM, FedAdam]`` goes with ``rule.server.lr``.
"""

from __future__ import annotations

import itertools
import json
import math
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from raysim._core import streams
from raysim._core.plugin import ConfigError, Plugin, rebuilt_by_name, shown
from raysim._core.user_code.fingerprint import fingerprint
from raysim._experiment import config
from raysim._experiment.config.list_fields import label as label, names as names
from raysim._jobs.study.variants import EXPERIMENTS

from .quasi_random import halton_draws

DIGITS = 4  # significant digits of a drawn number: enough for a learning rate, and easy to read in a table


@dataclass(frozen=True)
class Listed(Plugin):
    """A list of values: all of them (a grid), or one drawn (a choice).

    Args:
        values: at least one, without repetition.
        drawn: draw one with equal probabilities.
        log: show them on a logarithmic axis.
    """

    values: tuple[Any, ...]
    drawn: bool = False
    log: bool = False

    @property
    def first(self) -> Any:
        """The first value of the space."""
        return self.values[0]

    @property
    def size(self) -> float:
        """The number of values."""
        return len(self.values)

    def holds(self, coded: Any) -> bool:
        """Return whether a coded value is one of the list."""
        return json.dumps(coded) in map(json.dumps, self.every())

    def draw(self, u: float) -> Any:
        """Return the value at position ``u`` of the list, 0 <= u < 1."""
        return self.encode_value(self.values[int(u * len(self.values))])

    def every(self) -> list[Any]:
        """Return all values, coded."""
        return [self.encode_value(value) for value in self.values]

    def encode_value(self, value: Any) -> Any:
        """Encode a value for tables: numbers and text unchanged, anything else as a description."""
        return (
            value if value is None or isinstance(value, (bool, int, float, str)) else _format_component(value)
        )

    def decode_value(self, coded: Any) -> Any:
        """Decode a value encoded by ``encode_value``."""
        if not isinstance(coded, str):  # a number is its own code, and a grid may have thousands
            return coded
        alike = (
            v
            for v in self.values
            if type(self.encode_value(v)) is type(coded) and self.encode_value(v) == coded
        )
        return next(alike, coded)

    def as_mapping(self) -> dict[str, Any]:
        """Return the space as in YAML."""
        return {"choice" if self.drawn else "grid": list(self.values)}


@dataclass(frozen=True)
class Range(Plugin):
    """A range from which numbers are drawn.

    Args:
        low: smallest value.
        high: largest value.
        log: uniform in the logarithm.
        whole: draw whole numbers only.
        complement: uniform in the logarithm of 1 - x, which suits momentum.
        step: draw multiples of this number only.
    """

    low: float
    high: float
    log: bool = False
    whole: bool = False
    complement: bool = False
    step: float | None = None
    drawn = True

    @property
    def first(self) -> float:
        """The low end of the range."""
        return int(self.low) if self.whole else self.low

    @property
    def size(self) -> float:
        """The number of values; infinite for real numbers."""
        step = self.step or (1 if self.whole else 0)
        return (
            math.floor(self.high / step + 1e-9) - math.ceil(self.low / step - 1e-9) + 1 if step else math.inf
        )

    def holds(self, coded: Any) -> bool:
        """Return whether a value is in the range."""
        return type(coded) is (int if self.whole else float) and self.low <= coded <= self.high

    def draw(self, u: float) -> float:
        """Return the number at position ``u`` of the range, 0 <= u < 1."""
        if self.whole and not (self.log or self.step):
            return min(int(self.low + u * (self.high - self.low + 1)), int(self.high))
        value = self._at(u)
        return self.round_value(value)

    def _at(self, u: float) -> float:
        if self.complement:
            return 1 - (1 - self.low) * ((1 - self.high) / (1 - self.low)) ** u
        if self.log:
            return math.exp(math.log(self.low) + u * (math.log(self.high) - math.log(self.low)))
        return self.low + u * (self.high - self.low)

    def round_value(self, value: float) -> float:
        """Return the nearest number with few digits in the range; narrow ranges need more digits."""
        if self.step:
            ends = math.ceil(self.low / self.step - 1e-9), math.floor(self.high / self.step + 1e-9)
            value = float(f"{min(max(round(value / self.step), ends[0]), ends[1]) * self.step:.12g}")
            return round(value) if self.whole else value
        narrow = max(abs(self.low), abs(self.high)) / (self.high - self.low)
        if self.complement:
            narrow = max(narrow, 1 / (1 - self.high))
        digits = DIGITS + int(math.log10(max(narrow, 1.0)))
        value = round(value) if self.whole else float(f"{value:.{digits}g}")
        low, high = (int(self.low), int(self.high)) if self.whole else (self.low, self.high)
        return min(max(value, low), high)

    def encode_value(self, value: Any) -> Any:
        """Return the value unchanged."""
        return value

    def decode_value(self, coded: Any) -> Any:
        """Return the value unchanged."""
        return coded

    def as_mapping(self) -> dict[str, Any]:
        """Return the space as in YAML."""
        ends = [int(v) if self.whole else v for v in (self.low, self.high, self.step) if v is not None]
        if self.complement:
            return {"log_complement": ends}
        return {"log_uniform" if self.log else "uniform": ends}


Space = Listed | Range
_SEQUENCES = (list, tuple, range, np.ndarray)


# ---- reading ---------------------------------------------------------------------------------------------------


def read(path: str, written: Any, whole: Callable[[bool], bool]) -> Space:
    """Read the space of a field.

    Args:
        path: path of the field.
        written: a mapping with one of the kinds above, or a list.
        whole: returns whether the field takes whole numbers, given whether the ends of the range are whole.

    Raises:
        ConfigError: the message shows what was given and how to write a space.
    """
    if isinstance(written, (Listed, Range)):
        return written
    if isinstance(written, _SEQUENCES):
        written = {"grid": written}
    if not isinstance(written, dict) or len(written) != 1:
        raise ConfigError(f"sweep.over.{path} must be one of {_space_syntax_help()}, got {shown(written)}.")
    kind, values = next(iter(written.items()))
    if kind not in KINDS:
        raise ConfigError(
            f"sweep.over.{path}: there is no space {kind!r}. Write one of {_space_syntax_help()}."
        )
    if not isinstance(values, _SEQUENCES):
        raise ConfigError(f"sweep.over.{path}: {kind} needs a list, got {shown(values)}.")
    try:
        return KINDS[kind](_to_python_scalars(values), whole)
    except ConfigError as error:
        raise ConfigError(f"sweep.over.{path}: {kind} {error}") from None


def _to_python_scalars(values: Sequence[Any] | np.ndarray) -> tuple[Any, ...]:
    """NumPy's numbers, as from ``np.logspace``, would reach tables and files as opaque objects."""
    if len(values) > EXPERIMENTS and not isinstance(values, (list, tuple)):  # a range costs nothing to write
        raise ConfigError(f"has {len(values):,} values; at most {EXPERIMENTS:,} are allowed. Use fewer.")
    entries = values.tolist() if isinstance(values, np.ndarray) else values
    return tuple(entry.item() if isinstance(entry, np.generic) else entry for entry in entries)


def _space_syntax_help() -> str:
    return (
        "{grid: [...]}, {log_grid: [low, high, number]}, {choice: [...]}, {uniform: [low, high]}, "
        "{log_uniform: [low, high]}, {log_complement: [low, high]}"
    )


def _parse_value_list(values: tuple[Any, ...], drawn: bool) -> Listed:
    if not values:
        raise ConfigError("is empty. Name at least one value.")
    coded = [json.dumps(value) for value in Listed(values, drawn).every()]
    twin = next((value for value, times in Counter(coded).items() if times > 1), None)
    if twin is not None:
        raise ConfigError(f"has {twin} twice.")
    numbers = [v for v in values if _is_number(v)]
    log = len(numbers) == len(values) > 2 and min(numbers) > 0 and max(numbers) / min(numbers) > 10
    return Listed(values, drawn, log)


def _parse_range(values: tuple[Any, ...], whole: Callable[[bool], bool], log: bool) -> Range:
    has_step = len(values) == 3 and all(map(_is_number, values)) and 0 < values[2] <= values[1] - values[0]
    low, high = _checked_bounds(values, 2 + has_step, "two numbers, [low, high]", log)
    return replace(_make_range(low, high, whole, log), step=values[2] if has_step else None)


def _parse_range_below_one(values: tuple[Any, ...]) -> Range:
    low, high = _checked_bounds(values, 2, "two numbers, [low, high]", log=False)
    if high >= 1:
        raise ConfigError(f"needs a high end below 1, got {shown(high)}.")
    return Range(float(low), float(high), complement=True)


def _make_range(low: float, high: float, whole: Callable[[bool], bool], log: bool) -> Range:
    """A range, whose ends are rounded inwards for whole numbers."""
    if not whole(isinstance(low, int) and isinstance(high, int)):
        return Range(float(low), float(high), log)
    if math.ceil(low) >= math.floor(high):
        raise ConfigError(f"needs two whole numbers in its range, got {shown([low, high])}.")
    if float(math.ceil(low)) >= float(math.floor(high)):
        raise ConfigError(f"needs ends that differ in 15 digits, got {shown([low, high])}.")
    return Range(float(math.ceil(low)), float(math.floor(high)), log, whole=True)


def _parse_log_grid(values: tuple[Any, ...], whole: Callable[[bool], bool]) -> Listed:
    low, high = _checked_bounds(values, 3, "[low, high, number of values]", log=True)
    number = values[2]
    if not isinstance(number, int) or isinstance(number, bool) or number < 2:
        raise ConfigError(f"needs a number of values, at least 2, got {shown(number)}.")
    if number > EXPERIMENTS:
        raise ConfigError(f"has {shown(number)} values; at most {EXPERIMENTS:,} are allowed. Use fewer.")
    range_ = _make_range(low, high, whole, log=True)
    points = [range_.round_value(low * (high / low) ** (i / (number - 1))) for i in range(number)]
    return Listed(tuple(dict.fromkeys(points)), log=True)


def _checked_bounds(values: tuple[Any, ...], number: int, form: str, log: bool) -> tuple[Any, Any]:
    if len(values) != number or not all(_is_number(v) for v in values):
        raise ConfigError(f"needs {form}, got {shown(list(values))}.")
    low, high = values[:2]
    if not (math.isfinite(low) and math.isfinite(high) and low < high):
        raise ConfigError(f"needs its low end below its high end, got {shown([low, high])}.")
    if log and low <= 0:
        raise ConfigError(f"needs a low end above 0, got {shown(low)}. Use uniform to include 0.")
    if log and not math.isfinite(high / low):
        raise ConfigError(f"needs ends whose ratio is a number, got {shown([low, high])}.")
    return low, high


def _is_number(value: Any) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool)


KINDS: dict[str, Callable[[tuple[Any, ...], Callable[[bool], bool]], Space]] = {
    "grid": lambda values, _: _parse_value_list(values, drawn=False),
    "choice": lambda values, _: _parse_value_list(values, drawn=True),
    "uniform": lambda values, whole: _parse_range(values, whole, log=False),
    "log_uniform": lambda values, whole: _parse_range(values, whole, log=True),
    "log_grid": _parse_log_grid,
    "log_complement": lambda values, _: _parse_range_below_one(values),
}


def _format_component(value: Any) -> str:
    """Return a short form of a plug-in, or of its mapping in a file: "FedProx(mu=0.1)"."""
    if isinstance(value, Plugin):
        if not rebuilt_by_name(value):
            return fingerprint(value)
        value = config.to_plain(value, keeps_auto=True)
    if isinstance(value, dict):
        fields = ", ".join(f"{k}={_format_component(v)}" for k, v in value.items() if k != "name")
        name = value.get("name", "")
        return f"{name}({fields})" if fields else str(name)
    known = lambda part: isinstance(part, Plugin) and rebuilt_by_name(part)
    return json.dumps(value, default=lambda part: repr(part) if known(part) else fingerprint(part))


# ---- configurations --------------------------------------------------------------------------------------------


def points(spaces: dict[str, Space], samples: int, seed: int, evenly: bool = False) -> list[dict[str, Any]]:
    """Return the configurations of a sweep without repetition, as coded values by field.

    Args:
        spaces: spaces by field.
        samples: draws for each combination of the grids; one if nothing is drawn.
        seed: seed of the draws.
        evenly: take quasi-random draws.
    """
    listed = {
        path: space.every() for path, space in spaces.items() if isinstance(space, Listed) and not space.drawn
    }
    drawn = {path: space for path, space in spaces.items() if path not in listed}
    if evenly and drawn:
        draws = halton_draws(list(drawn), samples, seed).tolist()
    else:
        draws = [[share(seed, path, i) for path in drawn] for i in range(samples if drawn else 1)]
    unique: dict[str, dict[str, Any]] = {}
    for values in itertools.product(*listed.values()):
        for shares in draws:
            point = dict(zip(listed, values, strict=True))
            point |= {path: space.draw(u) for (path, space), u in zip(drawn.items(), shares, strict=True)}
            point = {path: point[path] for path in spaces}
            unique.setdefault(json.dumps(point), point)
    return list(unique.values())


def size(spaces: dict[str, Space]) -> float:
    """Return the number of different configurations; infinite if a field takes real numbers."""
    return math.prod(space.size for space in spaces.values())


def spaces_contain_point(spaces: dict[str, Space], point: dict[str, Any]) -> bool:
    """Return whether a search in these spaces could draw a configuration."""
    return point.keys() == spaces.keys() and all(space.holds(point[path]) for path, space in spaces.items())


def share(seed: int, path: str, i: int) -> float:
    """Return the uniform number in [0, 1) of the ``i``-th draw of a field."""
    return float(streams.uniform(streams.key(seed, "sweep", path, i), 1))

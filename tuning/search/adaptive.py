"""A search in stages, which widens a range whose best value is at its edge, and narrows it around the best.

The first stage has the experiment's own values and quasi-random draws from the ranges. Each later one draws from a box
around the best configuration so far. With d fields, the box ends at the d-th value that was tried on either side; with
one field that brackets the optimum. From the fourth stage on, every other one varies a single field, whose effect the
others would hide. A stage depends on the earlier ones alone, so a larger budget only adds trials.
"""

from __future__ import annotations

import itertools
import json
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Literal

from ..spaces import Space
from .axes import PER_DECADE, Axis
from .quasi_random import even_draws

Point = dict[str, Any]
Box = dict[str, tuple[float, float]]
Outlook = Literal["learns", "stuck", "diverges"]
"""What the best run so far does. Where none learns, their order may be chance."""

STAGE = 3  # trials of each stage but the first
LINE = 4.0  # positions that a stage with a single field reaches to either side, unless it knows better
COARSE = 16  # trials with ten values to a decade; then twenty, and forty after twice as many, and so on


def is_learning_rate(path: str) -> bool:
    """Return whether a field is a learning rate or a part of its schedule, going by its name."""
    return any(name in ("lr", "learning_rate") or name.endswith("_lr") for name in path.split("."))


class AdaptiveSearch:
    """Proposes configurations from the order of those that were tried.

    Args:
        spaces: where the search begins, by field. Lists are never left.
        start: the values to try first; those outside their space are replaced by its middle.
        seed: seed of the draws.
        admits: returns whether a configuration is a valid experiment.
        coarse: the number of trials before values become finer; see ``COARSE``.
    """

    def __init__(
        self,
        spaces: Mapping[str, Space],
        start: Point,
        seed: int,
        admits: Callable[[Point], bool],
        coarse: int = COARSE,
    ) -> None:
        self._axes = {path: Axis(space) for path, space in spaces.items()}
        self._free = [path for path, space in spaces.items() if space.size > 1]
        self._seed, self._admits, self._coarse = seed, admits, coarse
        self._start = {
            path: axis.nearest((axis.low + axis.high) / 2, 0) for path, axis in self._axes.items()
        } | {path: value for path, value in start.items() if spaces[path].holds(value)}

    def first_stage(self) -> list[Point]:
        """Return the first configurations: five for one field, and two more for each further one, up to nine."""
        number = 2 * min(len(self._free), 3) + 2
        box = {path: (self._axes[path].low, self._axes[path].high) for path in self._free}
        drawn = self._draw(box, self._start, number, tried=0)
        return self._new([self._start, *drawn], [], self._start, number + 1)

    def next_stage(self, ranked: Sequence[Point], outlook: Outlook) -> list[Point]:
        """Return new configurations; none if every one has been tried.

        Args:
            ranked: all that were tried, best first.
            outlook: what the best of them does.
        """
        best, centre = ranked[0], self._centre(ranked)
        stage = 2 + (len(ranked) - len(self.first_stage())) // STAGE
        is_lost = outlook == "diverges" or (outlook == "stuck" and stage == 2)
        if is_lost and (far := self._far_away(ranked, outlook)):
            return self._new(far, ranked, centre, STAGE)
        box = {path: self._bracket(path, centre, ranked) for path in self._free}
        if box and stage >= 4 and stage % 2 == 0:
            path = self._free[(stage // 2 - 2) % len(self._free)]
            rest = best | dict.fromkeys(self._better_off(ranked), 0.0)
            if self._halvings(len(ranked)):  # fine values close in on the best sooner than it moves
                box[path] = self._on_line(path, box[path], rest | {path: centre[path]}, ranked)
            return self._new(
                self._split_gaps(path, box, rest | {path: centre[path]}, ranked), ranked, best, STAGE
            )
        off = self._take_new(self._with_a_field_off(best), ranked, 1) if stage > 2 else []
        drawn = self._draw(box, centre, STAGE - len(off), len(ranked))
        if len(box) == 1:
            drawn = self._split_gaps(self._free[0], box, centre, ranked)[: STAGE - len(off)]
        # A list may have no order, so its best value counts for more than its neighbours.
        listed = {path: best[path] for path in self._free if self._axes[path].is_listed}
        drawn[1:] = [point | listed for point in drawn[1:]]
        return self._new([*off, *drawn], ranked, best, STAGE)

    # ---- where to look -----------------------------------------------------------------------------------------

    def _is_off(self, path: str, point: Point) -> bool:
        return self._axes[path].is_logarithmic and point[path] == 0

    def _centre(self, ranked: Sequence[Point]) -> Point:
        """The best configuration; a field that is off has its best other value."""
        return {
            path: next(point[path] for point in ranked if not self._is_off(path, point))
            for path in self._axes
        }

    def _positions(self, path: str, points: Iterable[Point]) -> list[float]:
        axis = self._axes[path]
        return sorted({axis.position(point[path]) for point in points if not self._is_off(path, point)})

    def _bracket(self, path: str, centre: Point, ranked: Sequence[Point]) -> tuple[float, float]:
        """The positions between which the optimum of a field probably lies."""
        axis, tried = self._axes[path], self._positions(path, ranked)
        at = axis.position(centre[path])
        below = [position for position in tried if position < at][-len(self._free) :]
        above = [position for position in tried if position > at][: len(self._free)]
        if axis.is_listed:
            return min(below, default=0.0) - 0.5, max(above, default=axis.high - 0.5) + 0.5
        reach = max(tried[-1] - tried[0], axis.high - axis.low)  # so each widening doubles the range
        low = min(below) if below else self._last_admitted(path, centre, at - reach)
        high = max(above) if above else self._last_admitted(path, centre, at + reach)
        if not below and low < at:
            return low, at
        if not above and high > at:
            return at, high
        return low, high

    def _on_line(
        self, path: str, ends: tuple[float, float], centre: Point, ranked: Sequence[Point]
    ) -> tuple[float, float]:
        """A bracket by the trials that differ from the centre in this field alone. Others may have lost by another."""
        axis, (low, high) = self._axes[path], ends
        at = axis.position(centre[path])
        if axis.is_listed or not low < at < high:
            return ends
        tried = self._positions(path, (point for point in ranked if point | {path: centre[path]} == centre))
        below = max((position for position in tried if position < at), default=min(low, at - LINE))
        return below, min((position for position in tried if position > at), default=max(high, at + LINE))

    def _last_admitted(self, path: str, centre: Point, position: float) -> float:
        """The position nearest to this one, on the way from the centre, that the field allows."""
        axis = self._axes[path]
        at = axis.position(centre[path])
        positions = (position + (at - position) * i / PER_DECADE for i in range(PER_DECADE))
        values = ((each, axis.nearest(each, 0)) for each in positions)
        return next(
            (each for each, v in values if v != centre[path] and self._admits(centre | {path: v})), at
        )

    def _far_away(self, ranked: Sequence[Point], outlook: Outlook) -> list[Point]:
        """The start with all learning rates far below those tried; and far above, unless the runs diverge."""
        logarithmic = [path for path in self._free if self._axes[path].is_logarithmic]
        paths = list(filter(is_learning_rate, logarithmic)) or logarithmic
        tried = {path: self._positions(path, ranked) for path in paths}
        rises = bool(paths) and self._positions(paths[0], ranked[:1]) == tried[paths[0]][-1:]
        moves = (-7, -14, -21) if outlook == "diverges" else (7, 14, -10) if rises else (-7, 8, -14)
        moved = lambda path, move: self._axes[path].nearest(tried[path][0 if move < 0 else -1] + move, 0)
        return [self._start | {path: moved(path, move) for path in paths} for move in moves if paths]

    def _with_a_field_off(self, best: Point) -> Iterator[Point]:
        """Yield the best configuration with a field at 0, so that no method loses to its own special case."""
        for path in self._free:
            if self._axes[path].is_logarithmic and not is_learning_rate(path):
                yield best | {path: 0.0}

    def _better_off(self, ranked: Sequence[Point]) -> Iterator[str]:
        """Yield the fields whose best trial at 0 beats all that differ from it in this field alone."""
        for path in self._free:
            off = next((point for point in ranked if self._is_off(path, point)), None)
            if off and next(point for point in ranked if point | {path: 0.0} == off) is off:
                yield path

    # ---- configurations ----------------------------------------------------------------------------------------

    def _halvings(self, tried: int) -> int:
        return (tried // self._coarse).bit_length()

    def _draw(self, box: Box, rest: Point, number: int, tried: int) -> list[Point]:
        if not box:
            return []
        halvings = self._halvings(tried)
        return [
            rest
            | {
                path: self._axes[path].nearest(low + share * (high - low), halvings)
                for (path, (low, high)), share in zip(box.items(), shares.tolist(), strict=True)
            }
            for shares in even_draws(list(box), number, self._seed, tried)
        ]

    def _split_gaps(self, path: str, box: Box, centre: Point, ranked: Sequence[Point]) -> list[Point]:
        """Configurations that differ from the centre in one field, each in the middle of a wide gap near to it."""
        axis, (low, high) = self._axes[path], box[path]
        at = axis.position(centre[path])
        positions = [at + (low + high - 2 * at) * (i + 0.5) / STAGE for i in range(STAGE)]
        if low < at < high:
            worth = lambda gap: (gap[1] - gap[0]) / (high - low + 2 * abs(sum(gap) - 2 * at))
            positions = []
            for _ in range(STAGE):
                positions.append(
                    sum(max(itertools.pairwise(sorted([low, at, high, *positions])), key=worth)) / 2
                )
        return [
            centre | {path: axis.nearest(position, self._halvings(len(ranked)))} for position in positions
        ]

    def _new(self, wanted: Sequence[Point], tried: Sequence[Point], near: Point, number: int) -> list[Point]:
        """So many configurations; for wanted ones that are known or invalid, the nearest new ones."""
        return self._take_new(
            itertools.chain(wanted, self._around(near, self._halvings(len(tried)))), tried, number
        )

    def _take_new(self, points: Iterable[Point], tried: Sequence[Point], number: int) -> list[Point]:
        known, new = set(map(_name, tried)), []
        for point in points:
            if _name(point) not in known and self._admits(point):
                new.append(point)
            known.add(_name(point))
            if len(new) == number:
                break
        return new

    def _around(self, centre: Point, halvings: int) -> Iterator[Point]:
        """Yield the valid configurations that steps of single fields lead to, the nearest first."""
        waiting, known = deque([centre]), {_name(centre)}
        while waiting:
            point = waiting.popleft()
            for path, side in itertools.product(self._free, (-1, 1)):
                if self._is_off(path, point):
                    continue
                other = point | {path: self._axes[path].neighbour(point[path], side, halvings)}
                is_new = _name(other) not in known
                known.add(_name(other))
                if is_new and (self._axes[path].is_listed or self._admits(other)):
                    waiting.append(other)
                    yield other


def _name(point: Point) -> str:
    return json.dumps(point, sort_keys=True)

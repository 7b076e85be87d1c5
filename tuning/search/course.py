"""What an adaptive sweep knows of its course beside its configurations; ``stages.py`` moves it on."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .coordinates import Point

if TYPE_CHECKING:
    from ..definition import SweepDefinition


@dataclass
class Course:
    """The state of a search.

    Args:
        special_cases: the sweeps of other variants that are this method with its neutral values.
        stored: by number, the configurations that have runs in its folder.
        rechecked: the numbers of those that have runs with further seeds.
        has_ended: there is no further stage.
        winner: the best configuration, once it has ended; None if all runs failed.
    """

    special_cases: list[SweepDefinition] = field(default_factory=list)
    stored: dict[int, Point] = field(default_factory=dict)
    rechecked: list[int] = field(default_factory=list)
    has_ended: bool = False
    winner: Point | None = None

    @property
    def is_waiting(self) -> bool:
        """True while a special case has not ended."""
        return not all(case.course.has_ended for case in self.special_cases)

    @property
    def depth(self) -> int:
        """A number that is larger than that of each special case."""
        return max((1 + case.course.depth for case in self.special_cases), default=0)

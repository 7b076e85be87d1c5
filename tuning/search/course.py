"""What an adaptive sweep knows of its course beside its configurations; ``stages.py`` moves it on."""

from __future__ import annotations

from dataclasses import dataclass, field

from .coordinates import Point


@dataclass(eq=False)
class Course:
    """The state of a search.

    Args:
        special_cases: those of other variants that are this method with its neutral values.
        stored: by number, the configurations that have runs in its folder.
        rechecked: the numbers of those that have runs with further seeds.
        has_ended: there is no further stage.
        winner: the best configuration, once it has ended; None if all runs failed.
    """

    special_cases: list[Course] = field(default_factory=list)
    stored: dict[int, Point] = field(default_factory=dict)
    rechecked: list[int] = field(default_factory=list)
    has_ended: bool = False
    winner: Point | None = None

    def restart(self) -> None:
        """Forget all but the special cases."""
        self.stored, self.rechecked, self.has_ended, self.winner = {}, [], False, None

    @property
    def is_waiting(self) -> bool:
        """True while a special case has not ended."""
        return not all(case.has_ended for case in self.special_cases)

    @property
    def depth(self) -> int:
        """A number that is larger than that of each special case."""
        return max((1 + case.depth for case in self.special_cases), default=0)

"""Validates the options of a sweep against each other and against its experiment."""

from __future__ import annotations

import importlib.util
import math
from dataclasses import dataclass

from raysim._core.plugin import ConfigError
from raysim._experiment.simulation import Simulation
from raysim._jobs.study.variants import require_run_count_limit

from ..ray_tune.schedulers import PBT, Scheduler
from ..search.spaces import Listed, Range, Space
from .ray_tune_choice import choose_route
from .sweep_config import FINALISTS, SweepConfig

_FIXED = {
    "seed": "Every configuration runs with the same seeds: set their number with sweep.seeds.",
    "name": "The name does not affect results.",
    "placement": "Placement does not affect results.",
    "loggers": "Loggers change no number.",
}


@dataclass
class SweepChecks:
    """The checks of a sweep's fields against each other and against its experiment.

    Args:
        base: the experiment.
        block: the ``sweep`` block.
        spaces: its spaces by field.
        scheduler: its scheduler.
    """

    base: Simulation
    block: SweepConfig
    spaces: dict[str, Space]
    scheduler: Scheduler | None

    def require_few(self) -> None:
        """Refuse grids and draws with too many combinations before they are made."""
        listed = [s for s in self.spaces.values() if isinstance(s, Listed) and not s.drawn]
        listed = [] if self.block.search == "adaptive" else listed  # it draws from them
        drawn = len(listed) < len(self.spaces) or self.block.has_tune_searcher
        number = math.prod(len(s.values) for s in listed) * (self.block.sample_count if drawn else 1)
        require_run_count_limit("This sweep", number, self.block.seeds)
        require_run_count_limit("The recheck of this sweep", FINALISTS, self.block.extra_seed_count)
        require_run_count_limit("A stage of this sweep", self.block.at_once or 1, self.block.seeds)

    def check(self, configurations: int) -> None:
        """Refuse fields that cannot be varied, and options that do not go together."""
        block, place = self.block, self.base.placement
        route = choose_route(block, place)
        for path in self.spaces:
            reason = _FIXED.get(path.partition(".")[0])
            if reason:
                raise ConfigError(f"sweep.over.{path} cannot be varied. {reason}")
        if "rounds" in self.spaces and self.scheduler is not None:
            raise ConfigError(
                "sweep.over.rounds cannot be varied with a scheduler, which compares trials after the same number of "
                "rounds. Write scheduler: none."
            )
        self._reject_ineffective_options()
        if block.search == "optuna" and importlib.util.find_spec("optuna") is None:
            raise ConfigError("sweep.search is optuna, which is not installed. Run: pip install optuna")
        lacks_gpus = route == "tune" and place.device == "cuda" and block.gpus == 0
        if not place.actors and (lacks_gpus or (block.gpus and place.device == "cpu")):
            raise ConfigError(
                f"sweep.gpus is {block.gpus:g}, but placement.device is {place.device}. Write sweep.gpus=null to go by "
                "the device, or placement.device=auto."
            )
        if isinstance(self.scheduler, PBT):
            self._check_pbt(configurations)

    def _reject_ineffective_options(self) -> None:
        """Refuse options that would change nothing."""
        block = self.block
        listed = not any(space.drawn for space in self.spaces.values())
        if block.concurrent is not None and isinstance(self.scheduler, PBT):
            raise ConfigError(
                f"sweep.concurrent is {block.concurrent}, but in pbt all trials wait for each other. Leave it out."
            )
        if block.gpus and self.base.placement.actors:
            raise ConfigError(
                f"sweep.gpus is {block.gpus:g}, but this sweep has actors: see gpus_per_actor. Leave it out."
            )
        if block.samples is not None and block.search in ("random", "quasi") and listed:
            raise ConfigError(
                f"sweep.samples is {block.samples}, but nothing is drawn: every value of a grid is run. Leave it out."
            )

    def _check_pbt(self, configurations: int) -> None:
        if self.block.has_tune_searcher:
            raise ConfigError("sweep.scheduler pbt changes values itself: use it with search: random.")
        if configurations < 2:
            raise ConfigError("sweep.scheduler pbt needs at least two configurations. Raise sweep.samples.")
        if self.base.stop:
            raise ConfigError(
                "In sweep.scheduler pbt, trials continue from each other's models, so none may end before the others. "
                "Leave out Simulation.stop, or choose another scheduler."
            )
        for path, space in self.spaces.items():
            numbers = isinstance(space, Range) or all(isinstance(v, (int, float)) for v in space.values)
            if not numbers or path.partition(".")[0] not in ("local", "rule", "uplink", "downlink"):
                raise ConfigError(
                    f"sweep.scheduler pbt changes values during a run, which {path} does not allow. Vary numbers of "
                    "local, rule, uplink and downlink."
                )

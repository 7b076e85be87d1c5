"""What a client keeps of its torch optimiser and scheduler, and how the new ones of its next round continue from it."""

from __future__ import annotations

import copy
import inspect
import warnings
from typing import Any, NamedTuple

import numpy as np
from torch import nn

from raysim._clients.user_training.client_context import Client
from raysim._clients.user_training.object_snapshots import Snapshot, restore_snapshot, take_snapshot
from raysim._clients.user_training.reachable_objects import direct_references
from raysim._clients.user_training.scheduler_length import is_short
from raysim._core.local_training_settings import Local
from raysim._core.plugin import ConfigError, Schedule
from raysim._core.user_code.traversal import walk_object_graph
from raysim._core.user_training_components import OwnCode

SNAPSHOT = "snapshot"
_SCHEDULED = ("lr", "momentum", "betas", "weight_decay")
"""The entries of a group that schedulers set."""


class Made(NamedTuple):
    """A client's optimiser and scheduler of this round, with its module."""

    optimizer: Any
    scheduler: Any
    model: nn.Module
    client: Client


class OptimizerKeeper:
    """Carries optimisers and schedulers from round to round, although each round has a new module.

    Under ``keep_state`` all continues as in a plain loop, except for settings that the constructors now give another
    value than in the last round. These come from a schedule, the rule, population-based training, or code that reads
    the client. Otherwise only a scheduler that is longer than a round goes on; see ``Local.restart_scheduler``.

    Args:
        local: local training, with a torch optimiser.
    """

    def __init__(self, local: Local) -> None:
        codes = [each for each in (local.optimizer, local.scheduler) if isinstance(each, OwnCode)]
        self._local = local
        self._fields = repr([_numeric_fields(local.optimizer), _numeric_fields(local.scheduler)])
        self._takes_client = any(code.takes_client for code in codes)
        self._scheduler_takes_client = local.scheduler is not None and local.scheduler.takes_client
        self._has_schedule = isinstance(local.optimizer.lr, Schedule)
        is_needed = local.keep_state or local.may_continue_scheduler
        reached = walk_object_graph([code.code() for code in codes], direct_references) if is_needed else ()
        self._of_program = {id(value): value for _, value in reached}
        self._courses: dict[tuple[int, int | None], dict[str, Any]] = {}
        """The latest place of the scheduler in raysim's own loop, so that it need not take all its steps again."""

    def resume(self, made: Made, lr: float, kept: dict[str, Any]) -> None:
        """Let a new optimiser and scheduler continue those in ``kept``, if any, and note their settings there.

        Raises:
            ConfigError: they cannot continue.
        """
        if self._local.keep_state:
            self._resume_both(made, lr, kept)
        elif self._local.keeps_scheduler:
            self._resume_scheduler(made, kept.get("steps", 0), kept)
        elif self._local.may_continue_scheduler and made.client.round:
            self._move_scheduler_to_round(made)

    def keep(self, made: Made, steps: int, kept: dict[str, Any]) -> None:
        """Put what lasts into ``kept``, with the scheduler's steps in all rounds so far."""
        local = self._local
        if not (local.keep_state or local.keeps_scheduler):
            return
        if "restarts" not in kept:  # the first round shows it
            kept["restarts"] = local.may_continue_scheduler and self._is_short(made, steps, kept)
        kept["steps"] = 0 if kept["restarts"] else steps
        if local.keep_state:
            scheduler = None if kept["restarts"] else made.scheduler
            kept[SNAPSHOT] = take_snapshot([made.optimizer, scheduler], made.model, self._shared(made.client))
        elif not kept["restarts"]:
            kept[SNAPSHOT] = self._snapshot_of_scheduler(made)

    def _is_short(self, made: Made, steps: int, kept: dict[str, Any]) -> bool:
        """Return whether the scheduler was made for one round, after the steps of one."""
        if kept["made"]["scheduler"].get("last_epoch", 0) > 0:  # the user's code has put it in its place
            return True
        rates = (group.get("lr", 1) for group in made.optimizer.param_groups)
        return is_short(made.scheduler, steps, self._scheduler_takes_client, rates)

    def _resume_both(self, made: Made, lr: float, kept: dict[str, Any]) -> None:
        optimizer, scheduler = made.optimizer, made.scheduler
        before, now = kept.get("made"), _settings(optimizer, scheduler)
        has_new_fields = kept.get("settings", self._fields) != self._fields
        follows = has_new_fields or self._takes_client or kept.get("lr") != repr(lr)
        sizes = [len(group["params"]) for group in optimizer.param_groups]
        if kept.get("sizes", sizes) != sizes:
            raise ConfigError(
                "Local.optimizer holds other parameters than in the client's last round, so it cannot continue. Give "
                "it the same in every round, also frozen ones, or set keep_state=False."
            )
        kept.update(made=now, settings=self._fields, lr=repr(lr), sizes=sizes)
        if "optimizer" in kept:
            _load_state_dicts(optimizer, scheduler, kept)
        if before is None or SNAPSHOT not in kept:
            return
        # With new fields, the scheduler takes all its steps again, so that it is where these would have led.
        repeats = has_new_fields and scheduler is not None and not needs_argument(scheduler)
        if repeats:
            take_steps(scheduler, kept["steps"])
            now = _settings(optimizer, scheduler)
        scheduled = _SCHEDULED if kept["restarts"] else ("lr",) if repeats or self._has_schedule else ()
        restore_snapshot(kept[SNAPSHOT], [optimizer, scheduler], made.model, self._shared(made.client))
        for place, holder in _holders(optimizer, scheduler).items():
            is_group = place.isdigit()
            for name, value in now.get(place, {}).items():
                is_new = value != before.get(place, {}).get(name)
                if (is_group and name in scheduled) or (is_new and (is_group or follows)):
                    holder[name] = value

    def _resume_scheduler(self, made: Made, steps: int, kept: dict[str, Any]) -> None:
        """Bring a new scheduler to its place after so many steps, from the one in ``kept`` if that is on the way."""
        settings, done = _settings(made.optimizer, made.scheduler), 0
        if SNAPSHOT in kept and kept["made"] == settings and kept["steps"] <= steps:
            self._restore_scheduler(made, kept[SNAPSHOT])
            done = kept["steps"]
        kept["made"] = settings
        if not needs_argument(made.scheduler):
            take_steps(made.scheduler, steps - done)

    def _move_scheduler_to_round(self, made: Made) -> None:
        """Count the steps of all earlier rounds, also of those that the client has missed. So clients keep nothing."""
        client = made.client
        steps = self._local.steps or client.steps
        course = self._courses.setdefault((steps, client.id if self._takes_client else None), {})
        if "restarts" not in course:
            first = copy.deepcopy(self._snapshot_of_scheduler(made))
            self._resume_scheduler(made, steps, course)
            course["restarts"] = self._is_short(made, max(steps, client.steps), course)
            self._restore_scheduler(made, first)
        if not course["restarts"]:
            self._resume_scheduler(made, client.round * steps, course)
            course.update(
                {SNAPSHOT: copy.deepcopy(self._snapshot_of_scheduler(made)), "steps": client.round * steps}
            )

    def _snapshot_of_scheduler(self, made: Made) -> Snapshot:
        groups = made.optimizer.param_groups
        values = [{name: group[name] for name in _SCHEDULED if name in group} for group in groups]
        return take_snapshot([made.scheduler, values], made.model, self._shared_with_optimizer(made))

    def _restore_scheduler(self, made: Made, snapshot: Snapshot) -> None:
        values: list[dict[str, Any]] = []
        restore_snapshot(snapshot, [made.scheduler, values], made.model, self._shared_with_optimizer(made))
        for group, scheduled in zip(made.optimizer.param_groups, values, strict=False):
            group.update(scheduled)

    def _shared_with_optimizer(self, made: Made) -> set[int]:
        groups = made.optimizer.param_groups
        return self._shared(made.client) | set(map(id, (made.optimizer, groups, *groups)))

    def _shared(self, client: Client) -> set[int]:
        """Return the ids of what an optimiser may refer to without owning it."""
        of_client = (value for _, value in walk_object_graph(client.state, direct_references))
        return {*self._of_program, id(client), *map(id, of_client)}


def needs_argument(scheduler: Any) -> bool:
    """Return whether a scheduler's step must be told something, such as a loss or the epoch."""
    try:
        inspect.signature(scheduler.step).bind()
    except TypeError:
        return True
    return False


def take_steps(scheduler: Any, steps: int) -> None:
    """Advance a scheduler without training."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # that it steps before the optimiser
        for _ in range(steps):
            take_step(scheduler)


def take_step(scheduler: Any) -> None:
    """Advance a scheduler by one step.

    Raises:
        ConfigError: it has no more steps.
    """
    try:
        scheduler.step()
    except (ValueError, IndexError) as error:
        raise ConfigError(
            f"Local.scheduler cannot take another step: {str(error).rstrip('.')}. Make it as long as all rounds "
            "together. To begin it again in each round, set keep_state=False and restart_scheduler='unless kept'."
        ) from error


def _holders(optimizer: Any, scheduler: Any) -> dict[str, dict[str, Any]]:
    """Return the dictionaries in which constructors leave their settings. Groups go by their numbers."""
    groups = {str(k): group for k, group in enumerate(optimizer.param_groups)}
    others = {"optimizer": optimizer, "scheduler": scheduler}
    attributes = {place: getattr(each, "__dict__", {}) for place, each in others.items()}
    return groups | attributes | {"defaults": getattr(optimizer, "defaults", {})}


def _settings(optimizer: Any, scheduler: Any) -> dict[str, dict[str, Any]]:
    return {
        place: {name: copy.copy(value) for name, value in holder.items() if _is_setting(value)}
        for place, holder in _holders(optimizer, scheduler).items()
    }


def _is_setting(value: Any) -> bool:
    is_plain = lambda each: each is None or type(each) in (bool, int, float, str, np.float64)
    return is_plain(value) or (type(value) in (tuple, list) and all(map(is_plain, value)))


def _numeric_fields(part: Any) -> list[Any]:
    """Return those of a part's fields that are numbers, or lists of them."""
    is_number = lambda value: isinstance(value, (int, float))
    values = vars(part).values() if part is not None else ()
    return [v for v in values if is_number(v) or (isinstance(v, tuple) and all(map(is_number, v)))]


def _load_state_dicts(optimizer: Any, scheduler: Any, kept: dict[str, Any]) -> None:
    """Continue from a checkpoint of format 10 or earlier, whose last rate holds only under a scheduler."""
    rates = [group.get("lr") for group in optimizer.param_groups]
    optimizer.load_state_dict(kept.pop("optimizer"))
    if scheduler is not None:
        scheduler.load_state_dict(kept.pop("scheduler"))
    for group, rate in zip(optimizer.param_groups, rates, strict=True):
        if scheduler is None and rate is not None:
            group["lr"] = rate

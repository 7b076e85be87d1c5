"""Run a sweep through Ray Tune: place its trials, choose their values, and resume them."""

from __future__ import annotations

import contextlib
import json
import logging
import math
import os
import shutil
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import ray
from ray import tune
from ray.tune.schedulers import (
    TrialScheduler,
)

from raysim.core.cores import cores
from raysim.core.placement import Placement
from raysim.core.plugin import ConfigError
from raysim.files.file_systems import reason
from raysim.runtime.actors import waiting_actors
from raysim.runtime.actors.transport import carried
from raysim.runtime.cluster import capacity, driver_node, placement_groups, reserving
from raysim.stored import storage

from ..definition import SweepDefinition
from ..earlier_runs import warn_of_earlier
from ..progress import Watch
from ..ranking import number
from ..records import Run, group_by_trial
from ..spaces import Range, share
from .callbacks import Keep, Recorder, Refusal, Sink, listening
from .judging import JUDGED, AshaByRound, MedianByRound, objective, scheduler_values, worst
from .recovery import LastingPBT, recovering
from .schedulers import PBT, Asha, Median, tenth
from .supervision import Supervisor
from .trainable import SweepTrial, identity, values_of


def resources(definition: SweepDefinition) -> Any:
    """Return what a trial reserves: part of this machine, or bundles for its driver, an empty one, and its actors."""
    place = definition.base.placement
    if place.actors == 0:
        return tune.PlacementGroupFactory([{"CPU": float(place.process_cpus), "GPU": definition.block.gpus}])
    seeds = 1 if definition.apart else len(definition.seeds)
    return tune.PlacementGroupFactory([{}, *(placement_groups.bundles(place) * seeds)])


def joined(definition: SweepDefinition) -> None:
    """Join the sweep's cluster, or start Ray on this machine.

    Raises:
        ConfigError: no trial could ever be placed, or Ray does not start.
    """
    place = definition.base.placement
    if not ray.is_initialized() and place.address is None:  # Ray would start with as many as are requested
        require_room(definition, [{"CPU": float(cores()), "GPU": math.inf}], "this machine")
    try:
        placement_groups.connect(place)
        waiting_actors.release()
    except (RuntimeError, OSError) as error:  # includes its timeouts
        raise ConfigError(
            f"Ray does not start ({' '.join(str(error).split())}). See: raysim doctor"
        ) from None
    most = capacity.growth()
    if most is None:
        require_room(definition, [dict(node) for node in capacity.nodes()], "the cluster")
        return
    needs = f"A trial of this sweep needs {capacity.shown(_bundles(definition))} ({_needs(definition)})"
    reserving.require_possible(
        _bundles(definition),
        lambda _: (
            f"{needs}. The cluster {most}, but its types of nodes cannot hold that. Use fewer resources."
        ),
    )


def _bundles(definition: SweepDefinition) -> list[capacity.Bundle]:
    """The bundles of a trial that reserve something, the largest first."""
    return sorted(filter(None, resources(definition).bundles), key=lambda bundle: -sum(bundle.values()))


def require_room(definition: SweepDefinition, nodes: list[dict[str, float]], where: str) -> None:
    """Refuse trials that could never be placed, since they would wait forever.

    Args:
        definition: the sweep.
        nodes: resources of each node.
        where: name of the cluster for the message.

    Raises:
        ConfigError: the message gives the numbers.
    """
    bundles = _bundles(definition)
    for kind in ("GPU", "CPU"):
        need, have = (sum(b.get(kind, 0.0) for b in some) for some in (bundles, nodes))
        if need > have + 1e-9:
            raise ConfigError(
                f"A trial of this sweep needs {need:g} {kind}s ({_needs(definition)}), but {where} has {have:g}. "
                f"{_advice(definition.base.placement, kind, have)}"
            )
    for bundle in bundles:
        node = next((n for n in nodes if all(n.get(k, 0) >= v - 1e-9 for k, v in bundle.items())), None)
        if node is None:
            raise ConfigError(
                f"A trial of this sweep needs {len(bundles)} bundles such as {bundle} ({_needs(definition)}), "
                "and no node has room for the last of them. Use fewer actors, or fewer resources for each."
            )
        for kind, amount in bundle.items():
            node[kind] -= amount


def _needs(definition: SweepDefinition) -> str:
    place = definition.base.placement
    if not place.actors:
        return f"placement.threads={place.process_cpus}, sweep.gpus={definition.block.gpus:g}"
    text = f"{place.actors} actors with cpus_per_actor={place.cpus_per_actor:g}"
    text += f" and gpus_per_actor={place.gpus_per_actor:g}" if place.gpus_per_actor else ""
    together = "" if definition.apart else f" for each of {len(definition.seeds)} seeds, which run together"
    return text + (together if len(definition.seeds) > 1 else "")


def _advice(place: Placement, kind: str, have: float) -> str:
    if not place.actors:
        return "Use less, or join a larger cluster (placement.address)."
    if kind == "GPU" and have == 0:
        return "Leave gpus_per_actor at 0 to run on CPUs, or join a cluster with GPUs (placement.address)."
    field = "cpus_per_actor" if kind == "CPU" else "gpus_per_actor"
    return f"Use fewer actors, a smaller {field}, or 0 actors to compute in the trial's own process."


def _scheduler(definition: SweepDefinition) -> TrialScheduler | None:
    rounds, how = definition.base.rounds, definition.scheduler
    if isinstance(how, Asha):
        grace = min(tenth(how.grace, rounds), rounds)
        return AshaByRound("round", max_t=rounds, grace_period=grace, reduction_factor=how.reduction)
    if isinstance(how, Median):
        return MedianByRound("round", grace_period=tenth(how.grace, rounds))
    if isinstance(how, PBT):
        return LastingPBT(
            "round",
            perturbation_interval=tenth(how.every, rounds),
            quantile_fraction=how.share,
            custom_explore_fn=Explorer(definition, how),
            synch=True,  # otherwise short trials would end before the last one starts
        )
    return None


class Explorer:
    """Changes the values of a trial in population-based training: draws them again, or moves them a little.

    Args:
        definition: the sweep.
        how: the sweep's scheduler.
    """

    def __init__(self, definition: SweepDefinition, how: PBT) -> None:
        self.spaces, self.seed, self.how, self.calls = definition.spaces, definition.block.seed, how, 0

    def __call__(self, config: dict[str, Any]) -> dict[str, Any]:
        """Return another configuration near this one."""
        self.calls += 1
        point = dict(config["point"])
        for path, space in self.spaces.items():
            redraw, which = (share(self.seed, f"{word}/{path}", self.calls) for word in ("resample", "which"))
            if redraw < self.how.resample:
                point[path] = space.draw(which)
            elif isinstance(space, Range):
                point[path] = space.rounded(point[path] * self.how.factors[int(which * 2)])
            else:
                point[path] = _neighbour(space.every(), point[path], 1 if which < 0.5 else -1)
        return config | {"point": point}


def _neighbour(values: list[Any], value: Any, step: int) -> Any:
    """Return the next value of a list, or the previous one at its end."""
    at = values.index(value)
    if not 0 <= at + step < len(values):
        step = -step
    return values[max(at + step, 0)] if len(values) > 1 else value


NAME = "tune"
"""Ray Tune's folder inside the sweep's."""
RECORDS = "records.sha256"
"""A file in it with the digest of the experiments that its checkpoints belong to. Releases up to 0.5.0 wrote none."""
_PENDING = "TUNE_MAX_PENDING_TRIALS_PG"


def run(
    definition: SweepDefinition, folder: Path, kept: list[Run], keep: Keep, watch: Watch, digest: str = ""
) -> None:
    """Run the remaining runs of a sweep.

    Ray Tune resumes its trials from its last snapshot, at most about ten seconds old; the results of trials that have
    ended since are taken from the sweep's own records.

    Args:
        definition: the sweep.
        folder: folder of the sweep.
        kept: runs that have ended; ``keep`` adds to them.
        keep: called with each run that ends.
        watch: the progress display.
        digest: of the records of the sweep's configurations.

    Raises:
        ConfigError: the cluster cannot place a trial, or no run measures the metric.
        KeyboardInterrupt: on Ctrl-C.
    """
    warn_of_earlier(definition, kept)
    if _is_complete(definition, kept):
        return
    joined(definition)
    root = folder.resolve()
    if storage.text(root / NAME, RECORDS) not in (None, digest):
        shutil.rmtree(root / NAME)
    with driver_node.serving() as driver:
        if tune.Tuner.can_restore(str(root / NAME)):
            try:
                _fit(definition, root, kept, keep, watch, driver)
            except _NotRestored as error:
                watch.warn(
                    f"Ray Tune cannot resume from {root / NAME}: {error}. Finished runs are not repeated; others start "
                    "again."
                )
            else:
                if (
                    len(kept) >= definition.total
                ):  # else the snapshot has trials as ended that were never stored
                    return
            shutil.rmtree(root / NAME, ignore_errors=True)
        (root / NAME).mkdir(exist_ok=True)
        storage.write(root / NAME / RECORDS, digest)
        _fit(definition, root, kept, keep, watch, driver)


def _is_complete(definition: SweepDefinition, kept: list[Run]) -> bool:
    """Return whether all runs have ended. A search may hold more configurations than it is asked for."""
    groups = group_by_trial(kept).values()
    ended = [sum(run.status != "failed" for run in runs) for runs in groups]
    return sum(ended) >= definition.total and all(count == len(definition.seeds) for count in ended)


class _NotRestored(Exception):
    """Ray Tune's snapshot is damaged, or of another release of Ray."""


def _fit(
    definition: SweepDefinition,
    root: Path,
    kept: list[Run],
    keep: Keep,
    watch: Watch,
    driver: driver_node.DriverNode,
) -> None:
    """Run Ray Tune's loop, from its snapshot if there is one."""
    seconds = definition.base.placement.wait
    wait = reserving.Wait(_bundles(definition), seconds, watch.say, "A trial of this sweep")
    supervisor = Supervisor(wait, definition.block.concurrent)
    sink = Sink(definition, kept, keep, watch, supervisor)
    made = trainable(definition, kept, driver)
    path = str(root / NAME)
    restored = tune.Tuner.can_restore(path)
    try:
        with (
            _quiet(),
            _tune_options(definition),
            listening(sink),
            recovering(sink.continues),
            supervisor.supervising(),
        ):
            if restored:
                tune.Tuner.restore(path, made, resume_unfinished=True, restart_errored=True).fit()
            else:
                _tuner(definition, root, kept, made).fit()
    except Exception as error:
        if supervisor.stopping:  # the signal has ended Ray too
            raise KeyboardInterrupt from error
        if restored and not supervisor.stepped:
            raise _NotRestored(reason(error)) from error
        raise
    if sink.refused and not sink.known:  # there is nothing to resume
        shutil.rmtree(path, ignore_errors=True)
    if sink.refused:
        raise ConfigError(sink.refused)
    if supervisor.error:
        raise supervisor.error
    if supervisor.stopping:
        raise KeyboardInterrupt


def trainable(
    definition: SweepDefinition, kept: list[Run] | None = None, driver: driver_node.DriverNode | None = None
) -> type[tune.Trainable]:
    """Return the trainable for ``tune.Tuner.restore`` with the folder ``tune`` of a sweep.

    Args:
        definition: the sweep, from ``SweepDefinition.from_yaml`` of its sweep.yaml.
        kept: runs that have ended, which are not repeated.
        driver: the node with that folder and the data; None if every node has them.
    """
    ended = {} if definition.revives else _ended(definition, kept or [])
    parameters = {"definition": carried(definition), "ended": ended, "driver": driver}
    parameters |= {"begun": _begun(definition, kept or []), "working_folder": os.getcwd()}
    return tune.with_resources(tune.with_parameters(SweepTrial, **parameters), resources(definition))


def _units(definition: SweepDefinition, ended: Collection[str]) -> list[dict[str, Any]]:
    """Configurations as Ray Tune gets them."""
    together = ",".join(map(str, definition.seeds))
    seeds = [str(seed) for seed in definition.seeds] if definition.apart else [together]
    units = [{"trial": i, "seeds": s} | point for s in seeds for i, point in enumerate(definition.points)]
    if not isinstance(definition.scheduler, (Asha, Median)):
        return units
    # A trial is stopped only if earlier ones were better, so a grid in rising order would run nearly to its end.
    place = lambda unit: share(definition.block.seed, f"order/{json.dumps(values_of(unit))}", 0)
    return sorted(units, key=lambda unit: (identity(unit) not in ended, place(unit)))


def _search(definition: SweepDefinition, kept: list[Run]) -> tuple[Any, int]:
    """Return Optuna's search, and the number of trials that it is to propose."""
    from .search import Search  # imports Optuna

    ended = _ended(definition, kept)
    known = [(result["values"], result["objective"]) for result in ended.values()]
    begun = {json.dumps(run.values): run.values for run in kept}
    first = [point for name, point in begun.items() if name not in ended]
    return Search(definition, known, first), max(
        definition.total // len(definition.seeds) - len(known), len(first)
    )


def _tuner(
    definition: SweepDefinition, root: Path, kept: list[Run], made: type[tune.Trainable]
) -> tune.Tuner:
    """A new tuner of a trainable."""
    if definition.points:
        search, samples = None, 1
        point = tune.grid_search(_units(definition, _ended(definition, kept)))
    else:
        search, samples = _search(definition, kept)
        point = {"trial": -1, "seeds": ",".join(map(str, definition.seeds))}
    config = tune.TuneConfig(
        metric="objective",
        mode=definition.mode,
        num_samples=samples,
        scheduler=_scheduler(definition),
        search_alg=search,
        max_concurrent_trials=None if definition.revives else definition.block.concurrent,
        reuse_actors=True,
        trial_dirname_creator=folder_name,
    )
    run_config = tune.RunConfig(
        name=NAME,
        storage_path=str(root),
        verbose=0,
        callbacks=[Recorder()],
        stop=Refusal(),
        checkpoint_config=tune.CheckpointConfig(
            num_to_keep=4
            if definition.revives
            else 1,  # other trials may be about to continue from earlier ones
            checkpoint_frequency=max(1, definition.block.reports // 4),
            checkpoint_at_end=True,
        ),
    )
    return tune.Tuner(made, param_space={"point": point}, tune_config=config, run_config=run_config)


def folder_name(trial: Any) -> str:
    """Return a short name for a trial's folder."""
    point = trial.config["point"]
    number = point["trial"] if point["trial"] >= 0 else trial.trial_id
    first, *others = str(point["seeds"]).split(",")
    return f"{number}-seed-{first}" + (f"-to-{others[-1]}" if others else "")


@contextlib.contextmanager
def _quiet() -> Iterator[None]:
    """Turn off the tables and tracebacks of Ray Tune, which this package prints itself."""
    loggers = [logging.getLogger(name) for name in ("ray.tune", "ray.train", "ray.air")]
    levels = [logger.level for logger in loggers]
    for logger in loggers:
        logger.setLevel(logging.CRITICAL)
    try:
        # Its usage statistics would import MLflow and W&B, which takes seconds.
        with mock.patch("ray.air._internal.usage.tag_callbacks", create=True):
            yield
    finally:
        for logger, level in zip(loggers, levels, strict=True):
            logger.setLevel(level)


@contextlib.contextmanager
def _tune_options(definition: SweepDefinition) -> Iterator[None]:
    """Set the options that Ray Tune reads from the environment."""
    options = {"RAY_AIR_NEW_OUTPUT": "0", "RAY_CHDIR_TO_TRIAL_DIR": "0"}
    if (
        not definition.points and _PENDING not in os.environ
    ):  # else a search has one trial that waits for room
        options[_PENDING] = str(definition.block.concurrent or definition.samples)
    before = {name: os.environ[name] for name in options if name in os.environ}
    os.environ.update(options)
    try:
        yield
    finally:
        for name in options:
            os.environ.pop(name, None)
        os.environ.update(before)


def _ended(definition: SweepDefinition, kept: list[Run]) -> dict[str, dict[str, Any]]:
    """The last result of each trial whose runs have all ended, by its identity."""
    results = {}
    for trial, runs in group_by_trial(run for run in kept if run.status != "failed").items():
        groups = (
            [[run] for run in runs]
            if definition.apart
            else [runs]
            if len(runs) >= len(definition.seeds)
            else []
        )
        for group in groups:
            number = trial if definition.block.search == "random" else -1
            seeds = ",".join(str(run.seed) for run in sorted(group, key=lambda run: run.seed))
            point = {"trial": number, "seeds": seeds} | group[0].values
            results[identity(point)] = _last(definition, group)
    return results


def _begun(definition: SweepDefinition, kept: list[Run]) -> dict[str, dict[int, list[Any]]]:
    """The rows by seed of each configuration whose seeds train together, and that lacks some of them."""
    if definition.apart or definition.revives:
        return {}
    groups = group_by_trial(run for run in kept if run.status in ("finished", "diverged")).values()
    partial = [runs for runs in groups if len(runs) < len(definition.seeds)]
    return {
        json.dumps(runs[0].values, sort_keys=True): {run.seed: run.rows for run in runs} for runs in partial
    }


def _last(definition: SweepDefinition, runs: list[Run]) -> dict[str, Any]:
    """The last result of a trial, from its runs."""
    curves, round = [run.rows for run in runs], max(run.round for run in runs)
    statuses = {run.status for run in runs}
    status = next(status for status in ("diverged", "stopped", "finished") if status in statuses)
    return {
        "values": runs[0].values,
        "round": round,
        "objective": worst(definition) if status == "diverged" else objective(curves, definition),
        **({JUDGED: scheduler_values(curves, definition, status, round)} if definition.scheduler else {}),
        "loss": math.fsum(number(run.rows[-1], "loss") for run in runs) / len(runs),
        "status": "known",
        "done": True,
        "rows": "{}",
        "whole": False,
        "history": "[]",
        "warnings": "[]",
    }

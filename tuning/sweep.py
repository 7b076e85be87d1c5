"""Sweeps: run an experiment over values of its hyperparameters, with several seeds each, and write the best one.

>>> import raysim as rs
>>> from raysim.tuning import sweep
>>> experiment = rs.Simulation(
...     data=rs.data.Digits(), partition=rs.partitions.IID(clients=4), model=rs.models.Linear(),
...     local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=8), rounds=2,
... )
>>> found = sweep(experiment, {"local.optimizer.lr": [0.01, 0.1]}, folder=None)
>>> found.best().local.optimizer.lr
0.1
"""

from __future__ import annotations

import contextlib
import itertools
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from raysim._coordinator.replay.judging import StaleRuns
from raysim._core.common.name_hints import with_argument_hints
from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.plugin import ConfigError, shown
from raysim._experiment.config.override_search_spaces import read_yaml_with_overrides
from raysim._experiment.config.yaml_text import read_text
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage.input_digests import DigestCache

from .results.best_configuration import NoBest as NoBest
from .sweeps.definition import SweepDefinition
from .sweeps.sweep_config import parse_sweep_config
from .sweeps.sweep_without_variants import ROOT, Sweep as Sweep
from .variants import build_variant_sweeps
from .variants.variant_sweep import VariantSweep


@with_argument_hints
def sweep(
    experiment: Simulation | str | Path,
    over: dict[str, Any] | Sequence[str] | None = None,
    *,
    overrides: list[str] | None = None,
    folder: str | Path | None = "auto",
    resume: bool = False,
    fresh: bool = False,
    progress: bool | None = None,
    tell: Callable[[str], Any] | None = None,
    **options: Any,
) -> Any:
    """Run an experiment over values of its hyper-parameters.

    Args:
        experiment: an experiment, or a YAML file with a block ``sweep``.
        over: search spaces by dotted field path, as in YAML: ``{"local.optimizer.lr": {"log_uniform": [1e-3, 1]}}``,
            or Ray Tune's, such as ``tune.loguniform(1e-3, 1)``; or paths, for ranges around the experiment's values.
        overrides: changes to the file, as ``dotted.path=value``.
        folder: folder to write, a path or a URL; "auto" is ``runs/sweeps/<name>``, or ``<name>-2`` and so on if that
            holds a sweep of another experiment; None writes nothing. A sweep on a disk goes on in its folder, possibly
            with other values, seeds or samples. Finished runs are not repeated.
        resume: the folder must hold the sweep already. Only with this does a sweep go on at a URL, or start all runs
            again for more rounds.
        fresh: remove the sweep in that folder first; with "auto", this experiment's, or else that in
            ``runs/sweeps/<name>``.
        progress: True shows the progress and prints notices; False shows nothing. None shows the progress in a
            terminal or notebook, unless ``tell`` is given.
        tell: called with each line instead of printing it.
        **options: the other fields of the block ``sweep``: metric, mode, seeds, variants, ... ``search`` and
            ``scheduler`` also take Ray Tune's objects. A ``metric`` of such an object becomes the sweep's. The folder
            records only the object's class, so resume such a sweep from Python.

    Returns:
        The ``Sweep`` with its runs; with variants, a ``VariantSweep``.

    Raises:
        ConfigError: the message names the field, the value given and the values allowed.
        KeyboardInterrupt: on Ctrl-C; the next call continues the sweep.
    """

    def run_in(place: str | Path | None) -> Sweep | VariantSweep:
        prepared = _prepare(experiment, over, overrides, options, place)
        return prepared.run(resume=resume, fresh=fresh, progress=progress, tell=tell)

    if folder != "auto" or not isinstance(experiment, Simulation):
        return run_in(folder)
    # Experiments without a name all get the same folder, though they may have nothing in common.
    name = experiment.name or "sweep"
    if resume or fresh:
        numbered = (
            each for each in sorted(ROOT.glob("*-*")) if re.fullmatch(rf"{re.escape(name)}-\d+", each.name)
        )
        is_own = lambda place: _is_stored(_prepare(experiment, over, overrides, options, place))
        return run_in(next(filter(is_own, numbered), folder))
    places = itertools.chain([folder], (ROOT / f"{name}-{number}" for number in itertools.count(2)))
    while True:
        with contextlib.suppress(StaleRuns):
            return run_in(next(places))


def _is_stored(found: Sweep | VariantSweep) -> bool:
    """Return whether a sweep's folder holds a sweep of its experiments."""
    if not found.exists:
        return False
    if isinstance(found, VariantSweep):
        found.locate()
    sweeps = found.variants.values() if isinstance(found, VariantSweep) else [found]
    digests = DigestCache()
    return all(each.folder and each.is_stored_in(each.folder, digests) for each in sweeps)


def _prepare(
    experiment: Simulation | str | Path,
    over: dict[str, Any] | Sequence[str] | None,
    overrides: list[str] | None,
    options: dict[str, Any],
    folder: str | Path | None,
) -> Sweep | VariantSweep:
    if not isinstance(experiment, Simulation):
        path = _checked_sweep_file(experiment, over, options)
        return sweep_from_yaml(read_text(path, "The sweep"), overrides, folder, path)
    if options.get("variants"):
        definitions = build_variant_sweeps.variants_from_experiment(experiment, {"over": over, **options})
        return VariantSweep(experiment.name or "sweep", definitions, folder)
    return Sweep(plan_of(experiment, over, overrides, options), folder)


def sweep_from_yaml(
    text: str, overrides: list[str] | None, folder: str | Path | None, file: Path | None = None
) -> Sweep | VariantSweep:
    """Return the sweep in a YAML text, not yet run; ``file`` gives its name and resolves its relative paths."""
    name, parent = (file.stem, file.parent) if file else ("", None)
    block = read_yaml_with_overrides(text, overrides or []).get("sweep")
    if isinstance(block, dict) and block.get("variants"):
        return VariantSweep(
            *build_variant_sweeps.variants_from_yaml(text, overrides or [], name, parent), folder
        )
    return Sweep(SweepDefinition.from_yaml(text, overrides, name, parent), folder)


def plan_of(
    experiment: Simulation | str | Path,
    over: dict[str, Any] | Sequence[str] | None,
    overrides: list[str] | None,
    options: dict[str, Any],
) -> SweepDefinition:
    """Return the ``SweepDefinition`` for the arguments of ``sweep``, which must have no variants."""
    if not isinstance(experiment, Simulation):
        path = _checked_sweep_file(experiment, over, options)
        return SweepDefinition.from_yaml(read_text(path, "The sweep"), overrides, path.stem, path.parent)
    if over is None and options.get("search") != "adaptive":
        raise ConfigError(
            "Say what to vary: sweep(experiment, {'local.optimizer.lr': {'log_uniform': [1e-3, 1]}}). Or pass "
            "search='adaptive', which tunes the learning rate and what the rule declares."
        )
    return SweepDefinition(experiment, parse_sweep_config({"over": over, **options}))


def _checked_sweep_file(experiment: Any, over: Any, options: dict[str, Any]) -> Path:
    if not isinstance(experiment, (str, Path)):
        raise ConfigError(
            f"experiment must be an experiment or a file that holds one, got {shown(experiment)}."
        )
    if over is not None or options:
        raise ConfigError("A file has its own block `sweep`: change it with overrides.")
    return expand_user_path(experiment)

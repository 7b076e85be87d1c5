"""Resume a sweep, possibly with other values, seeds, samples or more rounds, reusing finished runs that still fit."""

from __future__ import annotations

import json
import warnings
from dataclasses import replace
from pathlib import Path
from typing import Any

from raysim import spec
from raysim.core.interfaces import Data, DataError
from raysim.core.plugin import ConfigError
from raysim.data.earlier_text import FAULTS, earlier_readings
from raysim.files.file_paths import absolute, moved
from raysim.runtime.folder.reader_corrections import misread
from raysim.stored import origin
from raysim.stored.manifest import FORMAT
from raysim.stored.moved_files import is_there
from raysim.stored.origin import of_files
from raysim.user_code.header import changed_code, missing

from .definition import SweepConfig, SweepDefinition, read_block
from .records import Run
from .spaces import Listed, label
from .sweep_folder import DATA, OWNERS, SHORTER

_FREE = (*origin.FREE, "checkpoint_every", "seed")
"""Fields of the experiment that do not affect any run; each run has its own seed."""

_RANKING = ("scheduler", "metric", "mode", "at")
"""Fields of the block that decide which trials a scheduler stops."""


def fitting(
    there: str, text: str, definition: SweepDefinition, runs: list[Run], folder: Path | str
) -> list[Run] | None:
    """Return the runs of a recorded sweep that another sweep can reuse; None if both are the same sweep.

    Runs are renumbered by the new configurations. A run that is not needed gets a negative number and is kept, since a
    later change may need it again. With more rounds, only runs that diverged count: a sweep keeps metrics and no
    models, so the others start again.

    Args:
        there: the recorded sweep.yaml.
        text: sweep.yaml of the new sweep.
        definition: the new sweep.
        runs: runs that have ended.
        folder: the sweep's folder.

    Raises:
        ConfigError: a difference affects every run; the message has its path and both values.
    """
    old = None if missing(there) else SweepDefinition.stored(there, folder)
    if old is not None:
        old.base = absolute(moved(old.base, definition.base))
    longer = _require_same(there, text, old, definition, folder)
    _require_same_data(there, text, definition, runs, folder)
    written = _written_block(there)
    was = written and (old or definition).resolved(written)
    if old is not None:
        same = _same_values(old, definition) and _block(old) == _block(definition)
        ranked = _ranking(old) == _ranking(definition)
    else:
        now = _written_block(text)
        same = was is not None and was == now
        ranked = was is None or all(getattr(was, name) == getattr(now, name) for name in _RANKING)
    if written and was and was.columns != written.columns:
        warnings.warn(
            f"An earlier release of raysim ranked the sweep in {folder} by {' at '.join(written.columns)}, of the "
            f"server's model. It now ranks by {' at '.join(was.columns)}, so the best may change. What a scheduler or "
            "a search has decided stays, unless you use --fresh (in Python: fresh=True).",
            stacklevel=2,
        )
        same = same and not definition.apart  # sweep.yaml is rewritten, unless that would lose their state
    if same and not longer:
        return None
    if definition.revives or (old and old.revives):
        change = longer or _first_of_block(old, definition)
        raise ConfigError(
            f"The sweep in {folder} differs: {change}. The scheduler pbt trains all configurations together, so they "
            "cannot be changed later. Choose another --folder."
        )
    counts = {"finished", "diverged", "stopped"} if ranked else {"finished", "diverged"}
    if longer:
        warnings.warn(
            f"In {folder}, {longer}: finished runs start again, because a sweep keeps no models. {SHORTER} has their "
            "metrics so far.",
            stacklevel=2,
        )
        counts = {"diverged"}
    return _numbered([run for run in runs if run.status in counts], old or definition, definition)


def _same_values(old: SweepDefinition, new: SweepDefinition) -> bool:
    return old.points == new.points if new.points else old.spaces == new.spaces


def _block(definition: SweepDefinition) -> dict[str, Any]:
    """The block without its values."""
    block = {name: value for name, value in vars(definition.block).items() if name != "over"}
    return block | {"scheduler": definition.scheduler, "mode": definition.mode, "seeds": definition.seeds}


def _written_block(text: str) -> SweepConfig | None:
    """The block of an experiment with parts that exist only in Python; the first release wrote none."""
    tree = spec.read_yaml(text)
    return read_block(tree["sweep"]) if tree and "sweep" in tree else None


def _ranking(definition: SweepDefinition) -> list[Any]:
    return [_block(definition)[name] for name in _RANKING]


def _first_of_block(old: SweepDefinition | None, definition: SweepDefinition) -> str:
    was, now = _block(old) if old else {}, _block(definition)
    return next((f"{n} was {was.get(n)}, and is {now[n]} now" for n in now if was.get(n) != now[n]), "over")


def _require_same(
    there: str, text: str, old: SweepDefinition | None, definition: SweepDefinition, folder: Path | str
) -> str:
    """Refuse a different experiment or code. Return a description of the added rounds, or ""."""
    varied = {path for sweep in (old, definition) if sweep for path in sweep.spaces}
    free = lambda path: (
        path in (*_FREE, *varied) or path.startswith(tuple(f"{p}." for p in (*_FREE, *varied)))
    )
    longer = ""
    for difference in _differences(there, old, definition):
        if (
            difference.path == "rounds"
            and isinstance(difference.was, int)
            and difference.was < difference.now
        ):
            longer = longer or str(difference)
        elif not free(difference.path) and not _is_move(difference, there, definition):
            raise ConfigError(
                f"{folder} holds another sweep: {difference}, so none of its runs fits. Undo the change; start again "
                "with --fresh; or choose another --folder."
            )
    for part in changed_code(there, text):
        if not free(part):
            raise ConfigError(
                f"The code of {part}, or something that it uses, has changed since the sweep in {folder} started. "
                "Restore it, or choose another --folder."
            )
    return "" if "rounds" in varied else longer


def _is_move(difference: spec.Difference, there: str, definition: SweepDefinition) -> bool:
    """Return whether a file has only another path, and digests can tell whether it is the same."""
    if not origin.is_move(*difference, origin.data_paths(definition.base)):
        return False
    return bool(_digests(there, OWNERS) or (_digests(there, DATA) and not is_there(difference.was)))


def _digests(text: str, prefix: str) -> list[str]:
    return [
        word for line in text.splitlines() if line.startswith(prefix) for word in line[len(prefix) :].split()
    ]


def _require_same_data(
    there: str, text: str, definition: SweepDefinition, runs: list[Run], folder: Path | str
) -> None:
    """Refuse changed data files; a corrected reader is a warning. The first release wrote no digests."""
    if all(_digests(there, prefix) in ([], _digests(text, prefix)) for prefix in (DATA, OWNERS)):
        return
    was = _digests(there, DATA)
    if was and was[1:] == _digests(text, DATA)[1:] and not _digests(there, OWNERS):
        format = min((run.format for run in runs), default=FORMAT)
        if _warn_if_misread(definition.base.data, was[0], format, folder):
            return
    raise ConfigError(
        f"The data files of the sweep in {folder} have changed since it started. Restore them, or choose another "
        "--folder."
    )


def _warn_if_misread(data: Data, digest: str, format: int, folder: Path | str) -> bool:
    """Return whether a corrected reader explains that runs of this format recorded another digest, and warn if so."""
    texts = [origin.FileDigests.of(read).examples for read in earlier_readings(data)]
    fault = FAULTS if digest in texts else misread(data, format)
    if fault:
        warnings.warn(
            f"An earlier release of raysim began the sweep in {folder}, with other data than this release reads. If "
            f"the files are unchanged, that release misread them ({fault}). New runs get the corrected data; compute "
            "all again with --fresh (in Python: fresh=True).",
            stacklevel=3,
        )
    return bool(fault)


def _differences(
    there: str, old: SweepDefinition | None, definition: SweepDefinition
) -> list[spec.Difference]:
    if old is not None:
        return spec.changes_since(old.base, definition.base)
    tree = spec.read_yaml(there)
    if tree:
        return spec.changes_since({n: v for n, v in tree.items() if n != "sweep"}, definition.base)
    if f"# over: {sorted(definition.spaces)}" not in there:
        return [spec.Difference("sweep.over", there.strip(), sorted(definition.spaces))]
    warnings.warn(  # release d55aaed wrote nothing more for experiments that exist only in Python
        "An early release of raysim began this sweep without recording its experiment, so it cannot be checked whether "
        "this is the same one.",
        stacklevel=2,
    )
    return []


# ---- numbers of configurations ---------------------------------------------------------------------------------


def _numbered(runs: list[Run], old: SweepDefinition, new: SweepDefinition) -> list[Run]:
    """Runs with the numbers and values of the new configurations that are the same experiments."""
    heads = sorted({path.partition(".")[0] for sweep in (old, new) for path in sweep.spaces})
    places = {_print(new, point, heads): i for i, point in enumerate(new.points)}
    known: dict[str, int] = {}
    renumbered: dict[tuple[int, int], Run] = {}
    for run in runs:
        key = json.dumps(run.values)
        if key not in known:
            known[key] = _place(run, old, new, heads, places, len(known))
        place = known[key] if known[key] >= 0 and run.seed in new.seeds else -1 - len(renumbered)
        values = new.points[place] if place >= 0 and new.points else run.values
        renumbered[place, run.seed] = replace(run, trial=place, values=values)
    return list(renumbered.values())


def _place(
    run: Run,
    old: SweepDefinition,
    new: SweepDefinition,
    heads: list[str],
    places: dict[str | None, int],
    count: int,
) -> int:
    """The number of a run's configuration; -1 if the new sweep has none like it."""
    if new.points:
        made = _print(old, run.values, heads)
        if made is None and run.values in new.points:  # a file writes parts in lists differently than Python
            return new.points.index(run.values)
        return places.get(made, -1)
    inside = run.values.keys() == new.spaces.keys() and all(
        value in space.every() if isinstance(space, Listed) else space.low <= value <= space.high
        for value, space in ((run.values[path], space) for path, space in new.spaces.items())
    )
    return count if inside else -1


def _print(definition: SweepDefinition, point: dict[str, Any], heads: list[str]) -> str | None:
    """The varied parts of a configuration's experiment as text; None if it can no longer be built."""
    try:
        simulation = definition.simulation(point)
    except ConfigError:
        return None
    return origin.comparable_yaml({head: getattr(simulation, head) for head in heads})


# ---- data files that a sweep varies ----------------------------------------------------------------------------


class VariedFiles:
    """Digests of data files that differ between the runs of a sweep; sweep.yaml has the digest of common ones.

    Args:
        definition: the sweep.
    """

    def __init__(self, definition: SweepDefinition) -> None:
        self._definition = definition
        self._varied = [path for path in definition.spaces if path.partition(".")[0] == "data"]
        self._known: dict[str, str | None] = {}

    def digest(self, run: Run) -> str | None:
        """Return the digest of a run's data files; None if data are not varied, or cannot be read."""
        values: dict[str, Any] = {path: run.values[path] for path in self._varied}
        if not values or run.status == "failed":
            return None
        key = json.dumps(values)
        if key not in self._known:
            try:
                self._known[key] = of_files(self._definition.simulation(values).data)
            except DataError:
                self._known[key] = None
        return self._known[key]

    def require_same(self, runs: list[Run], folder: Path | str) -> None:
        """Refuse to resume if the data files of a finished run have changed.

        Args:
            runs: runs that have ended.
            folder: the sweep's folder.

        Raises:
            ConfigError: the message names the data.
        """
        for run in {(run.data, self.digest(run)): run for run in runs if run.data}.values():
            if run.data is not None and self.digest(run) != run.data:
                values = {path: run.values[path] for path in self._varied}
                data = self._definition.simulation(values).data
                if self.digest(run) and _warn_if_misread(data, run.data, run.format, folder):
                    continue
                raise ConfigError(
                    f"The data files of {label(values)} have changed or are gone since the sweep in {folder} started. "
                    "Restore them, or choose another --folder."
                )

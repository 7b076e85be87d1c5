"""Reads a sweep.yaml of any release, for comparison with the sweep that is to continue it."""

from __future__ import annotations

import contextlib
import functools
import warnings
from dataclasses import replace
from pathlib import Path
from typing import Any

from raysim._coordinator.replay.judging import StaleRuns
from raysim._core.files.path_fields import make_field_paths_absolute, paths_in_experiment, with_moved_paths
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._core.user_code.yaml_code_header import python_only_components
from raysim._core.warning_categories import ReproducibilityWarning
from raysim._experiment import config
from raysim._experiment.migrations import jobs
from raysim._experiment.storage.effects_of_field_changes import NO_NUMBER, Effect
from raysim._experiment.storage.find_moved_files import path_or_glob_exists
from raysim._experiment.storage.input_digests import DigestCache
from raysim._experiment.storage.result_matching import ExperimentRecord

from ..sweeps.definition import SweepConfig, SweepDefinition, read_block
from .replaying import CURE
from .sweep_folder import DATA, OWNERS, Folder

_RANKING = ("scheduler", "metric", "mode", "at", "seeds")
"""Fields of the block that decide which trials a scheduler stops."""


class StoredSweep:
    """The sweep in a folder, beside the one that is to continue it.

    Args:
        there: the recorded sweep.yaml.
        text: sweep.yaml of the new sweep.
        new: the new sweep.
        folder: the sweep's folder.

    Attributes:
        old: the recorded sweep; None if parts of it exist in Python only.
    """

    def __init__(self, there: str, text: str, new: SweepDefinition, folder: Path | str) -> None:
        self.there = there
        self.text = text
        self.new = new
        self.folder = folder
        self.old: SweepDefinition | None = new if there == text else None
        if self.old is None and not python_only_components(there):
            try:
                self.old = SweepDefinition.read_stored(there, folder)
            except ConfigError as error:  # as when its code has been replaced
                raise StaleRuns(
                    f"The sweep that is stored in {folder} cannot be read: {error}", CURE
                ) from None
            self.old.base = make_field_paths_absolute(with_moved_paths(self.old.base, new.base))

    @functools.cached_property
    def stored_sweep_config(self) -> SweepConfig | None:
        """The block ``sweep`` of the stored file. Format 1 wrote none if parts exist in Python only."""
        return _parse_sweep_config(self.there)

    @property
    def varied_fields(self) -> set[str]:
        """The fields that either sweep varies."""
        return {*self.new.spaces, *(self.stored_sweep_config.over if self.stored_sweep_config else ())}

    @property
    def has_owner_digest(self) -> bool:
        """True if the file has a digest of the examples' owners, which releases up to format 4 did not write."""
        return bool(self._tokens_after_prefix(OWNERS))

    def sweep_config_changes(self) -> list[config.Difference]:
        """Return the fields of the block that differ."""
        if self.old is not None:
            was = _effective_sweep_config(self.old)
            now = _effective_sweep_config(self.new)
        elif self.stored_sweep_config is not None:
            was = vars(self.new.resolve_metrics(self.stored_sweep_config))
            now = vars(_parse_sweep_config(self.text))
        else:
            return [config.Difference("over", None, sorted(self.new.spaces))]
        names = [name for name in now if name != "gpus"]  # which, like the placement, changes no result
        return [config.Difference(name, was[name], now[name]) for name in names if was[name] != now[name]]

    def has_same_ranking(self) -> bool:
        """Return whether a scheduler judges trials as it did."""
        return not (
            self.is_reranked or any(change.path in _RANKING for change in self.sweep_config_changes())
        )

    @property
    def is_reranked(self) -> bool:
        """True if the stored block now means another column than it did."""
        written = self.stored_sweep_config
        if written is None:
            return False
        return (self.old or self.new).resolve_metrics(written).ranking_columns != written.ranking_columns

    def has_same_search(self) -> bool:
        """Return whether an adaptive search is the same but for its budget, so that its trials stand."""
        changed = {change.path for change in self.sweep_config_changes()}
        if "recheck" in changed and self.old is not None:  # which adds seeds
            seeds = self.old.block.seeds
            changed -= (
                {"seeds"} if self.old.seeds[:seeds] == self.new.seeds[: self.new.block.seeds] else set()
            )
        return changed.isdisjoint((*_RANKING, "over", "search", "seed"))

    def has_same_budget(self) -> bool:
        """Return whether an adaptive search has the trials and the further seeds that it had."""
        return self.stored_sweep_config is not None and _search_budget(
            self.stored_sweep_config
        ) == _search_budget(self.new.block)

    def changes(self, digests: DigestCache) -> list[config.Difference]:
        """Return how the new experiment differs from the recorded one, before any field is varied."""
        if self.there == self.text:
            return []
        if self.stored_sweep_config is None and f"# over: {sorted(self.new.spaces)}" not in self.there:
            return [config.Difference("sweep.over", self.there.strip(), sorted(self.new.spaces))]
        if self.stored_sweep_config is None:
            warnings.warn(
                "An early release of raysim began this sweep without recording its experiment, so it cannot be checked "
                "whether this is the same one.",
                ReproducibilityWarning,
                stacklevel=2,
            )
        record = self._stored_experiment_record()
        ignore = NO_NUMBER | Effect.DRAWS  # each run has its own seed
        try:
            changes = record.differences(self.new.base, ignore, digests)
        except DataError:  # the runs read other files
            changes = record.differences(self.new.base, ignore)
        if (
            record.digested and not self.has_owner_digest
        ):  # then only a file that is gone is taken to have moved
            by_path = replace(record, digested=False).differences(self.new.base, ignore)
            changes += [
                c
                for c in by_path
                if c not in changes and isinstance(c.was, str) and path_or_glob_exists(c.was)
            ]
        return changes

    def _stored_experiment_record(self) -> ExperimentRecord:
        if self.old is not None:
            record = ExperimentRecord(self.old.base)
        else:
            tree = config.read_yaml(self.there) or {}
            record = ExperimentRecord.from_comparable_yaml(
                {name: value for name, value in tree.items() if name != "sweep"}
            )
        digests = self._file_digests()
        return replace(
            record, data={**record.data, **digests}, digested=bool(digests)
        ).with_header_fingerprints(self.there)

    def _file_digests(self) -> dict[str, str]:
        """The digests in the last lines by name. Format 1 wrote none."""
        base = (self.old or self.new).base
        words = self._tokens_after_prefix(DATA)
        parts = {"data": base.data, "devices": base.devices}
        names = [name for name, part in parts.items() if part is not None and paths_in_experiment(part)]
        digests = dict(zip(names, words, strict=False))
        digests |= {
            "test sets": " ".join(words[len(names) :]),
            "owners": " ".join(self._tokens_after_prefix(OWNERS)),
        }
        return {name: digest for name, digest in digests.items() if digest}

    def _tokens_after_prefix(self, prefix: str) -> list[str]:
        lines = (line.removeprefix(prefix) for line in self.there.splitlines() if line.startswith(prefix))
        return [word for line in lines for word in line.split()]


def read_earlier_settings(folder: Path | str | None) -> dict[str, Any]:
    """Return the sweep.yaml in a folder as plain data, if an earlier release began the sweep; else {}."""
    if folder is not None and jobs.read_start(folder).is_earlier:
        with contextlib.suppress(ConfigError):  # damage is reported when the sweep is read
            if isinstance(stored := config.read_yaml(Folder(folder).text()), dict):
                return stored
    return {}


def _search_budget(block: SweepConfig) -> tuple[bool, int, int]:
    return block.is_open_ended, block.sample_count, block.extra_seed_count


def _parse_sweep_config(text: str) -> SweepConfig | None:
    tree = config.read_yaml(text)
    return read_block(tree["sweep"]) if tree and "sweep" in tree else None


def _effective_sweep_config(definition: SweepDefinition) -> dict[str, Any]:
    """The block's fields as they take effect, however they were written."""
    resolved = {"scheduler": definition.scheduler, "mode": definition.mode, "seeds": definition.seeds}
    drawn = [] if definition.sampler else definition.initial_points
    return vars(definition.block) | resolved | {"over": drawn or definition.spaces}

"""Ablations and sensitivity: variants that start from another one's chosen values, and are not tuned again."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from raysim._core.files.path_fields import resolve_paths_in_folder
from raysim._core.plugin import ConfigError, shown
from raysim._core.user_code.import_paths import module_search_folders, search_modules_in
from raysim._experiment.config.list_fields import format_field_value, names
from raysim._experiment.simulation import Simulation
from raysim._jobs.study.conditions import Changes, Grid
from raysim._jobs.study.variants import changes_by_label, prefix_errors_with_variant


@dataclass(frozen=True)
class Derived:
    """A variant that starts from another.

    Args:
        name: such as "ours: no lookahead".
        of: the variant that it starts from.
        changes: to that one's experiment.
        field: the field whose sensitivity it shows; "" for an ablation.
        folders: where the code and data that the changes name may lie.
    """

    name: str
    of: str
    changes: Changes
    field: str = ""
    folders: tuple[Path, ...] = ()

    def experiment(self, start: Simulation) -> Simulation:
        """Return the changed experiment."""
        with prefix_errors_with_variant(self.name), search_modules_in(*self.folders):
            changed = start.replaced(self.changes)
            return resolve_paths_in_folder(changed, self.folders[-1]) if self.folders else changed


def parse_derived_variants(ablations: Any, sensitivity: Any, grid: Grid) -> list[Derived]:
    """Return the variants that a study's ``ablations`` and ``sensitivity`` stand for.

    Raises:
        ConfigError: the message shows what to write.
    """
    found = []
    if ablations is not None:
        of, written = _read_block("ablations", ablations, "variants", "{no momentum: {rule.beta: 0}}", grid)
        found += [
            Derived(f"{of}: {k}", of, each) for k, each in changes_by_label("Ablation", written).items()
        ]
    if sensitivity is not None:
        of, over = _read_block("sensitivity", sensitivity, "over", "{rule.mu: [0.01, 0.1, 1]}", grid)
        for path, short in names(list(map(str, over))).items():
            values = over.get(path)
            values = values.tolist() if hasattr(values, "tolist") else values
            if not isinstance(values, (list, tuple, range)) or not values:
                raise ConfigError(
                    f"study.sensitivity.over needs a list of values for {path}, got {shown(values)}."
                )
            found += [
                Derived(f"{of} with {short}={format_field_value(v)}", of, {path: v}, path) for v in values
            ]
    taken = set(grid.variants)
    for each in found:
        if each.name in taken:
            raise ConfigError(f"The study has {each.name!r} twice. Remove or rename one.")
        if "over" in each.changes:
            raise ConfigError(
                f"{each.name!r} has over, but an ablation is not tuned. To tune it, make it a variant."
            )
        taken.add(each.name)
    return [replace(each, folders=module_search_folders()) for each in found]


def _read_block(name: str, block: Any, key: str, example: str, grid: Grid) -> tuple[str, Any]:
    is_whole = isinstance(block, Mapping) and block.keys() == {"of", key}
    if not (is_whole and isinstance(block[key], Mapping) and block[key]):
        raise ConfigError(
            f"study.{name} needs of and {key}, as in {{of: {grid.variants[-1]}, {key}: {example}}}, got {shown(block)}."
        )
    of = str(block["of"])
    if of not in grid.variants:
        raise ConfigError(
            f"study.{name}.of is {of!r}, which is no variant. Known: {', '.join(grid.variants)}."
        )
    return of, block[key]

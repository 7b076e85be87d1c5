"""Reads and writes variants.json, which names the sub-folder of each variant of a sweep."""

from __future__ import annotations

import contextlib
import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from pydantic import TypeAdapter

from raysim._core.plugin import ConfigError
from raysim._experiment.storage import file_io
from raysim._jobs.study.folder_names import is_folder_name

from .sweep_folder import VARIANTS


class Comparison(NamedTuple):
    """The tests between the winners, which need the experiments.

    Args:
        runs: the ``digest_runs`` of the runs that were compared.
        verdict: the answer in a sentence.
        notes: sentences on each pair.
    """

    runs: str
    verdict: str
    notes: list[str]


@dataclass(frozen=True)
class StoredVariants:
    """The content of the file.

    Args:
        name: the sweep's.
        folders: by label.
        earlier: the folders of variants that the sweep no longer has, each with its last label.
        comparison: None until the sweep has ended, and in the tuning of a study.
    """

    name: str
    folders: dict[str, str]
    earlier: dict[str, str] = field(default_factory=dict)
    comparison: Comparison | None = None

    @property
    def labels(self) -> dict[str, str]:
        """The last label of every folder; today's come last."""
        return self.earlier | {folder: label for label, folder in self.folders.items()}

    def to_json(self) -> str:
        """Return the text of the file."""
        optional = {"earlier": self.earlier, "comparison": self.comparison}
        facts = {"name": self.name, "variants": self.folders} | {k: v for k, v in optional.items() if v}
        return json.dumps(facts, indent=1)


def read_variants(folder: Path | str) -> StoredVariants:
    """Return the variants of the sweep in a folder.

    Raises:
        ConfigError: the folder holds no sweep with variants.
    """
    with contextlib.suppress(ValueError, TypeError, KeyError, AttributeError):
        facts = json.loads(file_io.text(folder, VARIANTS) or "")
        comparison = TypeAdapter(Comparison | None).validate_python(facts.get("comparison"))
        found = StoredVariants(str(facts["name"]), facts["variants"], facts.get("earlier", {}), comparison)
        names = [*found.folders.values(), *found.earlier]
        if found.folders and len(found.labels) == len(names) and all(map(is_folder_name, names)):
            return found
    raise ConfigError(f"{folder} holds no sweep with variants: its {VARIANTS} is missing or damaged.")

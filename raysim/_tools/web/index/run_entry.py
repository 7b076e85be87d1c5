"""Entries of the page's table: runs, trials of sweeps and queued experiments, read from their files."""

from __future__ import annotations

import contextlib
import math
from pathlib import Path
from typing import Any, Literal

from raysim._core.plugin import ConfigError
from raysim._experiment.config.list_fields import flat
from raysim._experiment.config.yaml_text import read_yaml
from raysim._experiment.storage import manifest
from raysim._experiment.storage.effects_of_field_changes import NO_NUMBER, Effect, has_effect
from raysim._experiment.storage.file_io import is_url
from raysim._experiment.storage.folder_lock import gone
from raysim._report.column_formatting import direction_over_rounds, is_cost_column
from raysim._report.run_scoring import has_diverged
from raysim._tools.web.index.folder_scan import VARIANT, VARIANTS, FolderScanner, ScannedFolder
from raysim._tools.web.index.metrics_log import MetricsLog

Config = dict[str, Any]
"""An experiment by dotted path: ``rule`` is the name of its rule, ``rule.server.lr`` a field."""


class RunTableEntry:
    """A line of the table.

    Args:
        path: the run's folder, relative to the served one; for trials followed by their number, ``lr-sweep#3-0``.
        kind: "run", "trial", "queued", or "regimes" for the folder of a probe, which has no metrics.
    """

    def __init__(self, path: str, kind: Literal["run", "trial", "queued", "regimes"] = "run") -> None:
        self.path, self.kind = path, kind
        self.facts: dict[str, Any] = {"status": "running"}
        self.changed = 0.0  # seconds since 1970
        self.config: Config = {}
        self.settings_hash = 0  # equal for runs that differ only in their seed
        self.log = MetricsLog()
        self.written: int | None = None  # rows of metrics according to run.json, once the run has ended
        self.number = 0  # see run_index.py
        self.name = path.rpartition("/")[2]
        self.distinct_name = ""  # see run_names.py
        self.values: Config = {}  # for a trial: those of the swept fields
        self.trial = 0  # for a trial: the number of its configuration
        self.label = ""  # for a run of a study: its variant's
        self.personal = False  # whether it is judged by the clients' own models

    @property
    def home(self) -> str:
        """The folder that the entry was read from."""
        return self.path.rpartition("#")[0] if self.kind == "trial" else self.path

    @property
    def folder(self) -> str:
        """The folder in which the page lists the entry."""
        return self.path.rpartition("#" if self.kind == "trial" else "/")[0]

    @property
    def seed(self) -> int:
        """The experiment's seed; 0 if it has none."""
        seed = self.config.get("seed")
        return seed if isinstance(seed, int) else 0

    # ---- reading ---

    def set_config(self, config: Config) -> None:
        """Take the experiment."""
        self.config = config
        settings = {
            path: value for path, value in config.items() if value is not None and changes_results(path)
        }
        self.settings_hash = hash(repr(sorted(settings.items())))

    def read_status(self, scan: FolderScanner, found: ScannedFolder) -> bool:
        """Read status and experiment. Return False if run.json belongs to another program."""
        text = scan.read(self.path, "run.json").decode(errors="replace")
        self.set_config(
            flat_experiment_config(scan.read(self.path, "experiment.yaml").decode(errors="replace"))
        )
        variant = parse_json_object(scan.read(self.path, VARIANT)) if VARIANT in found.stamps else {}
        self.label = variant["label"] if isinstance(variant.get("label"), str) else ""
        self.name = f"{self.label}, seed {self.seed}" if self.label else self.path.rpartition("/")[2]
        if not text and "run.json" not in found.stamps:  # it has just started, or was killed while starting
            self.facts, self.written = {"status": "running", "round": 0}, None
            return True
        try:
            facts = manifest.parse_status(text)
        except manifest.Damaged as error:
            why = f"is damaged: {error}" if text else "cannot be read, or is empty"
            self.facts = {"status": "damaged", "message": f"run.json {why}."}
            return bool(self.config)
        message = facts.get("error") or facts.get("reason")
        self.facts = {n: facts[n] for n in ("status", "round", "rounds", "seconds") if n in facts}
        self.facts["message"] = message
        self.personal = bool(facts.get("personal"))
        self.written = facts.get("metrics", {}).get("rows")
        return True

    def has_dead_process(self, root: Path | str) -> bool:
        """Return True if the run should be running, but its process has ended."""
        return self.facts["status"] == "running" and not is_url(root) and gone(Path(root) / self.path)

    def read_metrics(self, scan: FolderScanner, size: int, same: bool) -> None:
        """Read new metrics, or all of them again if the run was resumed from a checkpoint.

        Args:
            scan: reads files of the served folder.
            size: lower bound on the file's current size in bytes.
            same: True if the file seems to have only grown since it was last read.
        """
        if same:
            self._read_new_metrics(self.log, scan, size)
        if not same or self.log.damage:
            self.log = self._read_new_metrics(MetricsLog(), scan, size)
        wrong, rows = self.log.damage, self.log.rows
        if not wrong and self.written not in (None, rows):
            wrong = f"metrics.jsonl has {rows} lines, but {self.written} were written"
        if wrong:
            self.facts |= {"status": "damaged", "message": f"{wrong[0].upper()}{wrong[1:]}."}

    def restore(self, scan: FolderScanner) -> None:
        """Reload columns that were evicted from memory. Their version is kept if they have not changed."""
        log = self._read_new_metrics(MetricsLog(), scan, self.log.bytes)
        if log.rows == self.log.rows:
            log.version = self.log.version
        self.log = log

    def _read_new_metrics(self, log: MetricsLog, scan: FolderScanner, size: int) -> MetricsLog:
        study = "".join(self.path.rpartition("/")[:2])
        if self.label and not log.rows:
            log.is_tuned = bool(scan.read(f"{study}tuning", VARIANTS))
        before = -1
        while before < log.bytes < size:
            before = log.bytes
            log.read_on(scan.read(self.path, "metrics.jsonl", before))
        return log

    # ---- showing ---

    def final_and_best_values(self) -> dict[str, tuple[float, float | None]]:
        """Return both for each metric. Costs have no best, and are the only final values of a run that diverged."""
        summary = dict(self.log.summary)  # the index's thread may add to it
        is_diverged = has_diverged([{name: last for name, (last, _, _) in summary.items()}])
        return {
            name: (
                math.nan if is_diverged and not is_cost_column(name) else last,
                {"min": least, "max": most, None: None}[direction_over_rounds(name)],
            )
            for name, (last, least, most) in summary.items()
            if name != "round"
        }

    def row(self, base: Config) -> dict[str, Any]:
        """Return the entry as JSON values, with only those fields of its experiment that differ from ``base``."""
        summary = self.log.summary
        latest = summary["round"][0] if "round" in summary else 0.0
        facts = ("status", "message", "rounds", "seconds")
        return {
            "path": self.path,
            "folder": self.folder,
            "name": self.distinct_name or self.name,
            "kind": self.kind,
            "round": max(int(latest) if math.isfinite(latest) else 0, self.facts.get("round", 0)),
            **{key: self.facts[key] for key in facts if self.facts.get(key) is not None},
            **({"trial": self.trial, "values": self.values} if self.kind == "trial" else {}),
            **({"label": self.label} if self.label else {}),
            **({"personal": True} if self.personal else {}),
            "changed": round(self.changed, 1),
            "version": self.log.version,
            "rows": self.log.rows,
            "metrics": {
                name: [json_safe_number(final), best if best is None else json_safe_number(best)]
                for name, (final, best) in self.final_and_best_values().items()
            },
            "config": {k: v for k, v in self.config.items() if k not in base or base[k] != v},
            "without": [k for k in base if k not in self.config],
        }


def changes_results(path: str) -> bool:
    """Return whether two values of a field make two experiments, and not two seeds or copies of one."""
    return not has_effect(path, NO_NUMBER | Effect.DRAWS)


def read_variants(scan: FolderScanner, path: str) -> dict[str, Any]:
    """Return ``variants`` of a sweep with variants: [label, subfolder] of each; {} if the file is another program's."""
    variants = parse_json_object(scan.read(path, VARIANTS)).get("variants")
    if isinstance(variants, dict) and all(isinstance(name, str) for name in variants.values()):
        return {"variants": list(variants.items())}
    return {}


def parse_json_object(content: bytes) -> dict[str, Any]:
    """Return the object in a JSON file; {} if it has none."""
    with contextlib.suppress(manifest.Damaged):
        return manifest.parse_json(content)
    return {}


def flat_experiment_config(text: str, *omitted: str) -> Config:
    """Return an experiment's YAML by dotted path, without some top-level blocks; {} if it is invalid."""
    with contextlib.suppress(ConfigError):
        tree = read_yaml(text)
        if isinstance(tree, dict):
            return by_dotted_path(
                {name: value for name, value in tree.items() if name not in ("name", *omitted)}
            )
    return {}


def by_dotted_path(tree: dict[str, Any]) -> Config:
    """Return nested fields as a ``Config``."""
    return plain({path.removesuffix(".name"): value for path, value in flat(tree).items()})


def plain(config: Config) -> Config:
    """Return the experiment with infinite values and NaN as text, which JSON lacks."""
    finite = lambda value: not isinstance(value, float) or math.isfinite(value)
    return {path: value if finite(value) else str(value) for path, value in config.items()}


def json_safe_number(value: float) -> float | str:
    """Return a number with seven digits, or text if it is not finite."""
    return float(f"{value:.7g}") if math.isfinite(value) else str(value)

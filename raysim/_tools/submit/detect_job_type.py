"""The types of submitted jobs, and how each is recognised from its YAML file or its folder."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class JobType:
    """The type of a job's work: a run, a sweep, a tuned study or a probe of regimes.

    Args:
        word: its name in messages.
        block: the block that marks its YAML; "" for none.
        file: holds that YAML in its folder.
        marks: a folder with any of these entries holds such work.
    """

    word: str
    block: str
    file: str
    marks: tuple[str, ...]


RUN = JobType("run", "", "experiment.yaml", ("run.json",))
SWEEP = JobType("sweep", "sweep", "sweep.yaml", ("trials.jsonl",))
REGIMES = JobType("probe", "regimes", "regimes.yaml", ("regimes.json", "tried"))
VARIANTS = JobType("sweep", "sweep", "variants.yaml", ("variants.json",))
STUDY = JobType("study", "study", "tuned_study.yaml", ("tuned_study.yaml",))
KINDS = (RUN, SWEEP, REGIMES, VARIANTS, STUDY)


def job_type_of_config(tree: Mapping[str, Any]) -> JobType:
    """Return the kind of a file's content. A study without ``tune`` or ``concurrent`` is no job of its own."""
    sweep, study = tree.get("sweep"), tree.get("study")
    if isinstance(study, dict) and (study.get("tune") not in (None, False) or study.get("concurrent")):
        return STUDY
    if isinstance(sweep, dict) and sweep.get("variants"):
        return VARIANTS
    return next((kind for kind in (SWEEP, REGIMES) if kind.block in tree), RUN)


def job_type_of_folder(entries: Collection[str]) -> JobType | None:
    """Return the kind of work that has begun in a folder with these entries, if any."""
    return next((kind for kind in KINDS if any(mark in entries for mark in kind.marks)), None)

"""Builds the report of any job from the runs in its folder, without building an experiment."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from raysim._core.plugin import ConfigError
from raysim._experiment.storage import file_io
from raysim._jobs.study.read_stored_study import read_stored_study
from raysim._jobs.study.run_folders import TUNING, run_folder_in_study
from raysim._jobs.study.study_tables import StudyTables
from raysim._jobs.study.variants import HEAT_MAP, Panel
from raysim._jobs.study.verdict import quote_first_names
from raysim._report.job_report_data import JobReport
from raysim._report.run_tables import all_metric_tables
from raysim._report.time_against_bandwidth import BANDWIDTH

from ..regimes.regimes_report import report_from_stored_files
from ..storage.sweep_folder import VARIANTS, Folder
from ..storage.variants_file import read_variants
from ..studies.study_report import build_report
from ..sweeps.sweep_without_variants import Sweep
from ..variants.variant_sweep import VariantSweep


def build_report_from_folder(place: Path | str) -> JobReport | None:
    """Return the report of the job in a folder; None if it holds none."""
    names = file_io.list_folder(place)
    if Folder(place).exists:
        return Sweep.of_folder(Folder(place)).report()
    if VARIANTS in names:
        sweep, cautions = _read_variants(place)
        report = sweep.report()
        return replace(report, cautions=(*cautions, *report.cautions))
    if "tried" in names or "regimes.json" in names:
        return report_from_stored_files(place)
    return _report_study(place)


def _read_variants(place: Path | str) -> tuple[VariantSweep, list[str]]:
    """Return the variants that can be read, and a sentence on the others."""
    stored = read_variants(place)
    variants = {}
    unread = []
    for label, folder in stored.folders.items():
        try:
            variants[label] = Sweep.of_folder(Folder(run_folder_in_study(place, folder)))
        except ConfigError:
            unread.append(label)
    sweep = VariantSweep.of_sweeps(stored, variants, place)
    return sweep, [f"The trials of {quote_first_names(unread)} are missing or damaged."] if unread else []


def read_study(place: Path | str) -> StudyTables | None:
    """Return the tables of the study in a folder; None if it holds none."""
    tuning = run_folder_in_study(place, TUNING)
    return read_stored_study(
        place, read_variants(tuning).name if VARIANTS in file_io.list_folder(tuning) else ""
    )


def _report_study(place: Path | str) -> JobReport | None:
    """Until the record has the tuning, the report shows the trials so far."""
    study = read_study(place)
    if study is None:
        return None
    report = build_report(_without_unknown_columns(study))
    tuning = run_folder_in_study(place, TUNING)
    if study.look or VARIANTS not in file_io.list_folder(tuning):
        return report
    sweep, cautions = _read_variants(tuning)
    if not sweep.runs:
        return report
    return replace(
        report,
        cautions=(*cautions, *sweep.cautions(), *report.cautions),
        tables=(*report.tables, sweep.bare_winners_table(folder=f"{TUNING}/")),
        figures=(*report.figures, *sweep.chart_searches()),
    )


def _without_unknown_columns(study: StudyTables) -> StudyTables:
    """The variants that measure a column may not have run yet."""
    known = {
        None,
        HEAT_MAP,
        BANDWIDTH,
        *(name for table in all_metric_tables(study.curves) for name in table),
    }
    panels = tuple(panel for panel in study.panels if known >= {panel.metric, *panel.against})
    return replace(
        study, panels=panels or (Panel(),), columns=tuple(filter(known.__contains__, study.columns))
    )

"""Opens the folder of a study, a sweep or a search of regimes, without its file, its data or its code."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from raysim._core.plugin import ConfigError
from raysim._core.user_code.import_paths import forbid_user_imports
from raysim._experiment.storage import file_io, report_files
from raysim._report.job_report_data import JobReport

if TYPE_CHECKING:
    from raysim._jobs.study.study_tables import StudyTables


def read_report(folder: str | Path) -> JobReport:
    """Return the report of the study, sweep or search of regimes in a folder.

    This writes nothing, and runs none of the job's code. If the job has not ended, or an earlier release ran it, the
    report shows what the stored runs can tell, and says what is missing.

    Args:
        folder: a path or a URL.

    Raises:
        ConfigError: the folder holds no such job.
    """
    from raysim._experiment.migrations import jobs  # imported late, because pyarrow is slow to import

    if report := find_report(folder):
        jobs.announce_earlier_release(file_io.normalise_path_or_url(folder))
        return report
    raise ConfigError(f"{folder} is not the folder of a study, a sweep or a search of regimes.")


def find_study(folder: str | Path) -> StudyTables:
    """Return the source of all tables and figures of the study in a folder. This too runs none of its code.

    Raises:
        ConfigError: the folder has none of its runs.
    """
    from raysim._tools.tuning_modules import report_from_folder

    if study := report_from_folder.read_study(file_io.normalise_path_or_url(folder)):
        return study
    raise ConfigError(f"{folder} has none of the study's runs.")


def find_report(folder: str | Path) -> JobReport | None:
    """Return what ``read_report`` does, or None if the folder holds no such job."""
    place = file_io.normalise_path_or_url(folder)
    if "run.json" in file_io.list_folder(place):
        return None
    if report := report_files.read_report_if_current(place):
        return report
    from raysim._tools.tuning_modules import report_from_folder  # imported late, because it takes seconds

    with forbid_user_imports("is code, which a report does not run."):
        report = report_from_folder.build_report_from_folder(place)
    return report and replace(
        report, cautions=(*report_files.describe_unusable_report(place), *report.cautions)
    )

"""The tables, figures and files of a study. They are the same for the program that ran it and for its folder."""

from __future__ import annotations

import abc
import functools
from pathlib import Path
from typing import TYPE_CHECKING, Any, Unpack, overload

import pandas as pd

from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.plugin import ConfigError
from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.export_for_paper import tidy_curves, write_paper
from raysim._jobs.study.study_figures import draw_derived_variants, draw_panels
from raysim._jobs.study.study_tables import StudyTables
from raysim._jobs.study.variants import Panel
from raysim._report.formatted_table import Format, render_tables
from raysim._report.headline_metric import default_headline_column
from raysim._report.job_report_data import JobReport
from raysim._report.plot_options import Options
from raysim._report.run_tables import all_metric_tables

from .study_report import answer_table, build_report

if TYPE_CHECKING:
    from raysim._report.notebook_figure import Figure


class StudyViews(abc.ABC):
    """Shows a study's results."""

    name: str
    panels: tuple[Panel, ...]
    grid: Grid | None

    @abc.abstractmethod
    def _build_tables(self) -> StudyTables:
        """Return the results, or refuse a study that has no runs."""

    def _list_chosen_values(self) -> pd.DataFrame:
        return pd.DataFrame()

    @property
    def headline(self) -> str:
        """The column that table and figure show by default: "loss", or "client_loss" for clients' own models."""
        return default_headline_column(all_metric_tables(self._build_tables().curves))

    @overload
    def table(self) -> pd.DataFrame: ...

    @overload
    def table(self, format: Format) -> str: ...

    def table(self, format: Format | None = None) -> pd.DataFrame | str:
        """Return final values as mean and sample standard deviation over seeds.

        With stop rules, a target or ``at: best``, ``round`` is a column; so are the metric that the study tunes by, and
        the ε of private runs. As text it is the answer: one table and the verdict, to which ``report`` adds the rest.
        In Markdown and HTML, more tables follow: the time to the target at each of ``Devices.bandwidths``, and with
        several seeds the ``differences``.

        A variant with a diverged seed has no mean, and ranks last. Marks follow the paired test with each variant's
        headroom, so a better mean can be significantly beaten where a worse one is not. A tuned study shows each
        variant's last look, so the numbers of seeds may differ. Metrics that you add after the runs are measured for
        the study, and are not written to the runs' folders.

        Args:
            format: "text", "markdown", "latex" (with booktabs) or "html", with units and spread; with conditions, a
                two-way table of each panel's metric. None for numbers.

        Returns:
            Text, or numbers with a row per variant, each metric beside its standard deviation (``_sd``). A tuned study
            adds the chosen values by hyper-parameter, ``trials``, the hyper-parameters whose value is at an ``edge``,
            and whether the search has converged (``settled``).
        """
        tables = self._build_tables()
        if format == "latex":
            return render_tables([*tables.final_values(), *tables.derived_tables()], format)
        if format == "text":
            return render_tables([answer_table(tables)], format)
        if format is not None:
            return render_tables(tables.all_tables(), format)
        numbers, chosen = tables.numbers(), self._list_chosen_values()
        return numbers if chosen.empty else numbers.join(chosen[[c for c in chosen if c not in numbers]])

    @overload
    def differences(self) -> pd.DataFrame: ...

    @overload
    def differences(self, format: Format) -> str: ...

    def differences(self, format: Format | None = None) -> pd.DataFrame | str:
        """Return each variant's difference to the baseline: the mean over common seeds, with Student's 95 % interval.

        With conditions, the baseline is that under the same condition. ``low`` and ``high`` cover the seeds
        alone. The text shows the interval for the gap between the two optima, which decides the answer.

        If a result is negative, the test divides a pair's results by their mean size instead of taking logarithms. A
        result of 0 counts as half the least positive one. Accuracies and costs move in steps, so their variance counts
        as at least (step / result)² / 12. Below an accuracy of 50 %, "equal" needs the accuracies themselves within
        2 %. A pair with a run that diverged or missed the target is never equal.

        Variants with different loss functions are judged by accuracy or R². Those with different tokenizers are not
        compared by loss, accuracy or perplexity, which count by the token: measure something per byte instead.

        For another metric than was tuned, the headroom comes from that metric's validation results, or else is that of
        the tuned one. A cost has none, unless the study has a target or tunes for it. A variant whose search may have
        ended far from its optimum has an unknown headroom, and is never declared worse.

        Args:
            format: as for ``table``.

        Returns:
            Text, or a row for each variant and each metric of the table: ``variant``, ``baseline``, ``metric``,
            ``difference``, ``low``, ``high`` and ``seeds``. These numbers are NaN if one of the runs diverged or missed
            the target, or if the two variants mean different things by the metric, as with different losses.

            The ``answer`` is "better", "worse", "equal" (within 2 %) or "undecided"; "lower" or "higher" for a metric
            without a direction. ``clear`` says that one of the two beats the other, and ``overall`` is the answer
            across all conditions. The test is on logarithms, and gives the variant that is behind its headroom, which
            is ``luck``. ``gap_low`` and ``gap_high`` bound the gap between the optima, corrected for all pairs and
            looks, which ``p_value`` is not. ``seeds_to_decide`` is about the number that
            an answer needs, and infinite beyond 200.
        """
        if format is None:
            return self._build_tables().difference_numbers()
        return render_tables([self._build_tables().differences()], format)

    def report(self, panels: tuple[Panel, ...] | None = None) -> JobReport:
        """Return the verdict with all tables and curves, as the study's folder keeps them.

        Args:
            panels: panels to use instead of the study's.
        """
        return build_report(self._build_tables().with_panels(panels))

    def curves(self) -> pd.DataFrame:
        """Return the metrics of all compared runs, with a row for each evaluation.

        The first columns are ``role`` ("method", "ablation" or "sensitivity"), ``variant``, ``condition``, one for each
        axis of the conditions, and ``seed``.
        """
        return tidy_curves(self._build_tables())

    def write(
        self,
        folder: str | Path,
        panels: tuple[Panel, ...] | None = None,
        width: float | None = None,
        **options: Unpack[Options],
    ) -> list[Path]:
        """Write the tables, figures, curves and protocol for a paper, and return the files.

        Labels may hold Greek letters, and formulas between dollar signs with accents, fonts, fractions and common
        signs. A formula with any other command stays text. Some fonts need the packages amsmath and amssymb.

        Args:
            folder: it may hold other files.
            panels: panels to use instead of the study's.
            width: of the figures in inches; None for 3.3, or 6.75 with more than two panels in a row.
            options: for the curves of the variants, as for ``plot``.

        Raises:
            ConfigError: a file of one of these names exists, and raysim did not write it.
        """
        tables = self._build_tables().with_panels(panels)
        further = functools.partial(_draw_further_figures, tables)
        return write_paper(tables, expand_user_path(Path(folder)), further, width, options)

    def further_figures(self, panels: tuple[Panel, ...] | None = None) -> dict[str, Figure]:
        """Return the figures "ablations", "sensitivity" and "tuning", as far as the study has them.

        Args:
            panels: panels to use instead of the study's.
        """
        return _draw_further_figures(self._build_tables().with_panels(panels))

    def printed(self, panels: tuple[Panel, ...] | None = None) -> Any:
        """Return the table for rich to print; with conditions, a two-way table of each panel's metric.

        Args:
            panels: panels to use instead of the study's.
        """
        from rich.console import Group

        return Group(*self._build_tables().with_panels(panels).all_tables())

    def figure(self, panels: tuple[Panel, ...] | None = None, **options: Unpack[Options]) -> Figure:
        """Draw curves of all variants, each in a band from its lowest to its highest seed.

        Each condition has its own panels. A plain list of conditions gets heat maps, unless a panel names its axis.

        Args:
            panels: panels to use instead of the study's.
            options: as for ``plot``.
        """
        tables = self._build_tables().with_panels(panels)
        return draw_panels(tables, tables.pairs(), options)

    def plot(
        self, metric: str | None = None, against: str | list[str] = "round", **options: Unpack[Options]
    ) -> Figure:
        """Draw a metric in a panel for each horizontal axis.

        A line is the mean over a variant's seeds. Its band goes from the minimum to the maximum over these seeds; it is
        neither a standard deviation nor a confidence interval. An exploding loss and the start of an accuracy are cut
        off if they would flatten the other curves; ``ylim=(None, None)`` shows all.

        Args:
            metric: a column of the metrics; None for the ``default_headline_column``.
            against: columns for the horizontal axes, such as "round", "bits_up" or "sim_seconds". "bandwidth" draws
                the time to the study's target at each of ``Devices.bandwidths``, and "condition" a heat map.
            options: xscale and yscale, "linear" or "log"; xlim and ylim, such as (0.9, None) for an accuracy from 90 %;
                xlabel, ylabel and title; labels, with a name for each line.

        Raises:
            ConfigError: no such column, or an option does not fit.
        """
        panel = Panel(metric, (against,) if isinstance(against, str) else tuple(against))
        return self.figure((panel,), **options)


def _draw_further_figures(tables: StudyTables) -> dict[str, Figure]:
    from ..variants.best_by_trials_figure import draw_best_by_trial_count  # matplotlib takes half a second

    figures = draw_derived_variants(tables)
    if tables.tuning:
        figures["tuning"] = draw_best_by_trial_count(tables.name, tables.tuning.best_so_far, tables.layout)
    return figures


class StoredStudy(StudyViews):
    """A study as its folder has it; see ``read_stored_study``."""

    def __init__(self, tables: StudyTables) -> None:
        self._tables = tables
        self.name, self.panels, self.grid = tables.name, tables.panels, tables.grid

    def _build_tables(self) -> StudyTables:
        if not self._tables.curves:
            raise ConfigError("No compared run of this study has ended yet.")
        return self._tables

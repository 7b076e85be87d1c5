"""The tables and sentences of a study on its tuning."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace

import pandas as pd

from raysim._experiment import config
from raysim._experiment.config.list_fields import field_type_and_value, format_field_value
from raysim._experiment.simulation import Simulation
from raysim._jobs.study import keep_test_set_unused
from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.protocol_text import format_range
from raysim._jobs.study.settings_in_prose import join_words
from raysim._jobs.study.study_record import TuningRecord
from raysim._jobs.study.verdict import format_cell_labels, quote_names
from raysim._report import column_formatting, run_scoring
from raysim._report.field_labels import field_labels
from raysim._report.formatted_table import WrittenTable, build_pivot_table
from raysim._report.headline_metric import has_client_validation_data
from raysim._report.tuned_epsilon import tuned_column

from ..results import ranking_criterion
from ..results.best_configuration import why_no_best
from ..storage.run_records import reused_validation_note
from . import fixed_and_tuned_fields
from .variant_headroom import HEADROOM_RULE, VariantTrials
from .variant_sweep import EDGE, EDGE_NOTE, VariantSweep, unique_path_suffixes


@dataclass(frozen=True)
class TuningReport:
    """Says what a study tunes, and what it has chosen.

    Args:
        sweep: the sweep of its variants.
        variants: their experiments by label, before tuning.
        by_condition: the same, in a group for each condition.
        grid: the study's conditions, if it has any.
        fixed: by label, the fields that are not tuned since a condition sets them, or they tell variants apart.
        target: the study's.
        at: "last", "best" or a number of last evaluations.
        known: what the trials of some variants say, if that has been worked out already.
    """

    sweep: VariantSweep
    variants: dict[str, Simulation]
    by_condition: list[dict[str, Simulation]]
    grid: Grid | None
    fixed: dict[str, list[str]]
    target: dict[str, float] | None
    at: run_scoring.At
    known: Mapping[str, VariantTrials] = field(default_factory=dict)

    @functools.cached_property
    def _trials(self) -> dict[str, VariantTrials]:
        sweeps = self.sweep.variants.items()
        return {label: self.known.get(label) or VariantTrials(each) for label, each in sweeps if each.runs}

    def describe_plan(self) -> list[str]:
        """Return the lines to print before tuning begins."""
        lines = (
            *self._describe_tuned_fields(),
            *self._describe_similar_variants(),
            self._describe_held_out(),
        )
        return list(filter(None, lines))

    @functools.cached_property
    def record(self) -> TuningRecord:
        """All that a study shows of its tuning."""
        chosen = self._chosen_values()
        return TuningRecord(
            values={label: self.sweep.values_text(label) for label in self.variants},
            table=self._tuned_values_table(),
            notes=chosen.notes,
            cautions=tuple(self._list_cautions()),
            settings=self._settings_tables(chosen),
            protocol=self._describe(),
            best_so_far=self.sweep.list_best_so_far(),
            charts=tuple(self.sweep.chart_searches()),
        )

    def numbers(self) -> pd.DataFrame:
        """Return a row per variant: the chosen values by field, ``trials``, those at an ``edge``, and ``settled``."""
        winners = self.sweep.winners()
        fields = [path for found in self.sweep.variants.values() for path in found.outline.spaces]
        table = winners.reindex(index=list(self.variants), columns=[*dict.fromkeys(fields), "trials", "edge"])
        return table.assign(settled=[self._trials[label].has_settled for label in self.variants])

    def _chosen_values(self) -> WrittenTable:
        """Return each variant's values and number of trials, with sentences that qualify them."""
        table = self._tuned_values_table()
        sentences = [
            *table.notes,
            EDGE_NOTE if any(map(self.sweep.edges, self.sweep.variants)) else "",
            *self.sweep.describe_switched_off(),
            *self._describe_caveats(quote_names),
            self.sweep.missing(),
        ]
        return replace(table, notes=tuple(filter(None, sentences)))

    def _list_cautions(self) -> list[str]:
        """Return the sentences that qualify the chosen values, each with only a few names."""
        grid = self.grid or Grid.without_conditions(self.variants)
        return [
            *self.sweep.cautions(),
            *self._describe_caveats(functools.partial(format_cell_labels, grid=grid)),
        ]

    def _describe_caveats(self, name: Callable[[list[str]], str]) -> Iterator[str]:
        """Yield each doubt once, with the variants that it applies to."""
        if unsettled := [label for label in self.sweep.variants if not self._trials[label].has_settled]:
            yield f"The search had not converged for {name(unsettled)}; more trials may find better values."
        yield from self._describe_similar_variants()
        labels_by_text: dict[str, list[str]] = {}
        for label in self.sweep.variants:
            for text in filter(None, self._variant_caveats(label)):
                labels_by_text.setdefault(text, []).append(label)
        for text, labels in labels_by_text.items():
            yield f"{name(labels)}: {text}"

    def _tuned_values_table(self) -> WrittenTable:
        """Return each variant's values and number of trials."""
        sweeps = self.sweep.variants
        block = next(iter(self.sweep.variants.values())).outline.block
        trials = {label: str(len({run.trial for run in found.runs})) for label, found in sweeps.items()}
        cells = {"chosen values": self.sweep.values_text, "fixed": self._describe_fixed_fields}
        if not any(self.fixed.values()):
            del cells["fixed"]
        rows = tuple(
            (label, *(cell(label) or "–" for cell in cells.values()), trials[label]) for label in sweeps
        )
        measure = ranking_criterion.describe_ranking_metric(block.metric, block.at)
        title = f"{self.sweep.name}: values chosen on other seeds, by {measure}"
        sentences = [self._describe_held_out()]
        heads = ("variant", *cells, "trials")
        return WrittenTable(title, heads, rows, numbers=False, notes=tuple(filter(None, sentences)))

    def _settings_tables(self, listed: WrittenTable) -> tuple[WrittenTable, WrittenTable]:
        """Return the chosen values for a paper, by variant, field and condition; and the transpose of that table."""
        grid = self.grid or Grid.without_conditions(self.variants)
        levels = grid.levels()
        paths = (path for found in self.sweep.variants.values() for path in found.outline.spaces)
        short = unique_path_suffixes(list(dict.fromkeys(paths)))
        texts = {}
        for label, condition, variant in grid.cells():
            edges = self.sweep.edges(label)
            for path, value in self.sweep.winner_runs(label)[0].values.items():
                texts[variant, short[path], condition] = format_field_value(value) + (
                    EDGE if path in edges else ""
                )
            texts[variant, "trials", condition] = str(len(self.sweep.variants[label].table()))
            mean, sd = self._trials[label].headroom()
            texts[variant, "headroom", condition] = (
                f"{mean:.3f} ± {sd:.3f}" if math.isfinite(mean) else "unknown"
            )
        fields = [*short.values(), "trials", "headroom"]
        if self.grid is None:
            cells = {((v,), (f,)): texts.get((v, f, ""), "–") for v in grid.variants for f in fields}
            names = ("variant",), ("hyper-parameter",)
        else:
            rows = [(v, f) for v in grid.variants for f in fields if any((v, f, c) in texts for c in levels)]
            cells = {(row, levels[c]): texts.get((*row, c), "–") for row in rows for c in levels}
            names = ("variant", "hyper-parameter"), tuple(grid.axes) or ("condition",)
        title = ". ".join([listed.title, *(note[:-1] for note in listed.notes if note == EDGE_NOTE)])
        notes = tuple(note for note in listed.notes if note != EDGE_NOTE)
        plain, transposed = (
            build_pivot_table(title, names, cells, transposed=each) for each in (False, True)
        )
        return replace(plain, notes=notes), replace(transposed, notes=notes)

    def _describe(self) -> str:
        """Return the sentences of a paper on how the variants were tuned."""
        sweeps = self.sweep.variants.values()
        block = next(iter(sweeps)).outline.block
        numbers = self.numbers()
        paths = list(dict.fromkeys(path for found in sweeps for path in found.outline.spaces))
        seeds = max(len({run.seed for run in found.runs if not run.is_refinement}) for found in sweeps)
        further = f", and the best ones on up to {seeds}" if seeds > block.seeds else ""
        stages = (
            f", in stages of {column_formatting.format_count(block.at_once, 'trial')}"
            if block.at_once
            else ""
        )
        sentences = [
            f"Each variant is tuned{' under each condition' if self.grid else ''} with "
            f"{format_range(numbers['trials'])} "
            f"trials, by {ranking_criterion.describe_ranking_metric(block.metric, block.at)}.",
            f"We tune {join_words(field_labels(paths).values())}, as far as a variant has them."
            if paths
            else "",
            f"The search is {block.search}{stages}; each trial runs on "
            f"{column_formatting.format_count(block.seeds, 'seed')}{further}.",
            "A second search follows on other seeds, and then probes of the plausible optima on new seeds."
            if any(run.is_choice for run in self.sweep.runs)
            else "",
            f"That takes {len(self.sweep.runs):,} runs, on seeds that the comparison does not use.",
            self._describe_held_out(),
            ""
            if numbers["settled"].all()
            else f"Of {len(numbers)} searches, {(~numbers['settled']).sum()} had not converged.",
            *self.sweep.describe_switched_off(),
            HEADROOM_RULE,
            self.sweep.missing(),
        ]
        return " ".join(filter(None, sentences))

    def _describe_fixed_fields(self, label: str) -> str:
        tuned = [path for found in self.sweep.variants.values() for path in found.outline.spaces]
        short = unique_path_suffixes(
            list(dict.fromkeys([*tuned, *(p for paths in self.fixed.values() for p in paths)]))
        )
        values = {path: field_type_and_value(self.variants[label], path)[1] for path in self.fixed[label]}
        return ", ".join(f"{short[path]}={format_field_value(values[path])}" for path in self.fixed[label])

    def _variant_caveats(self, label: str) -> Iterator[str]:
        found = self.sweep.variants[label]
        if pd.isna(found.table()[tuned_column(found.outline.block.metric)].iloc[0]):
            yield why_no_best(found.runs, found.outline, "study.target")
        elif self.at == "best" and not found.table()["value_round"].iloc[0]:
            yield "no round improved on the initial model, so its runs go on to their end."
        yield reused_validation_note(found.runs)
        idle = dict(fixed_and_tuned_fields.without_effect(found.runs))
        for path, values in idle.items():
            is_numeric = all(type(value) in (int, float) for value in values)
            span = (
                f" from {format_field_value(min(values))} to {format_field_value(max(values))}"
                if is_numeric
                else ""
            )
            yield f"{path} has no effect: its trials tie{span}."
        if not idle and len(table := found.table()) > 1 and table["tied"].all():
            metric = column_formatting.label(tuned_column(found.outline.block.metric))
            yield f"all trials tie by {metric}, so the first is taken."
        if any(part.where == "rule" for part in config.own_parts(self.variants[label])):
            yield self._describe_untuned(label)

    def _describe_untuned(self, label: str) -> str:
        known = [*self.sweep.variants[label].outline.spaces, *self.fixed[label]]
        return fixed_and_tuned_fields.describe_untuned(
            fixed_and_tuned_fields.untuned_numeric_fields(self.variants[label], known)
        )

    def _describe_tuned_fields(self) -> Iterator[str]:
        """Yield a line for each variant, or for each of its cells if they differ."""
        texts = {}
        for label, found in self.sweep.variants.items():
            tuned = f"tunes {', '.join(found.outline.spaces) or 'nothing'}."
            fixed = f"Fixed: {self._describe_fixed_fields(label)}." if self.fixed[label] else ""
            texts[label] = " ".join(filter(None, (tuned, fixed, self._describe_untuned(label))))
        grid = self.grid or Grid.without_conditions(texts)
        for variant in grid.variants:
            own = {label: texts[label] for c in grid.conditions if (label := grid.label(variant, c)) in texts}
            is_alike = len(set(own.values())) == 1
            yield from dict.fromkeys(
                f'"{variant if is_alike else label}" {text}' for label, text in own.items()
            )

    def _describe_similar_variants(self) -> Iterator[str]:
        tuned = {label: list(found.outline.spaces) for label, found in self.sweep.variants.items()}
        for variants in self.by_condition:
            for group in fixed_and_tuned_fields.equivalent_variant_groups(variants, tuned):
                paths = fixed_and_tuned_fields.differing_fields(variants, group, tuned[group[0]])
                yield (
                    f"{quote_names(group)} differ only in {', '.join(paths)}, where the search starts, so tuning makes "
                    f"them the same method. To keep their values, write over: {{{paths[0]}: null}} in each."
                )

    def _describe_held_out(self) -> str:
        lacking = {
            label: each
            for label, each in self.variants.items()
            if keep_test_set_unused.needs_validation_split(each)
        }
        if not lacking:
            return ""
        stop = [
            label
            for label, each in lacking.items()
            if has_client_validation_data(keep_test_set_unused.with_validation_stop_rules(each, self.target))
        ]
        text = f"Tuning holds out {keep_test_set_unused.HELD_OUT * 100:g} % of each client's examples."
        if stop:
            return f"{text} So do the compared runs of {quote_names(stop)}, whose stop rules read them."
        return f"{text} The compared runs train on them too."

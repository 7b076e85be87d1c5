"""The first half of a tuned study: a sweep with variants, on validation examples and on seeds of its own."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pandas as pd

from raysim import spec
from raysim.core.plugin import ConfigError, shown
from raysim.report import judging, units
from raysim.report.columns import may_be_of_probe
from raysim.report.headline import intended_column, validates
from raysim.report.written_table import WrittenTable, cross_table
from raysim.runtime.jobs.searches import Search
from raysim.simulation import Simulation
from raysim.spec.dotted_paths import merge_changes
from raysim.spec.fields import field_at, value_text
from raysim.stopping import Stop
from raysim.study import validation
from raysim.study.differences import quote_names
from raysim.study.grid import Grid
from raysim.study.protocol import join_words, span_text
from raysim.study.run_folders import inside, slugs
from raysim.study.variants import naming_variant

from ..definition import base_experiment
from ..earlier.studies import earlier_spaces, keep_trials, wrong_fields
from ..results import ranking
from ..results.best import Best, NoBest, end_at, why_no_best
from ..results.progress import Tally
from ..single_sweep import Sweep
from ..sweep_block import SweepConfig, read_block
from ..sweep_folder import Folder
from . import definitions, tuned_fields
from .possible_gains import PossibleGains
from .special_cases import link_special_cases
from .variant_sweep import EDGE, EDGE_NOTE, VariantSweep, short_names

UNSETTLED = "+"
UNSETTLED_NOTE = f"{UNSETTLED} The search had not settled; more trials may find better values."


def complete_variant(
    tree: dict[str, Any], label: str, changes: list[dict[str, Any]], tune: dict[str, Any], over: Any
) -> Simulation:
    """Build a variant of a tuned study from YAML's data, which may leave out values that are to be tuned."""
    spaces = _read_tune(tune).over | definitions.own_spaces(label, over)
    with naming_variant(label):
        return base_experiment(functools.reduce(merge_changes, changes, tree), spaces, is_adaptive=True)


def _read_tune(tune: dict[str, Any]) -> SweepConfig:
    has_scheduler = tune.get("scheduler") not in (None, "none")
    block = read_block({"search": "quasi" if has_scheduler else "adaptive"} | tune, "study.tune")
    return replace(block, samples="auto") if block.search == "adaptive" and block.samples is None else block


class StudyTuning:
    """Chooses the values of a study's variants. Call ``prepare`` first.

    Args:
        name: the study's.
        tune: the fields of the block ``sweep``. Its ``variants`` may only add spaces to the study's.
        target: the study's.
        budget: the study's.
        grid: the study's conditions, if it has any.

    Attributes:
        target, budget: the study's, or those in ``tune["at"]``: tuning and comparison use one measure.
        at: "last", "best" or a number of last evaluations, as in ``tune``.
        sweep: the sweep; it has no folder and no runs before ``hold_open`` or ``read``.
        fixed: by label, the fields that are not tuned since a condition sets them, or they tell variants apart.
        faults: by label, what an earlier release that began the variant has tuned wrongly.

    Raises:
        ConfigError: the message names the variant and the field.
    """

    sweep: VariantSweep
    _gains: PossibleGains | None

    def __init__(
        self,
        name: str,
        tune: dict[str, Any],
        target: dict[str, float] | None,
        budget: dict[str, float] | None,
        grid: Grid | None = None,
    ) -> None:
        block = _read_tune(tune)
        self.target = _agree("target", target, judging.target_of(block.at))
        self.budget = _agree("budget", budget, judging.budget_of(block.at) and block.at)
        self.at = "last" if judging.budget_of(block.at) or judging.target_of(block.at) else block.at
        self._name, self._written, self._grid, self._has_metric = name, block, grid, "metric" in tune
        self._has_trials = bool(tune.get("trials") or tune.get("samples"))
        # A list of fields, or a search that is not adaptive, is the user's whole choice.
        self._adds_declared = not block.over or (
            block.search == "adaptive" and isinstance(tune["over"], Mapping)
        )

    def begun_earlier(self, folder: Path | str, labels: Sequence[str]) -> dict[str, dict[str, Any]]:
        """Return the spaces of each variant whose tuning in a folder was begun by a release up to 0.6."""
        found = {label: earlier_spaces(inside(folder, slug)) for label, slug in slugs(list(labels)).items()}
        return {label: spaces for label, spaces in found.items() if spaces is not None}

    def prepare(
        self, variants: Mapping[str, Simulation], earlier: Mapping[str, dict[str, Any]] | None = None
    ) -> None:
        """Decide what is tuned, for experiments that are within the budget; see ``begun_earlier`` for the rest."""
        self._given, self._earlier = dict(variants), earlier or {}
        self._block = self._with_measure(self._written)
        self._spaces = _spaces_of_variants(self._block, variants)
        self._experiments = {label: self._for_tuning(label, each) for label, each in variants.items()}
        self.fixed: dict[str, list[str]] = {label: [] for label in variants}
        asked = {label: [*self._block.over, *self._spaces.get(label, {})] for label in variants}
        if self._grid is not None:
            self._fix(tuned_fields.fixed_by_conditions(variants, self._grid, asked))
        for group in self._by_condition():
            self._fix(tuned_fields.fixed_by_twins(group, self._tuned_paths(), asked))
        self.faults: dict[str, list[str]] = {}
        tuned = self._tuned_paths()
        for label, stored in self._earlier.items():
            self.faults[label] = list(wrong_fields(variants[label], stored, tuned[label], self.fixed[label]))
            if self.faults[label]:  # it goes on as it began
                self._spaces[label] = stored | {path: None for path in tuned[label] if path not in stored}
                self.fixed[label] = []
        self.sweep = self._new_sweep(None)

    def _by_condition(self) -> list[dict[str, Simulation]]:
        if self._grid is None:
            return [self._given]
        groups: dict[str, dict[str, Simulation]] = {}
        for label, condition, _ in self._grid.cells():
            if label in self._given:
                groups.setdefault(condition, {})[label] = self._given[label]
        return list(groups.values())

    def _tuned_paths(self) -> dict[str, list[str]]:
        paths = {}
        for label, each in self._given.items():
            with naming_variant(label):
                own = self._spaces.get(label, {})
                paths[label] = list(definitions.spaces_of(each, self._block, own, self._adds_declared))
        return paths

    def _fix(self, fields: Mapping[str, list[str]]) -> None:
        for label, paths in fields.items():
            self.fixed[label] += paths
            self._spaces[label] = self._spaces.get(label, {}) | dict.fromkeys(paths)

    def _with_measure(self, block: SweepConfig) -> SweepConfig:
        """Rank as the study compares, but on validation examples."""
        at, metric = "last" if judging.budget_of(block.at) else block.at, block.metric
        if self.target and (not self._has_metric or units.is_cost(metric)):
            at = {self._held_column(column): value for column, value in self.target.items()}
            metric = metric if self._has_metric else "client_updates"
        return replace(block, at=at, metric=self._held_column(metric))

    def _held_column(self, column: str) -> str:
        experiments = list(self._given.values())
        column = intended_column(column, experiments)
        if all(map(validation.has_no_test_set, experiments)):
            return column
        return validation.require_on_validation(column, experiments[0])

    def _new_sweep(self, folder: Path | str | None, resumes: bool = True) -> VariantSweep:
        made = definitions.of_experiments(
            self._name, self._experiments, self._block, self._spaces, adds_declared=self._adds_declared
        )
        sweep, self._gains = VariantSweep(self._name, made, folder, self._grid), None
        for found in sweep.variants.values() if resumes and not self._has_trials else ():
            keep_trials(found.definition, found.folder)
        return sweep

    def _for_tuning(self, label: str, experiment: Simulation) -> Simulation:
        """The experiment on seeds that the study does not use, which ends at the target and measures no more."""
        with naming_variant(label):
            experiment = validation.for_tuning(experiment, self._block.seeds + self._block.rechecks)
            stop = list(experiment.stop)
            if (target := judging.target_of(self._block.at)) and Stop(target=target) not in stop:
                stop.append(Stop(target=target))
            # Probes take time, and keep runs out of stacks.
            return experiment.replaced(
                stop=stop, probes=experiment.probes if self._needs_probes(stop) else ()
            )

    def _needs_probes(self, stop: Sequence[Stop]) -> bool:
        """Return whether tuning ranks, shows or stops by a column that a probe might measure."""
        watched = [column for rule in stop for column in (*(rule.target or ()), rule.metric) if column]
        return any(map(may_be_of_probe, (self._block.metric, *self._block.columns, *watched)))

    @contextlib.contextmanager
    def hold_open(
        self, folder: Path | str | None, fresh: bool, tell: Callable[[str], Any] | None, further: int
    ) -> Iterator[dict[str, Search]]:
        """Yield each variant's search, as ``VariantSweep.hold_open`` does; ``further`` runs follow them."""
        self.tally = Tally(further)
        self.sweep = self._new_sweep(folder, resumes=not fresh)
        if tell:
            for line in filter(
                None, (*self._describe_fields(), *self._describe_twins(), self._describe_held_out())
            ):
                tell(line)
        with self.sweep.hold_open(self.sweep.exists and not fresh, fresh, tell, self.tally) as searches:
            yield searches

    def require_idle(self, folder: Path) -> None:
        """Refuse a folder in which another process is tuning."""
        for each in (Folder(folder / slug) for slug in slugs(list(self._given)).values()):
            with each.hold_lock() if each.exists else contextlib.nullcontext():
                pass

    @property
    def varies_loss(self) -> bool:
        """True if the metric that all compared runs share may depend on the chosen values."""
        paths = (path for found in self.sweep.variants.values() for path in found.definition.spaces)
        return any(path.partition(".")[0] in ("loss", "data", "evaluation") for path in paths)

    def read(self, folder: Path | str) -> None:
        """Read the sweep, and run nothing.

        Raises:
            ConfigError: it has not ended.
        """
        self.sweep = self._new_sweep(folder)
        link_special_cases(found.definition for found in self.sweep.variants.values())
        for label, found in sorted(
            self.sweep.variants.items(), key=lambda each: each[1].definition.course.depth
        ):
            with naming_variant(label):
                found.read_runs()
            if len(found.runs) < found.total:
                raise ConfigError(
                    f"The tuning of {label!r} in {folder} has {len(found.runs)} of its {found.total} runs, so there is "
                    "nothing to compare yet."
                )

    # ---- results ---------------------------------------------------------------------------------------------

    @property
    def metric(self) -> tuple[str, units.Mode] | None:
        """The column that the user has named to tune by, as the compared runs have it, and its direction."""
        definition = next(iter(self.sweep.variants.values())).definition
        return (definition.block.metric.removeprefix("val_"), definition.mode) if self._has_metric else None

    def winner(self, label: str) -> Simulation:
        """Return a variant's experiment with the values that were chosen, and with stop rules on validation."""
        found = self.sweep.variants[label]
        if len(found.failed) == len(found.runs):
            raise ConfigError(f"Variant {label!r}: every run of its tuning failed. {found.failed[0].error}")
        winner = found.definition.with_point(self._given[label], self.sweep.winner_runs(label)[0].values)
        return winner if label in self._earlier else validation.stopping_on_validation(winner, self.target)

    def end_at_best_round(self, label: str) -> Callable[[Simulation], Simulation] | None:
        """Return what ends a compared run at the chosen round, if tuning has chosen one before the last."""
        found = self.sweep.variants[label]
        row = (
            Best(found.runs, found.definition).early_end()
            if self.at == "best" and self._has_best(found)
            else None
        )
        return None if row is None else functools.partial(end_at, row=row)

    @staticmethod
    def _has_best(found: Sweep) -> bool:
        try:
            Best(found.runs, found.definition)
        except NoBest:
            return False
        return True

    def numbers(self) -> pd.DataFrame:
        """Return a row per variant: the chosen values by field, ``trials``, those at an ``edge``, and ``settled``."""
        winners = self.sweep.winners()
        fields = [path for found in self.sweep.variants.values() for path in found.definition.spaces]
        table = winners.reindex(index=list(self._given), columns=[*dict.fromkeys(fields), "trials", "edge"])
        return table.assign(settled=[self.gains.has_settled(label) for label in self._given])

    @property
    def gains(self) -> PossibleGains:
        """What the variants might still gain."""
        self._gains = self._gains or PossibleGains(
            {k: each for k, each in self.sweep.variants.items() if each.runs}
        )
        return self._gains

    def chosen_values(self) -> WrittenTable:
        """Return each variant's values and number of trials, with sentences that qualify them."""
        sweeps, block = self.sweep.variants, next(iter(self.sweep.variants.values())).definition.block
        numbers = self.numbers()
        trials = numbers["trials"].astype(str) + numbers["settled"].map({True: "", False: UNSETTLED})
        cells = {"chosen values": self.sweep.values_text, "fixed": self._fixed_text}
        if not any(self.fixed.values()):
            del cells["fixed"]
        rows = tuple(
            (label, *(cell(label) or "–" for cell in cells.values()), trials[label]) for label in sweeps
        )
        title = f"{self._name}: values chosen on other seeds, by {ranking.measure_in_words(block.metric, block.at)}"
        sentences = [
            self._describe_held_out(),
            EDGE_NOTE if any(map(self.sweep.edges, sweeps)) else "",
            "" if numbers["settled"].all() else UNSETTLED_NOTE,
            *self._describe_twins(),
            *(f'"{label}": {text}' for label in sweeps for text in self._reservations(label) if text),
            self.sweep.missing(),
        ]
        heads = ("variant", *cells, "trials")
        return WrittenTable(title, heads, rows, numbers=False, notes=tuple(filter(None, sentences)))

    def settings_table(self, transposed: bool) -> WrittenTable:
        """Return the chosen values for a paper: by variant and field, and under each condition."""
        grid = self._grid or Grid.without_conditions(self._given)
        levels = grid.levels()
        paths = (path for found in self.sweep.variants.values() for path in found.definition.spaces)
        short = short_names(list(dict.fromkeys(paths)))
        texts = {}
        for label, condition, variant in grid.cells():
            edges = self.sweep.edges(label)
            for path, value in self.sweep.winner_runs(label)[0].values.items():
                texts[variant, short[path], condition] = value_text(value) + (EDGE if path in edges else "")
            mark = "" if self.gains.has_settled(label) else UNSETTLED
            texts[variant, "trials", condition] = f"{len(self.sweep.variants[label].table())}{mark}"
        fields = [*short.values(), "trials"]
        if self._grid is None:
            cells = {((v,), (f,)): texts.get((v, f, ""), "–") for v in grid.variants for f in fields}
            names = ("variant",), ("field",)
        else:
            rows = [(v, f) for v in grid.variants for f in fields if any((v, f, c) in texts for c in levels)]
            cells = {(row, levels[c]): texts.get((*row, c), "–") for row in rows for c in levels}
            names = ("variant", "field"), tuple(grid.axes) or ("condition",)
        listed = self.chosen_values()
        title = ". ".join(
            [listed.title, *(note[:-1] for note in listed.notes if note in (EDGE_NOTE, UNSETTLED_NOTE))]
        )
        notes = tuple(note for note in listed.notes if note not in (EDGE_NOTE, UNSETTLED_NOTE))
        return replace(cross_table(title, names, cells, transposed=transposed), notes=notes)

    def describe(self) -> str:
        """Return the sentences of a paper on how the variants were tuned."""
        sweeps = self.sweep.variants.values()
        block = next(iter(sweeps)).definition.block
        numbers = self.numbers()
        paths = list(dict.fromkeys(path for found in sweeps for path in found.definition.spaces))
        seeds = units.count_text(len({run.seed for run in self.sweep.runs}), "seed")
        sentences = [
            f"Each method is tuned{' under each condition' if self._grid else ''} with {span_text(numbers['trials'])} "
            f"trials, by {ranking.measure_in_words(block.metric, block.at)}.",
            f"The tuned fields are {join_words(short_names(paths).values())}, as far as a method has them."
            if paths
            else "",
            f"That takes {len(self.sweep.runs):,} runs, on {seeds} that the comparison does not use.",
            self._describe_held_out(),
            ""
            if numbers["settled"].all()
            else f"Of {len(numbers)} searches, {(~numbers['settled']).sum()} had not settled.",
            "A lead counts only beyond what further tuning might gain.",
            self.sweep.missing(),
        ]
        return " ".join(filter(None, sentences))

    def _fixed_text(self, label: str) -> str:
        tuned = [path for found in self.sweep.variants.values() for path in found.definition.spaces]
        short = short_names(
            list(dict.fromkeys([*tuned, *(p for paths in self.fixed.values() for p in paths)]))
        )
        value = lambda path: value_text(field_at(self._given[label], path)[1])
        return ", ".join(f"{short[path]}={value(path)}" for path in self.fixed[label])

    def _reservations(self, label: str) -> Iterator[str]:
        found = self.sweep.variants[label]
        if not self._has_best(found):
            yield why_no_best(found.runs, found.definition, "study.target")
        elif self.at == "best" and not found.table()["value_round"].iloc[0]:
            yield "no round improved on the initial model, so its runs go on to their end."
        idle = dict(tuned_fields.without_effect(found.runs))
        for path, values in idle.items():
            is_numeric = all(type(value) in (int, float) for value in values)
            span = f" from {value_text(min(values))} to {value_text(max(values))}" if is_numeric else ""
            yield f"{path} has no effect: its trials tie{span}."
        if not idle and len(table := found.table()) > 1 and table["tied"].all():
            yield f"all trials tie by {units.label(found.definition.block.metric)}, so the first is taken."
        if any(part.where == "rule" for part in spec.own_parts(self._given[label])):
            yield self._describe_untuned(label)

    def _describe_untuned(self, label: str) -> str:
        known = [*self.sweep.variants[label].definition.spaces, *self.fixed[label]]
        return tuned_fields.describe_untuned(tuned_fields.untuned_numbers(self._given[label], known))

    def _describe_fields(self) -> Iterator[str]:
        """Yield a line for each variant, or for each of its cells if they differ."""
        texts = {}
        for label, found in self.sweep.variants.items():
            tuned = f"tunes {', '.join(found.definition.spaces) or 'nothing'}."
            fixed = f"Fixed: {self._fixed_text(label)}." if self.fixed[label] else ""
            texts[label] = " ".join(filter(None, (tuned, fixed, self._describe_untuned(label))))
        grid = self._grid or Grid.without_conditions(texts)
        for variant in grid.variants:
            own = {label: texts[label] for c in grid.conditions if (label := grid.label(variant, c)) in texts}
            is_alike = len(set(own.values())) == 1
            yield from dict.fromkeys(
                f'"{variant if is_alike else label}" {text}' for label, text in own.items()
            )

    def _describe_twins(self) -> Iterator[str]:
        tuned = {label: list(found.definition.spaces) for label, found in self.sweep.variants.items()}
        for variants in self._by_condition():
            for group in tuned_fields.twins(variants, tuned):
                paths = tuned_fields.differing_fields(variants, group, tuned[group[0]])
                yield (
                    f"{quote_names(group)} differ only in {', '.join(paths)}, where the search starts, so tuning makes "
                    f"them the same method. To keep their values, write over: {{{paths[0]}: null}} in each."
                )

    def _describe_held_out(self) -> str:
        lacking = {label: each for label, each in self._given.items() if validation.lacks_validation(each)}
        if not lacking:
            return ""
        holds_out = lambda each: validates(validation.stopping_on_validation(each, self.target))
        stop = [label for label, each in lacking.items() if label not in self._earlier and holds_out(each)]
        text = f"Tuning holds out {validation.HELD_OUT * 100:g} % of each client's examples."
        if stop:
            return f"{text} So do the compared runs of {quote_names(stop)}, whose stop rules read them."
        return f"{text} The compared runs train on them too."


def _agree(what: str, of_study: Any, of_tuning: Any) -> Any:
    if of_study and of_tuning and of_study != of_tuning:
        raise ConfigError(
            f"study.{what} is {shown(of_study)}, but study.tune.at is {shown(of_tuning)}. Tuning uses the study's "
            "measure: leave at out."
        )
    return of_study or of_tuning or None


def _spaces_of_variants(block: SweepConfig, variants: Mapping[str, Simulation]) -> dict[str, dict[str, Any]]:
    for label, fields in block.variants.items():
        if label not in variants or not isinstance(fields, dict) or fields.keys() - {"over"}:
            raise ConfigError(
                f"study.tune.variants gives variants spaces of their own, as in {{{next(iter(variants))!r}: "
                f"{{'over': {{...}}}}}}, got {shown({label: fields})}. Known: {', '.join(variants)}."
            )
    return {
        label: definitions.own_spaces(label, fields.get("over")) for label, fields in block.variants.items()
    }

"""The first half of a tuned study: a sweep with variants, on validation examples and on seeds of its own."""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pandas as pd

from raysim.core.plugin import ConfigError, shown
from raysim.core.traits import trait
from raysim.report import units
from raysim.report.columns import known_column, may_be_of_probe
from raysim.report.headline import intended_column, validates
from raysim.report.written_table import WrittenTable
from raysim.simulation import Simulation
from raysim.spec.dotted_paths import merge_changes
from raysim.stopping import Stop
from raysim.study import budgets
from raysim.study.variants import naming_variant

from ..definition import base_experiment
from ..results import ranking
from ..results.best import Best, NoBest
from ..single_sweep import Sweep
from ..sweep_block import SweepConfig, read_block
from . import definitions
from .variant_sweep import EDGE, EDGE_NOTE, VariantSweep

HELD_OUT = 0.1  # share of each client's examples, unless the experiment holds some out
WRAP = 1_000_000  # tuning takes the seeds just before the study's; before 0 come those below this one


def complete_variant(
    tree: dict[str, Any], label: str, changes: list[dict[str, Any]], tune: dict[str, Any], over: Any
) -> Simulation:
    """Build a variant of a tuned study from YAML's data, which may leave out values that are to be tuned."""
    spaces = _read_tune(tune).over | definitions.own_spaces(label, over)
    with naming_variant(label):
        return base_experiment(functools.reduce(merge_changes, changes, tree), spaces, is_adaptive=True)


def _read_tune(tune: dict[str, Any]) -> SweepConfig:
    has_scheduler = tune.get("scheduler") not in (None, "none")
    try:
        return read_block({"search": "quasi" if has_scheduler else "adaptive"} | tune)
    except ConfigError as error:
        raise ConfigError(re.sub(r"\bsweep(?=[.:]| has)", "study.tune", str(error))) from None


class StudyTuning:
    """Chooses the values of a study's variants.

    Args:
        name: the study's.
        variants: its experiments by label.
        tune: the fields of the block ``sweep``. Its ``variants`` may only add spaces to the study's.
        target: the study's.
        budget: the study's.

    Attributes:
        target, budget: the study's, or those in ``tune["at"]``: tuning and comparison use one measure.
        sweep: the sweep; it has no folder and no runs before ``run`` or ``read``.

    Raises:
        ConfigError: the message names the variant and the field.
    """

    def __init__(
        self,
        name: str,
        variants: Mapping[str, Simulation],
        tune: dict[str, Any],
        target: dict[str, float] | None,
        budget: dict[str, float] | None,
    ) -> None:
        block = _read_tune(tune)
        self.target = _agree("target", target, ranking.target_of(block.at))
        self.budget = _agree("budget", budget, ranking.budget_of(block.at) and block.at)
        self._name, self._given = name, budgets.all_within(variants, self.budget)
        self._holds_out = [label for label, each in variants.items() if _lacks_validation(each)]
        block = self._with_measure(block, "metric" in tune)
        self._block, self._spaces = block, _spaces_of_variants(block, variants)
        # A list of fields, or a search that is not adaptive, is the user's whole choice.
        self._adds_declared = not block.over or (
            block.search == "adaptive" and isinstance(tune["over"], Mapping)
        )
        self.sweep = self._new_sweep(None)

    def _with_measure(self, block: SweepConfig, has_metric: bool) -> SweepConfig:
        """Rank as the study compares, but on validation examples."""
        at, metric = "last" if ranking.budget_of(block.at) else block.at, block.metric
        if self.target and (not has_metric or units.is_cost(metric)):
            at = {self._held_column(column): value for column, value in self.target.items()}
            metric = metric if has_metric else "client_updates"
        return replace(block, at=at, metric=self._held_column(metric))

    def _held_column(self, column: str) -> str:
        experiments = list(self._given.values())
        column = intended_column(column, experiments)
        if all(trait(each.data, "tests_training_data") and not validates(each) for each in experiments):
            return column
        return _on_validation(column, experiments[0])

    def _new_sweep(self, folder: Path | str | None) -> VariantSweep:
        experiments = {}
        for label, each in self._given.items():
            with naming_variant(label):
                experiments[label] = self._for_tuning(each, label in self._holds_out)
        made = definitions.of_experiments(
            self._name, experiments, self._block, self._spaces, adds_declared=self._adds_declared
        )
        return VariantSweep(self._name, made, folder)

    def _for_tuning(self, experiment: Simulation, holds_out: bool) -> Simulation:
        """The experiment with seeds that the study does not use, and with nothing that looks at test examples."""
        first = experiment.seed - self._block.seeds - self._block.rechecks
        changes: dict[str, Any] = {"seed": first + WRAP * (first < 0), "loggers": ()}
        if holds_out:
            changes["evaluation.validation"] = HELD_OUT
        stop = list(experiment.stop)
        if holds_out or validates(experiment):
            stop = [_stop_on_validation(rule, experiment) for rule in stop]
        if (target := ranking.target_of(self._block.at)) and Stop(target=target) not in stop:
            stop.append(Stop(target=target))
        if not self._needs_probes(stop):
            changes["probes"] = ()  # they take time, and keep runs out of stacks
        return experiment.replaced(changes | {"stop": tuple(stop)})

    def _needs_probes(self, stop: Sequence[Stop]) -> bool:
        """Return whether tuning ranks, shows or stops by a column that a probe might measure."""
        watched = [column for rule in stop for column in (*(rule.target or ()), rule.metric) if column]
        return any(map(may_be_of_probe, (self._block.metric, *self._block.columns, *watched)))

    def run(
        self, folder: Path | str | None, fresh: bool, tell: Callable[[str], Any] | None, further: int
    ) -> None:
        """Run or resume the sweep; ``further`` is the number of runs that follow it."""
        self.sweep = self._new_sweep(folder)
        if tell and self._holds_out:
            tell(self._describe_held_out())
        self.sweep.run(resume=self.sweep.exists and not fresh, fresh=fresh, tell=tell, further=further)
        for label, found in self.sweep.variants.items():
            if len(found.failed) == len(found.runs):
                raise ConfigError(
                    f"Variant {label!r}: every run of its tuning failed. {found.failed[0].error}"
                )

    def read(self, folder: Path | str) -> None:
        """Read the sweep, and run nothing.

        Raises:
            ConfigError: it has not ended.
        """
        self.sweep = self._new_sweep(folder)
        for label, found in self.sweep.variants.items():
            with naming_variant(label):
                found.read_runs()
            if len(found.runs) < found.total:
                raise ConfigError(
                    f"The tuning of {label!r} in {folder} has {len(found.runs)} of its {found.total} runs, so there is "
                    "nothing to compare yet."
                )

    def winners(self) -> dict[str, Simulation]:
        """Return the study's experiments with the values that were chosen."""
        return {label: self._winner(label, found) for label, found in self.sweep.variants.items()}

    def _winner(self, label: str, found: Sweep) -> Simulation:
        definition = found.definition
        experiment = definition.with_point(self._given[label], self.sweep.winner_runs(label)[0].values)
        if definition.block.at == "best" and self._has_best(found):  # the round was chosen too
            ended = Best(found.runs, definition).experiment()
            added = ended.stop[len(definition.base.stop) :]
            return experiment.replaced(rounds=ended.rounds, stop=(*experiment.stop, *added))
        return experiment

    @staticmethod
    def _has_best(found: Sweep) -> bool:
        try:
            Best(found.runs, found.definition)
        except NoBest:
            return False
        return True

    def numbers(self) -> pd.DataFrame:
        """Return a row per variant: the chosen values by field, ``trials``, and the fields at an ``edge``."""
        winners = self.sweep.winners()
        fields = [path for found in self.sweep.variants.values() for path in found.definition.spaces]
        return winners.reindex(index=list(self._given), columns=[*dict.fromkeys(fields), "trials", "edge"])

    def margins(self, columns: Sequence[str]) -> dict[str, dict[str, float]]:
        """Return by variant how far its two best trials are apart in these columns, on validation examples if any."""
        margins = {}
        for label, found in self.sweep.variants.items():
            measured = {name for run in found.runs for row in run.rows[-1:] for name in row}
            names = {column: f"val_{column}" if f"val_{column}" in measured else column for column in columns}
            is_held = lambda name, each=found: (
                not (each.definition.evaluation.is_tested(name) and validates(each.definition.base))
            )
            names = {
                column: name
                for column, name in names.items()
                if name not in found.definition.spaces and is_held(name)
            }
            best = found.table(None, list(names.values())).head(2)
            apart = {column: float(best[name].max() - best[name].min()) for column, name in names.items()}
            margins[label] = {column: value for column, value in apart.items() if math.isfinite(value)}
        return margins

    def chosen_values(self) -> WrittenTable:
        """Return each variant's values and number of trials, with sentences that qualify them."""
        sweeps, block = self.sweep.variants, next(iter(self.sweep.variants.values())).definition.block
        trials = self.numbers()["trials"]
        rows = tuple((label, self.sweep.values_text(label) or "–", str(trials[label])) for label in sweeps)
        title = f"{self._name}: values chosen on other seeds, by {ranking.measure_in_words(block.metric, block.at)}"
        sentences = [
            self._describe_held_out(),
            EDGE_NOTE * any(EDGE in self.sweep.values_text(label) for label in sweeps),
            *(
                f'"{label}": ' + found.why_no_best().replace("sweep.at", "study.target")
                for label, found in sweeps.items()
                if not self._has_best(found)
            ),
            self.sweep.missing(),
        ]
        heads = ("variant", "chosen values", "trials")
        return WrittenTable(title, heads, rows, numbers=False, notes=tuple(filter(None, sentences)))

    def _describe_held_out(self) -> str:
        if not self._holds_out:
            return ""
        return f"Tuning holds out {HELD_OUT * 100:g} % of each client's examples. The compared runs train on them too."


def _agree(what: str, of_study: Any, of_tuning: Any) -> Any:
    if of_study and of_tuning and of_study != of_tuning:
        raise ConfigError(
            f"study.{what} is {shown(of_study)}, but study.tune.at is {shown(of_tuning)}. Tuning uses the study's "
            "measure: leave at out."
        )
    return of_study or of_tuning or None


def _lacks_validation(experiment: Simulation) -> bool:
    return not (validates(experiment) or trait(experiment.data, "tests_training_data"))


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


def _on_validation(column: str, experiment: Simulation) -> str:
    """Return the column that measures the same on validation examples, or itself if it needs no test examples.

    Raises:
        ConfigError: it is measured on test examples alone.
    """
    evaluation = experiment.evaluation
    held = replace(evaluation, validation=evaluation.validation or 1e-9).on_validation(column)
    of_sets = tuple(each.column("") for each in evaluation.test_sets)
    if held == column and (evaluation.is_tested(column) or column.startswith((*of_sets, "unseen_"))):
        raise ConfigError(
            f"{column} is measured on test examples alone, which must not affect the choice of values. Tune by a "
            "metric such as loss or accuracy, which validation examples have too: study.tune.metric."
        )
    is_of_function = (
        evaluation.function and known_column(held) is None and not held.startswith(("val_", "train_"))
    )
    return f"val_{held}" if is_of_function else held


def _stop_on_validation(rule: Stop, experiment: Simulation) -> Stop:
    if rule.budget:
        return rule
    if rule.target:
        return replace(
            rule, target={_on_validation(column, experiment): v for column, v in rule.target.items()}
        )
    return replace(
        rule, metric=_on_validation(rule.metric or intended_column("loss", [experiment]), experiment)
    )

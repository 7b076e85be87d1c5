"""Scaling regimes: where a larger batch, more clients or more local steps stop helping.

An experiment's YAML with one more block:

    regimes:
      along: batch_size                    # or clients, local_steps
      values: [1, 2, 4, 8, 16, 32, 64]
      target: 0.1                          # of the test loss; metric: accuracy, or another, with mode: max or min
      steps: {log_grid: [0.25, 4, 7]}      # step sizes around a guess that grows with the value
      seeds: 3
      max_rounds: 2000
      examples_per_round: 64               # with one client: its local steps of a round use so many examples
      variants:                            # several methods in one figure; changes as in a study
        SGD: {}
        MaSS: {local.optimizer: {name: MaSS, lr: 0.1, alpha: 0.05, kappa: 2}}

For each value the best step size is the one with the lowest mean number of rounds to the target over seeds. The regimes
are then fitted (see ``fits.py``) and shown beside theory, from the training data, and the gradient noise scale.

For a language model, batch sizes are fitted and shown in tokens: those in one step of all clients of a round.

Batches come from shuffled epochs. Theory assumes independent draws, so use a training set several times larger than the
largest batch.
"""

from __future__ import annotations

import dataclasses
import functools
import json
import math
import warnings
from collections.abc import Callable, Iterator, Mapping
from importlib.metadata import version
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pandas as pd

from raysim import old_names, spec
from raysim.core.common.tokens import tokens_per_example
from raysim.core.plugin import ConfigError
from raysim.engine.machine.torch_defaults import torch_defaults
from raysim.files.file_paths import absolute, anchor_paths
from raysim.files.folder_names import require_folder_name
from raysim.optimizers.mass import MaSS
from raysim.privacy.planned import plans_noise
from raysim.report.headline import caution
from raysim.report.written_table import WrittenTable, csv
from raysim.runtime.job_hardware import ManyRuns, choose_hardware
from raysim.runtime.listeners.events import like_ctrl_c
from raysim.runtime.listeners.warning_once import each_warning_once
from raysim.runtime.processes import AS_PLACED, Hardware, Processes, processes
from raysim.simulation import Simulation
from raysim.stored import owner, storage
from raysim.stored.mirror import working_folder
from raysim.stored.storage import write
from raysim.study.variants import require_few, variant

from ..earlier.runs import warn_of_earlier_costs
from ..population import stackable_groups
from ..records import in_common
from ..run_cache import RunCache
from . import advice, fits, noise
from .regimes_config import (
    RegimesConfig,
    may_shorten_rounds,
    read,
    require,
    require_examples,
    server_optimizer,
    with_clients,
    with_every_evaluation,
)
from .result import FEW_ROUNDS, Finding, RegimesResult
from .stepsize import Goal, StepSizeSearch
from .theory import Theory, theory

if TYPE_CHECKING:
    from raysim.report.notebook_figure import Figure


FIRST = 32  # the first value is tried for max_rounds / FIRST rounds; later ones follow from the value before
AIM = 10  # rounds to the target, once rounds are shortened
MARGIN = 1.15
NOISE_BATCH = 64  # examples in a batch of the noise scale, unless all values are smaller


class Regimes:
    """Finds where larger batches, more clients or more local steps stop helping; ``from_yaml`` makes one.

    Args:
        block: the ``regimes`` block.
        variants: experiments by label.
        name: name of the probe.
    """

    cost = old_names.Attribute("result.cost")
    iterations = old_names.Attribute("result.iterations")
    sizes = old_names.Attribute("result.sizes")
    steps_per_round = old_names.Attribute("result.steps_per_round")

    def __init__(
        self, block: RegimesConfig, variants: Mapping[str, Simulation], name: str = "regimes"
    ) -> None:
        metric = in_common(block.metric, [s.evaluation for s in variants.values()])
        if text := caution("regimes.metric", metric, variants.values()):
            warnings.warn(text, stacklevel=2)
        self.block = dataclasses.replace(block, metric=metric)
        unlogged = {
            label: s.replaced(loggers=()) for label, s in variants.items()
        }  # there are hundreds of runs
        self.variants = {label: with_every_evaluation(self.block, s) for label, s in unlogged.items()}
        self.name, self.result = name, RegimesResult(name, self.block)
        require_folder_name("The probe's name", name)
        for simulation in self.variants.values():
            require(block, simulation)

    @classmethod
    def from_yaml(cls, text: str, overrides: list[str] | None = None, name: str = "") -> Regimes:
        """Read a probe from YAML: an experiment and the block ``regimes``.

        Args:
            text: YAML.
            overrides: changes to either, as ``dotted.path=value``.
            name: name if the text has none.

        Raises:
            ConfigError: the message names the field, the value given and the values allowed.
        """
        tree = spec.read(text, overrides or [])
        block = tree.pop("regimes", None)
        if not isinstance(block, dict):
            raise ConfigError(
                "This experiment has no block `regimes:`. Add one (regimes: {along: "
                "batch_size, values: [1, 2, 4, 8], target: 0.1}), or run it alone with: raysim run"
            )
        built = read(block)
        rates = len(built.values) * built.steps.log_grid[2]
        require_few("This probe", rates * max(1, len(built.variants)), built.seeds)
        if (
            built.along == "clients"
            and isinstance(tree.get("partition"), dict)
            and "clients" in tree["partition"]
        ):
            # A cohort may need that many.
            tree["partition"] = tree["partition"] | {"clients": built.values[-1]}
        spec.name_it(tree, name, "regimes")
        name = str(tree["name"])
        made = {label: variant(tree, label, c) for label, c in built.variants.items()}
        return cls(built, made or {name: variant(tree, name)}, name)

    def anchored(self, folder: Path) -> Regimes:
        """Return the probe with relative paths resolved against the folder of its file, where those files exist."""
        return Regimes(
            self.block, {n: absolute(anchor_paths(s, folder)) for n, s in self.variants.items()}, self.name
        )

    @torch_defaults()
    def run(
        self,
        tell: Callable[[str], object] | None = None,
        folder: str | Path | None = None,
        fresh: bool = False,
    ) -> Regimes:
        """Find the best step size of every value of every variant, and fit the regimes.

        Args:
            tell: called with a line about each step.
            folder: path or URL for the runs and results, so that the same call resumes after an interruption; None
                stores nothing.
            fresh: remove earlier runs first.

        Returns:
            The probe itself with its findings, even if it was interrupted.

        Raises:
            ConfigError: the experiment's data do not fit the block, or the folder cannot be written.
        """
        with like_ctrl_c(), each_warning_once():
            if folder is None:
                self._run(RunCache(None), tell)
                return self
            place = storage.as_place(folder)
            _require_room(place)
            with working_folder(place, ("tried", *owner.PROBE)) as working:
                self._run(RunCache(working.path, fresh, tell, place), tell)
                warn_of_earlier_costs(working.path, self.table(), place)
                _write(working.path, self.result)
        return self

    def _run(self, cache: RunCache, tell: Callable[[str], object] | None) -> None:
        findings = {label: self._ready(label, s) for label, s in self.variants.items()}
        self.result = RegimesResult(self.name, self.block)
        hardware = self._choose_hardware(list(findings.values()), tell)
        for label, found in findings.items():
            self.findings[label] = found
            with processes(found.simulation.placement, tell, hardware) as there:
                self._search(
                    label, found, functools.partial(cache.run_all, there=there, hardware=hardware), tell
                )
                self._judge(found, there, hardware)

    def _choose_hardware(self, findings: list[Finding], tell: Callable[[str], object] | None) -> Hardware:
        """Return the hardware of all runs, unless variants have placements of their own."""
        place = findings[0].simulation.placement
        if any(found.simulation.placement != place for found in findings):
            return AS_PLACED
        runs = self.block.steps.log_grid[2] * self.block.seeds
        return choose_hardware(ManyRuns(place, self._first_stacks(findings), runs), tell or (lambda _: None))

    def _first_stacks(self, findings: list[Finding]) -> Iterator[list[Simulation]]:
        """Yield the stacks with which the search begins at each value, but for their step sizes."""
        for found in findings:
            rates = self.block.steps.around(self._first_guess(found.simulation, found.theory))
            for value in self.block.values:
                runs = [
                    self._at(found, value, lr, found.simulation.seed, self.block.max_rounds) for lr in rates
                ]
                yield from [
                    [runs[i] for i in group] for group, _ in stackable_groups(runs)
                ] * self.block.seeds

    def table(self) -> pd.DataFrame:
        """Return a row per variant and value: best step size, and cost of the target as mean and ``_sd`` over seeds."""
        return advice.table(self._require_result())

    def text(self) -> str:
        """Return advice on which value to use."""
        return advice.text(self._require_result())

    def printed(self) -> WrittenTable:
        """Return the table for rich to print."""
        return advice.table_with_units(self._require_result())

    def figure(self) -> Figure:
        """Draw the cost of the target and the best step sizes, with shaded regimes."""
        from .figure import figure

        return figure(self._require_result())

    @property
    def findings(self) -> dict[str, Finding]:
        """Findings so far, by variant."""
        return self.result.findings

    def _require_result(self) -> RegimesResult:
        if not self.findings:
            raise ConfigError("This probe has not run yet. Call its run() first.")
        return self.result

    # ---- searching -------------------------------------------------------------------------------------------

    def _ready(self, label: str, simulation: Simulation) -> Finding:
        """Check a variant's data, and compute what theory predicts for them."""
        try:
            shares_N = require_examples(self.block, simulation)
            known = theory(simulation, self.block.along)
            if self.block.momentum == "theory" and known is None:
                raise ConfigError(
                    "momentum: theory needs plain SGD or MaSS, on data that a linear model fits exactly or with a "
                    "network, and a round that is a step on a batch. Write momentum: fixed, or leave it out."
                )
        except ConfigError as error:
            raise ConfigError(
                f"Variant {label!r}: {error}" if len(self.variants) > 1 else str(error)
            ) from None
        length = tokens_per_example(simulation.load()[0].y_train)
        return Finding(simulation, shares_N, theory=known, length=length)

    def _search(
        self,
        label: str,
        found: Finding,
        run_all: Callable[..., list[pd.DataFrame]],
        tell: Callable[[str], object] | None,
    ) -> None:
        block, simulation, known = self.block, found.simulation, found.theory
        guess = self._first_guess(simulation, known)
        horizon, before = max(1, block.max_rounds // FIRST), block.values[0]
        for value in block.values:
            guess *= self._growth(known, before, value)
            say = (lambda line, v=value: tell(f"{label}, {block.along} {v}: {line}")) if tell else None
            search, lr = self._search_value(found, value, guess, horizon, run_all, say)
            before = value
            if lr is None:
                found.partly[value] = search.most()
                continue
            found.best[value] = (lr, search.rounds[lr], search.tables[lr])
            if search.edge:
                found.edges[value] = search.edge
            guess = lr
            horizon = self._horizon(found, value)

    def _search_value(
        self,
        found: Finding,
        value: int,
        guess: float,
        horizon: int,
        run_all: Callable[..., list[pd.DataFrame]],
        tell: Callable[[str], object] | None,
    ) -> tuple[StepSizeSearch, float | None]:
        """Find the best step size at one value; again with shorter rounds, while too few lead to the target."""
        block, simulation = self.block, found.simulation
        seeds = range(simulation.seed, simulation.seed + block.seeds)
        goal = Goal(block.metric, block.target, block.mode)
        limit, make = block.max_rounds, functools.partial(self._at, found, value)
        if plans_noise(simulation):  # a shorter run would get less noise
            horizon = block.max_rounds
        while True:
            search = StepSizeSearch(make, goal, seeds, block.steps, limit, run_all, tell)
            lr = search.run(guess, horizon)
            found.trials += search.trials
            steps = self.result.steps_per_round(found, value)
            rounds = math.inf if lr is None else float(search.rounds[lr].mean())
            if lr is None or rounds >= FEW_ROUNDS or steps == 1 or not may_shorten_rounds(block, simulation):
                return search, lr
            found.shortened[value] = max(1, int(steps * rounds / AIM))
            limit = limit * steps // found.shortened[value]
            guess, horizon = lr, 2 * AIM

    def _at(self, found: Finding, value: int, lr: float, seed: int, rounds: int) -> Simulation:
        """Return the experiment of ``at``, with shorter rounds if the search has chosen them."""
        experiment = self.at(found.simulation, found.theory, value, lr, seed, rounds)
        steps = found.shortened.get(value)
        return experiment if steps is None else experiment.replaced({"local.steps": steps})

    def _judge(self, found: Finding, there: Processes, hardware: Hardware) -> None:
        """Fit the regimes, and measure the noise."""
        block, sizes, values = self.block, self.result.sizes(found), sorted(found.best)
        if len(found.usable_values) >= sizes + 2:
            costs = [self.result.cost(found, v) for v in found.usable_values]
            found.fit = fits.fit(
                found.usable_values, costs, sizes, block.level, self.result.in_tokens(found) or 1
            )
        if block.noise and values and block.along != "local_steps":
            lr, rounds, _ = found.best[values[0]]
            seed = found.simulation.seed
            run = hardware.place_run(self._at(found, values[0], lr, seed, math.ceil(rounds[0])))
            try:
                largest = min(block.values[-1], NOISE_BATCH) if block.along == "batch_size" else None
                [(_, found.noise)] = there.each([functools.partial(noise.along, run, batch_size=largest)])
            except ConfigError as error:
                found.no_noise = str(error)

    def at(
        self, simulation: Simulation, known: Theory | None, value: int, lr: float, seed: int, rounds: int
    ) -> Simulation:
        """Return the experiment at one value of the axis, with one step size."""
        block, local = self.block, simulation.local
        optimizer = local.optimizer
        if isinstance(optimizer, MaSS) and known is not None and self._by_theory(known):
            optimizer = known.mass(value, optimizer)
        steps, batch = local.steps, local.batch_size
        if block.along == "batch_size":
            batch, steps = value, self.block.steps_at(value, steps)
        elif block.along == "local_steps":
            steps = value
        else:
            simulation = with_clients(simulation, value)
        if server_optimizer(block, simulation):
            simulation = simulation.replaced({"rule.server.lr": lr})
        else:
            optimizer = dataclasses.replace(optimizer, lr=lr)  # type: ignore[type-var]
        local = dataclasses.replace(local, optimizer=optimizer, steps=steps, batch_size=batch)
        return simulation.replaced(local=local, seed=seed, rounds=rounds)

    def _by_theory(self, known: Theory) -> bool:
        return self.block.momentum == "theory" or (self.block.momentum is None and known.exact)

    def _first_guess(self, simulation: Simulation, known: Theory | None) -> float:
        """1 / L_m if it is known, else the experiment's own step size."""
        if known is not None and known.exact:
            return known.lr(self.block.values[0])
        lr = (server_optimizer(self.block, simulation) or simulation.local.optimizer).lr
        assert isinstance(lr, (int, float))
        return float(lr)

    def _growth(self, known: Theory | None, before: int, value: int) -> float:
        """The expected ratio of best step sizes from one value to the next.

        Without theory it is the square root of the ratio of batch sizes or clients, or its inverse for local steps.
        """
        if known is not None and known.exact:
            return known.lr(value) / known.lr(before)
        return (value / before) ** (-0.5 if self.block.along == "local_steps" else 0.5)

    def _horizon(self, found: Finding, value: int) -> int:
        """Rounds to try at the next value: as many steps as this value needed, or rounds along local steps."""
        rounds = float(found.best[value][1].max())
        later = [v for v in self.block.values if v > value]
        if later and self.block.along == "batch_size":
            steps, next_steps = (self.result.steps_per_round(found, v) or 1 for v in (value, later[0]))
            rounds *= steps / next_steps
        return math.ceil(MARGIN * rounds) + 1


def regimes(simulation: Simulation, tell: Callable[[str], object] | None = None, **block: Any) -> Regimes:
    """Probe how an experiment scales.

    Args:
        simulation: the experiment.
        tell: called with a line about each step.
        block: fields of ``RegimesConfig``: values, target, along, ...; variants are for files.

    Returns:
        The probe, with a table, a figure and a text.
    """
    if "variants" in block:
        raise ConfigError("Variants are for files. From Python, call regimes for each of them.")
    return Regimes(read(block), {simulation.name or "experiment": simulation}).run(tell)


# ---- files -----------------------------------------------------------------------------------------------------


def _require_room(folder: Path | str) -> None:
    """Refuse a folder that holds other files with these names.

    Raises:
        ConfigError: the message lists the files.
    """
    names = [name for name in storage.entries(folder) if name in owner.PROBE]
    if names and not owner.holds_probe(folder):
        raise ConfigError(f"{owner.not_empty(folder, names)} Choose another with --folder.")


def _write(folder: Path, regimes: RegimesResult) -> None:
    """Write the results beside the stored runs.

    regimes.csv      the table as numbers
    regimes.txt      the printed table, and advice
    regimes.png      the figure
    regimes.json     all of these as text, with the block `regimes`, the experiments and the version

    Raises:
        ConfigError: the disk is full.
    """
    from .figure import figure

    table, text = advice.table_with_units(regimes), advice.text(regimes)
    facts = {
        "raysim": version("raysim"),
        "name": regimes.name,
        "regimes": spec.to_plain(regimes.block, named=False),
        "experiments": {
            label: spec.picture(finding.simulation) for label, finding in regimes.findings.items()
        },
        "title": table.title,
        "table": [table.columns, *table.rows],
        "text": text,
    }
    try:
        (folder / "regimes.csv").unlink(missing_ok=True)  # until all files are new
        write(folder / "regimes.json", json.dumps(facts, indent=1))
        write(folder / "regimes.txt", f"{table.text()}\n{text}\n")
        figure(regimes).savefig(folder / "regimes.png", dpi=150)
        write(folder / "regimes.csv", csv(advice.table(regimes)))
    except OSError as error:
        raise ConfigError(
            f"Results cannot be written to {folder}: {error}. Free some disk space and repeat the command."
        ) from None

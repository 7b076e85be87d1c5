"""Sweeps: run an experiment over values of its fields, with several seeds each, and write the best one.

>>> import raysim as rs
>>> from raysim.tuning import sweep
>>> experiment = rs.Simulation(
...     data=rs.data.Digits(), partition=rs.partitions.IID(clients=4), model=rs.models.Linear(),
...     local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=8), rounds=2,
... )
>>> found = sweep(experiment, {"local.optimizer.lr": [0.01, 0.1]}, folder=None)
>>> found.best().local.optimizer.lr
0.1
"""

from __future__ import annotations

import contextlib
import tempfile
import warnings
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pandas as pd

from raysim import old_names
from raysim.core.plugin import ConfigError, shown
from raysim.engine.machine.torch_defaults import torch_defaults
from raysim.files.folder_names import expanded, require_folder_name
from raysim.runtime.folder.run_folder import storable
from raysim.runtime.listeners.events import like_ctrl_c
from raysim.simulation import Simulation
from raysim.spec.yaml_text import read_text
from raysim.stored import origin
from raysim.stored.storage import as_place, write

from . import resuming
from .definition import SweepDefinition, read_block
from .earlier.sweeps import warn_of_wrong_table
from .field_spaces import require_effect
from .records import Run, selection_bias_note
from .results import table as tables
from .results.best import Best, NoBest as NoBest, why_no_best
from .results.progress import Watch, log_runs
from .results.verdict import Verdict
from .sweep_folder import Folder
from .sweep_outline import SweepOutline, WithoutExperiment
from .sweep_work import device_of_runs, hardware_of, is_released

if TYPE_CHECKING:
    from raysim.report.notebook_figure import Figure

ROOT = Path("runs") / "sweeps"


def sweep(
    experiment: Simulation | str | Path,
    over: dict[str, Any] | None = None,
    *,
    overrides: list[str] | None = None,
    folder: str | Path | None = "auto",
    resume: bool = False,
    fresh: bool = False,
    progress: bool = False,
    tell: Callable[[str], Any] | None = None,
    **options: Any,
) -> Sweep:
    """Run an experiment over values of its fields.

    Args:
        experiment: an experiment, or a YAML file with a block ``sweep``.
        over: search spaces by dotted field path, as in YAML: ``{"local.optimizer.lr": {"log_uniform": [1e-3, 1]}}``.
        overrides: changes to the file, as ``dotted.path=value``.
        folder: folder to write, a path or a URL; "auto" is ``runs/sweeps/<name>``, None writes nothing.
        resume: continue the sweep in that folder, possibly with other values, seeds, samples or more rounds; finished
            runs are not repeated, unless they need more rounds.
        fresh: remove the sweep in that folder first.
        progress: show a table of the best configurations, and the time left.
        tell: called with each line instead of printing it.
        **options: the other fields of the block ``sweep``: metric, mode, seeds, ...

    Returns:
        The sweep, with its runs.

    Raises:
        ConfigError: the message names the field, the value given and the values allowed.
        KeyboardInterrupt: on Ctrl-C; ``resume`` continues the sweep.
    """
    prepared = Sweep(plan_of(experiment, over, overrides, options), folder)
    return prepared.run(resume=resume, fresh=fresh, progress=progress, tell=tell)


def plan_of(
    experiment: Simulation | str | Path,
    over: dict[str, Any] | None,
    overrides: list[str] | None,
    options: dict[str, Any],
) -> SweepDefinition:
    """Return the definition for the arguments of ``sweep``."""
    if isinstance(experiment, Simulation):
        if over is None:
            raise ConfigError(
                "Say what to vary: sweep(experiment, {'local.optimizer.lr': {'log_uniform': [1e-3, 1]}})."
            )
        return SweepDefinition(experiment, read_block({"over": over, **options}))
    if not isinstance(experiment, (str, Path)):
        raise ConfigError(
            f"experiment must be an experiment or a file that holds one, got {shown(experiment)}."
        )
    if over is not None or options:
        raise ConfigError("A file has its own block `sweep`: change it with overrides.")
    path = expanded(experiment)
    return SweepDefinition.from_yaml(read_text(path, "The sweep"), overrides, path.stem, path.parent)


class Sweep:
    """A sweep and its runs, as ``sweep`` and ``Sweep.read`` return it.

    Args:
        definition: the sweep's definition.
        folder: a path or a URL; "auto" is ``runs/sweeps/<name>``, None writes nothing.

    Attributes:
        folder: the sweep's folder; None if it has none.
        runs: the runs that have ended, each with its ``trial``, ``seed``, ``values``, ``status`` and ``rows`` of
            metrics.
    """

    plan = old_names.Attribute("definition")

    @old_names.arguments(plan="definition")
    def __init__(self, definition: SweepDefinition, folder: str | Path | None = "auto") -> None:
        self.definition = definition
        if folder == "auto":
            require_folder_name("The sweep's name", definition.name)
            folder = ROOT / definition.name
        self.folder = None if folder is None else as_place(folder)
        self.runs: list[Run] = []
        self._records: resuming.Records | None = None  # while it runs in a folder

    @classmethod
    def read(cls, folder: str | Path, overrides: list[str] | None = None) -> Sweep:
        """Read a sweep with its runs so far. That needs no data.

        If parts of its experiment exist only in Python, or their code is gone, it has its tables and figures only.

        Args:
            folder: folder of the sweep.
            overrides: changes for resuming it, such as ``sweep.seeds=5``.

        Raises:
            ConfigError: there is no sweep.
        """
        stored = Folder(as_place(folder))
        text = stored.text()
        runs = stored.runs()  # first, since this checks that the runs belong to sweep.yaml
        try:
            if text.startswith("# Not complete"):
                raise ConfigError(
                    f"{folder}/sweep.yaml is not complete ({text.splitlines()[0].strip('# ')}). Resume it from Python: "
                    "raysim.tuning.sweep(experiment, over, folder=..., resume=True)."
                )
            definition = SweepDefinition.read_stored(text, stored.place, overrides)
        except ConfigError as error:
            if overrides or not runs or "\nsweep:" not in text:  # format 1 wrote no block for these
                raise
            definition = WithoutExperiment(SweepOutline.read(text), str(error))
        loaded = cls(definition, folder)
        if not overrides:
            loaded.runs = runs
            warn_of_wrong_table(definition, runs, stored.place)
        return loaded

    @torch_defaults()
    def run(
        self,
        *,
        resume: bool = False,
        fresh: bool = False,
        progress: bool = False,
        tell: Callable[[str], Any] | None = None,
    ) -> Sweep:
        """Run the remaining runs; see ``sweep`` for the arguments."""
        require_effect(
            self.definition.known_experiments(), self.definition.spaces
        )  # a stored one still opens
        if self.folder is None:
            with like_ctrl_c(), tempfile.TemporaryDirectory(prefix="raysim-sweep-") as place:
                self._run(Folder(Path(place)), progress, tell)
            return self
        there = Folder(self.folder)
        there.require_sense(resume, fresh)
        with like_ctrl_c(), there.hold_lock():
            records = self._records = resuming.Records(self.definition)
            place, text = self.folder, self.definition.text(records.digests)
            fitting = lambda there, runs: resuming.match_stored_runs(
                there, text, self.definition, runs, place, records
            )
            self.runs[:] = there.begin(text, resume, fresh, fitting)
            try:
                self._run(there, progress, tell)
            except BaseException:
                with contextlib.suppress(Exception):  # the first error is the one to show
                    self._write(there)
                raise
            self._write(there)
        return self

    def _run(self, there: Folder, progress: bool, tell: Callable[[str], Any] | None) -> None:
        from . import in_process

        digest = self._records.digest() if self._records else ""
        definition = self.definition
        if not self.runs:
            in_process.try_metric(definition)
        watch = Watch(definition, self.runs, progress, tell)
        with watch:
            hardware = hardware_of(definition, self.runs, watch.say)
            device = "" if is_released(self.runs) else device_of_runs(definition, hardware)
            store = lambda run: self._keep(replace(run, device=device), watch, there)
            with log_runs(watch, self.folder, store) as keep:
                cautions = (*definition.without_effect(hardware.share > 0), *definition.cautions())
                for text in filter(None, (*cautions, definition.substitution())):
                    watch.warn(text)
                if definition.how == "tune" or (hardware.share and definition.block.how == "auto"):
                    from .tune import runner

                    runner.run(definition, there.path, self.runs, keep, watch, digest, hardware)
                else:
                    in_process.run(definition, list(self.runs), keep, watch, hardware)

    # ---- results -----------------------------------------------------------------------------------------------

    def choice(self) -> str:
        """Compare the best configuration's test metric with the result of selecting on the test set."""
        definition = self.definition
        block = definition.block
        return selection_bias_note(
            self._require_runs(), block.metric, block.at, definition.mode, definition.evaluation
        )

    def table(self) -> pd.DataFrame:
        """Return a row per configuration, best first, with mean and spread of the metric over seeds."""
        return tables.summary_table(self._require_runs(), self.definition)

    def trials(self) -> pd.DataFrame:
        """Return a row per run."""
        return tables.trials(self._require_runs(), self.definition)

    def curves(self) -> pd.DataFrame:
        """Return the metrics of all runs in one table."""
        return tables.curves(self._require_runs())

    def printed(self, most: int | None = None) -> Any:
        """Return a table for rich to print, of the best ``most`` configurations or all."""
        table = self.table()
        printed = tables.table_with_units(table if most is None else table.head(most), self.definition)
        printed = replace(printed, notes=self.notes())
        return replace(printed, title=f"{printed.title}. {self.missing()}") if self.missing() else printed

    def notes(self) -> tuple[str, ...]:
        """Return sentences that qualify the best configuration: a tie, a value at an edge, or others as good."""
        return (*self.definition.cautions(), *Verdict(self._require_runs(), self.definition).sentences())

    def missing(self) -> str:
        """Return a sentence that says how many runs have no result, and why; "" if all have one."""
        total = self.definition.total
        counts = {"failed": len(self.failed), "not ended": max(0, total - len(self.runs))}
        why = ", ".join(f"{number} {word}" for word, number in counts.items() if number)
        number = sum(counts.values())
        return why and f"Incomplete: no result for {number} of {total} runs ({why}), which may be better."

    def figure(self, parallel: bool = False) -> Figure:
        """Draw the metric over the varied fields, or with ``parallel`` each configuration as a line across them."""
        from .results import figures

        if isinstance(self.definition, WithoutExperiment):
            self.definition.outline.require_known(self.runs)
        draw = figures.parallel_coordinates if parallel else figures.figure
        return draw(self._require_runs(), self.definition)

    @property
    def failed(self) -> list[Run]:
        """Runs that failed, each with its traceback."""
        return [run for run in self.runs if run.status == "failed"]

    def best(self) -> Simulation:
        """Return the experiment of the best configuration; in a tie that of the first, with a warning.

        With ``at: best`` or a budget, it ends in the round in which its first seed had its value.

        Raises:
            NoBest: every configuration diverged, failed or missed the target.
        """
        if tie := Verdict(self._require_runs(), self.definition).tie():
            warnings.warn(tie, stacklevel=2)
        return Best(self._require_runs(), self.definition).experiment()

    def best_yaml(self) -> str:
        """Return the best experiment as a file for ``raysim run``, with its result in the first lines."""
        best = Best(self._require_runs(), self.definition)
        experiment = best.experiment().replaced(name=f"{self.definition.name}-best")
        notes = filter(
            None, (best.describe_result(), self.missing(), *best.describe_experiment(), *self.notes())
        )
        comments = "".join(f"# {' '.join(note.split())}\n" for note in notes)
        return comments + origin.experiment_text(experiment)

    def why_no_best(self) -> str:
        """Explain why no configuration is the best, and what to try."""
        return why_no_best(self._require_runs(), self.definition)

    def _require_runs(self) -> list[Run]:
        if not self.runs:
            raise ConfigError("No run of this sweep has ended yet.")
        return self.runs

    # ---- the folder --------------------------------------------------------------------------------------------

    def _keep(self, run: Run, watch: Watch, there: Folder) -> None:
        self.runs[:] = [other for other in self.runs if other.key != run.key] + [run]
        if self._records is not None:
            record = self._records.of_run(run)
            run.record = record and record.to_json()
            there.append(run)
        watch.report_end(run)

    def _write(self, there: Folder) -> None:
        """Tables, the best experiment and the figure."""
        if not self.runs:
            return
        folder = there.path
        try:
            storable(self.trials()).to_parquet(folder / "trials.parquet")
            storable(self.curves()).to_parquet(folder / "curves.parquet")
            try:
                write(folder / "best.yaml", self.best_yaml())
            except NoBest:
                (folder / "best.yaml").unlink(missing_ok=True)
            self.figure().savefig(folder / "sweep.png", dpi=150)
        except OSError as error:
            raise ConfigError(
                f"Tables and figure cannot be written to {folder}: {error}. "
                f"Free some space, then: {there.again}"
            ) from None

"""A run that advances a few rounds at a time, such as a trial of a sweep."""

from __future__ import annotations

import dataclasses
import re
import shutil
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raysim.core.server import Server
from raysim.engine.torch_defaults import torch_defaults
from raysim.network.shared_state import SharedState, StateChanged
from raysim.runtime import restarts
from raysim.runtime.conduct import coordinator_of
from raysim.runtime.outcome import Outcome
from raysim.stored import checkpoint, manifest

if TYPE_CHECKING:
    from raysim.simulation import Simulation


class IncrementalRun:
    """Runs one experiment a few rounds at a time, without a folder. Results are those of an uninterrupted run.

    Args:
        simulation: the experiment. Its data are loaded, its hosts started and the initial model evaluated at once.
    """

    @torch_defaults()
    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self._copy: tempfile.TemporaryDirectory[str] | None = None  # copy of the checkpoint to continue from
        # The experiment that made all rounds so far; "" after a checkpoint of another, whose rounds cannot be repeated.
        self._made_by = re.sub(r" at 0x\w+", "", repr(simulation))
        self._begin(restarts.NOTHING)

    def _begin(self, state: SharedState | None) -> None:
        simulation = self.simulation
        with restarts.sharing(state):
            # Without a folder or a result, a record could never be read.
            self.coordinator = coordinator_of(
                simulation.replaced(record=None) if simulation.record else simulation
            )
        try:
            with self.coordinator.log.warnings_added():
                self.coordinator.begin()
        except StateChanged as changed:
            self.close()
            self._begin(changed.state)
        except BaseException:
            self.close()
            raise

    @property
    def server(self) -> Server:
        """The server after the rounds so far."""
        return self.coordinator.server

    @property
    def rows(self) -> list[dict[str, Any]]:
        """Metrics of every evaluated round so far."""
        return self.coordinator.rows

    @torch_defaults()
    def advance(self, rounds: int) -> Outcome:
        """Run more rounds.

        Args:
            rounds: largest number of rounds to run.

        Returns:
            The outcome so far; its status is "stopped" if rounds are left.
        """
        until = self.server.round + max(0, rounds)
        while True:
            try:
                return self.coordinator.run(until - self.server.round)
            except StateChanged as changed:
                if not self._made_by:
                    raise
                self.close()
                self._begin(changed.state)

    def save(self, root: Path) -> None:
        """Write a checkpoint.

        Args:
            root: the folder to write to.
        """
        run, ready = self.coordinator, self.coordinator.ready
        facts = {
            "form": ready.form,
            "block": ready.block,
            "device": ready.device,
            "rows": list(run.rows),
            "tally": dataclasses.asdict(run.tally),
            "measured": run.measured,
            "network": ready.network_facts(),
            "made_by": self._made_by,
        }
        root.mkdir(parents=True, exist_ok=True)
        saved = checkpoint.save(root, run.server, run.fleet.save_rows, facts)
        if run.keeps_rows and self.simulation.placement.actors:
            self._keep_copy(saved)

    @torch_defaults()
    def load(self, root: Path) -> None:
        """Continue from the checkpoint of another run with the same model and clients.

        Args:
            root: the folder that ``save`` wrote to.

        Raises:
            CheckpointError: the folder holds no complete checkpoint.
        """
        saved = checkpoint.latest(root)
        if saved is None:
            raise manifest.CheckpointError(f"{root} holds no complete checkpoint.")
        state = SharedState.from_json(saved.manifest.get("network", {}).get("state"))
        if (self.simulation.local.is_own or state) and state != self.coordinator.ready.network.facts.state:
            self.close()
            self._begin(state)
        if saved.manifest.get("made_by") != self._made_by:
            self._made_by = ""
        self._take_form(saved.manifest)
        self._keep_copy(saved)
        self.coordinator.restore()

    def _take_form(self, facts: dict[str, Any]) -> None:
        """Go on in a checkpoint's form: ``auto`` may have chosen another in the release that wrote it."""
        ready = self.coordinator.ready
        forms = {ready.form, facts.get("form")}
        chosen = self.simulation.execution.form == "auto" and forms <= {"loop", "stacked", "inplace", "fused"}
        if chosen and len(forms) > 1 and facts.get("device") == ready.device and not ready.setup.kinds:
            self.close()
            self.simulation = self.simulation.replaced(
                {f"execution.{k}": facts[k] for k in ("form", "block")}
            )
            self._begin(restarts.NOTHING)

    def _keep_copy(self, saved: checkpoint.Checkpoint) -> None:
        """After the loss of an actor the run goes back to this checkpoint, when the original may be gone."""
        self._drop_copy()
        self._copy = tempfile.TemporaryDirectory(prefix="raysim-")
        copy = Path(shutil.copytree(saved.folder, Path(self._copy.name) / saved.folder.name))
        self.coordinator.record.last = checkpoint.Checkpoint(copy, saved.manifest)

    def _drop_copy(self) -> None:
        if self._copy is not None:
            self._copy.cleanup()
        self._copy = None

    def close(self) -> None:
        """Release the hosts and delete temporary files."""
        self._drop_copy()
        self.coordinator.fleet.close()

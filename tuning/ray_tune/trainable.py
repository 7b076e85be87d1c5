"""What Ray Tune sees of a trial: its steps, each of several evaluations, and its checkpoints."""

from __future__ import annotations

import copy
import glob
import json
import os
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch
from ray import tune

from raysim._actors.actor_pool import run_actor_exit_handlers
from raysim._actors.cluster import ray_internals, start_local_ray
from raysim._actors.cluster.draining import DrainWatch
from raysim._actors.cluster.driver_file_transfer import DriverNodeHandle
from raysim._actors.snapshot import code_snapshot, run_exit_handlers
from raysim._clients.hardware import gpu_memory
from raysim._clients.hardware.threads import set_thread_count
from raysim._coordinator.invariants.compare_runs import Observed
from raysim._coordinator.preparation.preparation_cache import PreparationCache
from raysim._coordinator.replay.short_work import ShortWork, call_after_short_work
from raysim._coordinator.run_folder.checkpoint_timer import CheckpointTimer
from raysim._experiment.storage.manifest import CheckpointError
from raysim._jobs.hardware_description import AS_PLACED, Hardware

from ..sweeps.rounds_within_budget import KnownLengths, RunLengths
from .trial_base import (
    TrialContext,
    hyperparameter_values as values_of,
    stable_trial_id as identity,
    vectorised_config_indices,
)
from .trial_reports import TrialReporter

if TYPE_CHECKING:
    from ..sweeps.definition import SweepDefinition


class SweepTrial(tune.Trainable):
    """A configuration of a sweep, or a stack of them.

    ``config["point"]`` has the ``seeds`` as text, and the configuration's number (``trial``) and its coded values by
    field. For a stack it has the numbers of all configurations as text (``stack``); in an adaptive search, it also has
    their values as JSON (``stack_values``).
    """

    def setup(
        self,
        config: dict[str, Any],
        definition: SweepDefinition | None = None,
        ended: dict[str, Any] | None = None,
        driver: DriverNodeHandle | None = None,
        begun: dict[str, dict[int, list[Any]]] | None = None,
        working_folder: str = "",
        hardware: Hardware = AS_PLACED,
        lengths: KnownLengths | None = None,
        expected: Observed | None = None,
    ) -> None:
        """Store the sweep; experiments are prepared in the first step.

        Args:
            config: the configuration.
            definition: the sweep.
            ended: the last result of each trial that has ended, by its ``identity``.
            driver: the node with the sweep's folder and the data.
            begun: the rows of finished runs by seed, for each configuration that lacks other seeds.
            working_folder: the driver's, against which the user's code resolves relative paths.
            hardware: what the runs train on.
            lengths: those that pilot runs have found already.
            expected: what a small copy of the sweep's experiment gives in the user's program, if that was tried.
        """
        assert definition is not None
        if os.path.isdir(working_folder):  # another node may lack it
            os.chdir(working_folder)
        start_local_ray.unblock_signals_for_children()
        self.driver = driver or DriverNodeHandle()
        set_thread_count(definition.base.placement.threads)
        share = hardware.share or definition.block.gpus
        if share and torch.cuda.is_available():
            gpu_memory.limit_gpu_share(share)
        self.definition = definition
        self._checks = [ShortWork(definition.base, expected)] if expected else []
        self.ended = ended or {}
        self.begun = begun or {}
        reuse = PreparationCache(1 if definition.one_trial_per_seed else len(definition.seeds))
        self.worker = TrialContext(definition, hardware, self.driver, reuse, RunLengths(definition, lengths))
        self._set_up_from_config(config)

    def reset_config(self, new_config: dict[str, Any]) -> bool:
        """Reuse the process for another trial."""
        self.cleanup()
        self._set_up_from_config(new_config)
        return True

    def cleanup(self) -> None:
        """Free what the runs hold."""
        self.reporter.group.close()
        run_exit_handlers.flush_files()

    def stop(self) -> None:
        """End the last trial of this process."""
        super().stop()
        run_actor_exit_handlers()

    def _set_up_from_config(self, config: dict[str, Any]) -> None:
        point = config["point"]
        self.timer = CheckpointTimer(self.definition.base.checkpoint_seconds, DrainWatch().has_news)
        if members := vectorised_config_indices(point):
            known = [self.ended.get(identity(point | {"trial": number})) for number in members]
            self.known = known[0] if all(known) else None
            stored = {}
        else:
            self.known = self.ended.get(identity(point))
            stored = self.begun.get(json.dumps(values_of(point), sort_keys=True), {})
        self.reporter = TrialReporter(self.worker, point, stored)

    def step(self) -> dict[str, Any]:
        """Run up to the next report."""
        if self.known is not None:  # it ended after Tune's last snapshot
            return dict(self.known)
        with code_snapshot.job_call_context():
            result = call_after_short_work(self._checks, self.reporter.step)
        records = [*json.loads(result["warnings"]), *code_snapshot.variable_mismatch_warnings()]
        return result | {"should_checkpoint": self.timer.due, "warnings": json.dumps(records)}

    def save(self, checkpoint_dir: str | None = None) -> Any:
        """Write a checkpoint into Ray Tune's folder on the driver's node. Tune itself would need a shared disk."""
        place = self._storage
        if place is None:
            return super().save(checkpoint_dir)
        self._storage = None
        try:
            with self.timer.time_checkpoint(), tempfile.TemporaryDirectory(prefix="raysim-") as folder:
                saved = super().save(folder)
                ray_internals.next_checkpoint(place, saved.metrics)
                # Tune forgets a save that PBT asks of a trial as it pauses, though another trial will continue from it.
                while self.definition.uses_pbt and self.driver.call(os.path.exists, place.checkpoint_fs_path):
                    ray_internals.next_checkpoint(place, saved.metrics)
                self.driver.send(Path(folder), Path(place.checkpoint_fs_path))
        finally:
            self._storage = place
        saved.checkpoint = tune.Checkpoint(place.checkpoint_fs_path, place.storage_filesystem)
        return saved

    def restore(self, checkpoint_path: Any) -> None:
        """Continue from a checkpoint on the driver's node.

        After a kill, Tune's last snapshot may name one that is gone or incomplete. Then the trial continues from its
        newest intact one, or from round 0, with the same results.
        """
        if self._storage is None:
            super().restore(checkpoint_path)
            return
        saved = copy.copy(checkpoint_path)
        # The folder may have moved, and under PBT the checkpoint may be another trial's.
        named = Path(self._storage.experiment_fs_path, *Path(saved.checkpoint.path).parts[-2:])
        others = self.driver.call(glob.glob, f"{glob.escape(str(named.parent))}/checkpoint_*")
        for source in [named, *map(Path, sorted(others, reverse=True))]:
            with tempfile.TemporaryDirectory(prefix="raysim-") as folder:
                try:
                    self.driver.receive(source, Path(folder))
                    saved.checkpoint = tune.Checkpoint.from_directory(folder)
                    super().restore(saved)
                    return
                except (CheckpointError, FileNotFoundError):
                    self.cleanup()

    def save_checkpoint(self, checkpoint_dir: str) -> None:
        """Write the state of all runs with their metrics."""
        self.reporter.save(Path(checkpoint_dir))

    def load_checkpoint(self, checkpoint: Any) -> None:
        """Continue from a checkpoint."""
        if self.known is None:
            with code_snapshot.job_call_context():
                self.reporter.load(Path(checkpoint))

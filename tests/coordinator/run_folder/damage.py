"""Damages run folders, then plots, reads and resumes them: each is refused with a reason, or has the same numbers."""

import contextlib
import random
import shutil
import tempfile
import traceback
import warnings
from pathlib import Path
from unittest import mock

import torch
from safetensors.torch import load_file

import raysim as rs
from raysim._coordinator.run_folder.writer import RunFolder
from raysim._experiment.storage.manifest import CheckpointError
from raysim._report.events import RoundDone
from raysim._report.run_tables import compare_cost_to_target
from raysim._tools.cli.read_runs import tables
from tests.coordinator.run_folder.runs import watched
from tests.support.experiments import same

EXPLAINED = (rs.ConfigError, CheckpointError)


class Killed(BaseException):
    """Ends a run that is watched."""


def experiment(**changes):
    """A tiny experiment whose clients keep rows of a rule and a compressor."""
    fields = {
        "data": rs.data.GaussianRegression(
            eigenvalues=(1.0, 0.5, 0.25, 0.1), examples=60, test=20, noise=0.1
        ),
        "partition": rs.partitions.IID(clients=6),
        "model": rs.models.Linear(),
        "rule": rs.rules.Scaffold(),
        "uplink": (rs.compressors.Feedback(rs.compressors.TopK(fraction=0.5)),),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=4),
        "cohort": 3,
        "rounds": 6,
        "checkpoint_every": 2,
    }
    return rs.Simulation(**fields | changes)


def killed(sim, folder, after, outright=False):
    """Run an experiment that ends after a round; with ``outright``, as if killed: run.json still says "running"."""

    def watch(event):
        if isinstance(event, RoundDone) and event.round == after:
            raise Killed

    silent = mock.patch.object(RunFolder, "on_error") if outright else contextlib.nullcontext()
    with silent, contextlib.suppress(Killed):
        watched(sim, folder, watch)


class Bench:
    """Runs to damage, and their results without damage.

    Args:
        root: folder for them.
    """

    def __init__(self, root):
        self.root, sim = root, experiment()
        self.sims = {"late": None, "early": None, "over": sim.replaced(rounds=8), "outright": None}
        killed(sim, root / "outright", 5, outright=True)
        killed(sim, root / "late", 5)
        killed(sim, root / "early", 1)
        sim.run(root / "over")
        experiment(seed=1).run(root / "other")
        whole, longer = sim.run(None), sim.replaced(rounds=8).run(None)
        self.ends = {"late": whole, "early": whole, "over": longer, "outright": whole}
        self.sound = {name: tables([str(root / name)])[name] for name in self.sims}
        self.models = {name: model(root / name) for name in self.sims}

    def tried(self, damage, seed):
        """Damage a folder and use it; return "unharmed", "explained", or what is wrong."""
        draw = random.Random(f"{damage.__name__} {seed}")
        name = draw.choice(list(self.sims))
        with tempfile.TemporaryDirectory(dir=self.root) as aside:
            folder = Path(shutil.copytree(self.root / name, Path(aside) / name))
            damage(folder, draw, self.root / "other")
            try:
                with warnings.catch_warnings():
                    warnings.simplefilter("ignore")
                    return self._outcome(name, folder)
            except Exception as error:
                return f"{name}: {''.join(traceback.format_exception(error))}"

    def _outcome(self, name, folder):
        seen = [self._plotted(name, folder), self._read(name, folder), self._resumed(name, folder)]
        for outcome in seen:
            if outcome not in ("unharmed", "explained"):
                return f"{name}: {outcome}"
        return "explained" if "explained" in seen else "unharmed"

    def _plotted(self, name, folder):
        try:
            table = tables([str(folder)])[name]
            compare_cost_to_target({name: table})
        except EXPLAINED:
            return "explained"
        # Lines after a killed run's last checkpoint may be lost, as if it had been killed earlier, but not changed.
        least = {"over": 7, "late": 5, "outright": 5, "early": 0}[name]
        expected = self.sound[name].iloc[: len(table)]
        sound = table.drop(columns="seconds").equals(expected.drop(columns="seconds"))
        return "unharmed" if sound and len(table) >= least else f"other metrics are plotted:\n{table}"

    def _read(self, name, folder):
        try:
            with warnings.catch_warnings(record=True) as told:
                warnings.simplefilter("always")
                result = rs.Result.read(folder)
                result.model()
                if list(result.weights()) != ["1.weight", "1.bias"]:
                    return "the weights have other names"
        except EXPLAINED:
            return "explained"
        said = " ".join(str(w.message) for w in told)
        earlier = name != "over" or "last checkpoint there is that of round" in said
        known = self.models[name] if earlier else self.models[name][:1]
        return "unharmed" if any(torch.equal(result.x_P, x) for x in known) else "another model is read"

    def _resumed(self, name, folder):
        try:
            result = rs.resume(folder, self.sims[name])
        except EXPLAINED:
            return "explained"
        return "unharmed" if same(result, self.ends[name]) else f"other numbers:\n{result.metrics}"


def model(folder):
    """The models of a run's checkpoints, the newest first."""
    files = sorted(folder.glob("checkpoints/*/server.safetensors"), reverse=True)
    return [load_file(file)["x_P"] for file in files]

"""Recomputes the per-client and fine-tuned models that a run evaluates but does not store."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._clients.hardware.threads import threads
from raysim._coordinator.preparation.settings_from_checkpoint import read_resume_choices
from raysim._coordinator.prepare import PreparedExperiment, prepare
from raysim._coordinator.run_folder.resume_checks import load_and_verify_run_origin
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._exchange.channel.requests_and_replies import Exchange, run_uncounted_exchange
from raysim._exchange.evaluation.evaluate_personal_models import whole_models
from raysim._exchange.rule import Rule
from raysim._experiment import secret_noise
from raysim._experiment.migrations.data_readers import load_as_begun
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage.read_client_model import open_checkpoint


@contextlib.contextmanager
def restore_in_this_process(
    sim: Simulation, place: Path | str, round: int, may_differ: bool = False
) -> Iterator[tuple[PreparedExperiment, LocalWorkerGroup, Server]]:
    """Yield a run's prepared experiment, its clients and its server, as they were after a round.

    Args:
        sim: its experiment.
        place: its folder.
        round: one that has a checkpoint.
        may_differ: the caller has compared the experiment with the folder's.

    Raises:
        ConfigError: there is no such checkpoint, or the data or the network have changed.
    """
    with open_checkpoint(place, round) as (folder, found), threads(sim.placement.threads):
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # the run has given them
            here = replace(sim, placement=Placement(threads=sim.placement.threads))
            here = secret_noise.with_stored_key(here, found.manifest.get("origin"))
            prepared = prepare(here, read_resume_choices(found.manifest), load_as_begun(here, found))
            if not may_differ:
                load_and_verify_run_origin(place, folder, found, prepared)
        with contextlib.closing(LocalWorkerGroup(prepared.setup, prepared.device)) as worker_group:
            worker_group.load_rows(found.rows())
            yield prepared, worker_group, found.server(prepared.P)


def recompute_client_model(sim: Simulation, place: Path | str, round: int, client: int, model: str) -> Tensor:
    """Return a client's "own" or "tuned" model after a round, [P], computed in this process as evaluation does.

    Raises:
        ConfigError: there is no such checkpoint or client, or the data or the network have changed.
    """
    with restore_in_this_process(sim, place, round) as (prepared, worker_group, server):
        if not 0 <= client < prepared.shards.number:
            raise ConfigError(
                f"Client {client} does not exist, or never trains. "
                f"Give a number from 0 to {prepared.shards.number - 1}."
            )
        shared = model, sim.rule, *server.parts()
        plan = prepared.plan_round_for_clients(np.array([client]), round).after(round)
        x_P = run_uncounted_exchange(
            worker_group, Exchange(_models, shared, plan, "rows", measure=True)
        ).parts[0][0]
        return prepared.kinds.cut(x_P, int(prepared.kinds.kind_N[client])) if prepared.kinds else x_P


def _models(cohort: Cohort, model: str, rule: Rule, *server: Any) -> Tensor:
    return whole_models(cohort, model, rule, Server.of(*server)).expand(len(cohort), -1)

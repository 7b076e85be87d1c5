"""What the releases up to format 9 got wrong for clients that share the training set."""

from __future__ import annotations

from collections.abc import Iterator

from raysim._clients.client_blocks import Shards
from raysim._experiment.simulation import Simulation


def format_9_shared_bugs(sim: Simulation, shards: Shards) -> Iterator[str]:
    """Yield the faults of an experiment with these clients."""
    if shards.sharing is None:
        return
    share = shards.sharing.share
    local = sim.local
    batch = min(share, local.examples_per_step or share)
    if share % batch and (local.steps or 0) * batch > share and not local.shuffles_across_rounds:
        yield "long rounds under the partition Shared had short batches"
    if sim.evaluation.validation and (sim.evaluation.function or local.train):
        yield "under the partition Shared your functions got consecutive pieces of the validation set"

"""One trial of a vectorised group: an experiment whose clients are computed together with those of other trials.

A trial's rule runs in a thread of its own. When it calls its clients, the thread waits until the stack has computed the
answers of all trials. Only one thread runs at a time, so that nothing depends on their order.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Executor, Future
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Protocol

import numpy as np
from torch import Tensor

from raysim._clients.client_blocks import RoundPlan
from raysim._clients.datasets.evaluation_sets import TEST, EvalResults, chunks
from raysim._clients.rows.gossip_mixing import Mixing
from raysim._clients.rows.personal_layers import server_model_with_personal_mean
from raysim._clients.worker import ClientWorker
from raysim._coordinator.audit.audit_on_worker import AuditRequest
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.prepare import PreparedExperiment
from raysim._coordinator.privacy.epsilon_validity import PrivacyGuarantee
from raysim._coordinator.replay.digests import KEY
from raysim._coordinator.rounds.unused_setting_warnings import check_for_unused_settings
from raysim._core.server_state import Server
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.channel.requests_and_replies import Exchange, Partial
from raysim._exchange.clock.base_classes import NoMoreRounds
from raysim._experiment.component_compatibility import warn_of_unused_fields
from raysim._experiment.result import Result
from raysim._experiment.storage.checkpoint import Checkpoint
from raysim._report.events import Event, Warned

from .merge_hyperparameters import NotStackable


@dataclass(frozen=True)
class GossipRequest:
    """A request to average rows that clients keep with those of their neighbours.

    Args:
        name: name of the rows.
        mixing: the mixing weights.
    """

    name: str
    mixing: Mixing


@dataclass(frozen=True)
class ClientStateRequest:
    """A request for rows that some clients keep.

    Args:
        name: name of the rows.
        ids: the clients' ids.
    """

    name: str
    ids: np.ndarray


Request = Exchange | GossipRequest | ClientStateRequest
Measured = tuple[float, float | None]
"""Loss and accuracy on a set."""


class VectorisedClients(Protocol):
    """The clients of all trials; see ``stack.py``."""

    worker: ClientWorker

    def replies(self, calls: Sequence[Any], trials: Sequence[int]) -> list[Any]:
        """Return the answers to requests of one kind, in order."""
        ...


class TrialWorkerGroup:
    """The clients of a trial as its coordinator sees them.

    During a round it forwards requests, and waits for the answers. Between rounds it asks the stack directly.

    Args:
        stack: the clients of all trials.
        number: number of the trial.
    """

    keeps_rows = False  # the stack keeps the rows in this process, so no dying actor can lose them

    def __init__(self, stack: VectorisedClients, number: int) -> None:
        self._stack = stack
        self._number = number
        self.requests: SimpleQueue[Request | None] = SimpleQueue()
        self.replies: SimpleQueue[Any] = SimpleQueue()
        self.closed = False
        self.in_round = False
        self.measured: Callable[[str], Measured] | None = None  # while its row of metrics is made

    @property
    def kernels(self) -> list[dict[str, str]]:
        """Return nothing, since a trial has no folder to record it in."""
        return []

    def _send_request_and_wait(self, request: Request) -> Any:
        if not self.in_round:
            return self._stack.replies([request], [self._number])[0]
        if not self.closed:
            self.requests.put(request)
            reply = self.replies.get()
            if not self.closed:
                return reply
        raise RuntimeError("the vectorised group has ended")

    def exchange(self, exchange: Exchange) -> list[Partial]:
        """Run a client function on the cohort."""
        return [self._send_request_and_wait(exchange)]

    def mix(self, name: str, mixing: Mixing) -> int:
        """Average rows of neighbours; returns their width."""
        return self._send_request_and_wait(GossipRequest(name, mixing))

    def fetch(self, name: str, ids: np.ndarray) -> Tensor:
        """Return rows of some clients."""
        return self._send_request_and_wait(ClientStateRequest(name, ids))

    def evaluate(self, x_P: Tensor, part: str = TEST, kind: int | None = None) -> Measured:
        """Return what the stack measures for the global models of all trials together; refuse during a round."""
        if self.measured is None:
            raise NotStackable("the rule evaluates models")
        return self.measured(part)

    def scores(self, x_P: Tensor, part: str, outputs: bool, kind: int | None = None) -> EvalResults:
        """Score a model on each example of a set; refuse during a round."""
        if self.in_round:
            raise NotStackable("the rule evaluates models")
        worker = self._stack.worker
        numbers = chunks(worker.dataset, worker.examples.shards, part)
        return EvalResults.from_parts(worker.scores(x_P, numbers, part, outputs))

    def find_fault(self, audit: AuditRequest, x_P: Tensor) -> str:
        """Return nothing, since the stack is audited as a whole."""
        return ""

    def copy_rows(self, owners: Sequence[str], from_K: np.ndarray, to_K: np.ndarray) -> list[int]:
        """Refuse: the stack holds the rows of all trials."""
        raise NotStackable("its clients fail and join")

    def save_rows(self, folder: Path) -> int:
        """Refuse: the stack holds the rows of all trials."""
        raise NotStackable("it writes checkpoints")

    def load_rows(self, files: list[Path]) -> None:
        """Do nothing: the stack loads the rows of all trials."""

    def close(self) -> None:
        """End the thread that waits for an answer."""
        self.closed = True
        self.replies.put(None)


class VectorisedTrial:
    """One experiment of a population.

    Args:
        prepared: the prepared experiment.
        number: number of the trial.
        start: its own copy of the first server.
        plan: returns the cohort of a round without simulated time, which is the same in all trials.
        stack: the clients of all trials.
    """

    def __init__(
        self,
        prepared: PreparedExperiment,
        number: int,
        start: Server,
        plan: Callable[[int], RoundPlan],
        stack: VectorisedClients,
    ) -> None:
        self.number = number
        self.worker_group = TrialWorkerGroup(stack, number)
        self._common_plan = plan
        self.coordinator = Coordinator(prepared, self.worker_group, EventLog(_forward_warning))
        self.coordinator.server = start
        self.coordinator.rounds.prepared = replace(
            prepared, block=prepared.cohort
        )  # the stack makes its own blocks
        self.coordinator.rounds.recording = False
        self.diverged = False
        self._clients: Clients | Arrivals | None = None
        self._after: Future[Server] | None = None
        guarantee = PrivacyGuarantee(prepared)
        guarantee.require_budgets_hold()
        warn_of_unused_fields(prepared.simulation)
        guarantee.warn_of_restricted_evaluation()

    @property
    def server(self) -> Server:
        """The server after the rounds so far."""
        return self.coordinator.server

    @property
    def over(self) -> bool:
        """True if this trial has no more rounds, even if others do."""
        return self.diverged or bool(self.coordinator.ending.reason)

    def begin_round(self, threads: Executor) -> Request | None:
        """Start the next round; returns its first request to the clients, or None if the round has ended."""
        self.worker_group.in_round = True
        self._after = threads.submit(self._step)
        return self.worker_group.requests.get()

    def _step(self) -> Server:
        try:
            self._clients = self._next_cohort()
            return self.coordinator.step(clients=self._clients)
        except NoMoreRounds as error:
            raise NotStackable(f"the clients run out ({str(error).rstrip('.')})") from None
        finally:
            self.worker_group.in_round = False
            self.worker_group.requests.put(None)

    def _next_cohort(self) -> Clients | Arrivals:
        """Return the next cohort. In simulated time each trial has its own clock, and may count other clients."""
        run = self.coordinator
        if run.prepared.times:
            return run.clients()
        return run.rounds.clients(run.prepared.with_rate(self._common_plan(self.server.round)), self.server)

    def resume_round(self, reply: Any) -> Request | None:
        """Answer the last request; returns the next one, or None if the round has ended."""
        self.worker_group.replies.put(reply)
        return self.worker_group.requests.get()

    def end_round(self, seconds: float) -> bool:
        """Count the round that has ended; returns whether the trial's model is to be evaluated."""
        assert self._after is not None
        after = self._after.result()
        assert self._clients is not None
        check_for_unused_settings(self.coordinator.prepared, self._clients, self.server, after)
        verdict = self.coordinator.accept(after, self._clients, seconds)
        if verdict == "diverged":
            self.coordinator.end_as_diverged(self._clients)
            self.diverged = True
            return False
        if verdict == "over budget":  # the round before was the last one
            self._clients = None
            return self.coordinator.rows[-1]["round"] < self.server.round
        return self.coordinator.is_evaluation_round(after.round)

    def record_metrics(self, measured: Callable[[str], Measured]) -> None:
        """Record an evaluation of the model, given its loss and accuracy by the name of a set."""
        self.worker_group.measured = measured
        self.coordinator.evaluate_global_model(self._clients)
        self.worker_group.measured = None

    def facts(self) -> dict[str, Any]:
        """Return what a checkpoint records besides the server."""
        run = self.coordinator
        facts = {"rows": list(run.rows), "tally": asdict(run.tally), "measured": run.measured}
        return facts | {"diverged": self.diverged, "ending": run.ending.reason, KEY: run.final_digests()}

    def restore(self, saved: Checkpoint) -> None:
        """Continue from a checkpoint with ``facts``."""
        self.coordinator.record.last = saved
        self.coordinator.restore()
        self.coordinator.ending.reason = saved.manifest["ending"]
        self.diverged = saved.manifest["diverged"]

    def result(self) -> Result:
        """Return the result of a trial that has ended."""
        run = self.coordinator
        if self.diverged:
            return Result(
                run.simulation,
                "diverged",
                run.rows,
                server_model_with_personal_mean(self.server),
                None,
                run.tally.seconds,
            )
        end = run.run(0)
        return Result(
            run.simulation,
            end.status,
            end.rows,
            server_model_with_personal_mean(end.server),
            None,
            end.seconds,
            reason=end.reason,
        )


def _forward_warning(event: Event) -> None:
    if isinstance(event, Warned):
        event.record.warn(stacklevel=2)

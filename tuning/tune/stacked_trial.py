"""A trial of several configurations with one seed, which train as a stack."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from ray.exceptions import RayError

from raysim.report.events import Warned
from raysim.report.judging import rows_of
from raysim.runtime.listeners.events import EventLog

from ..population.lockstep import Lockstep
from ..population.population import Population, describe_failure, describe_stack
from ..records import status_of
from .judging import objective, rounds_per_report, worst
from .trial_work import FACTS, Worker, members_of, read_facts


class StackedTrial:
    """A stack. If its configurations do not fit into memory together, they train in parts, one after the other.

    Results have ``round``, ``objective`` (that of the best configuration) and at the end ``runs``: the rows of each
    configuration by its number, as JSON. A stack that raises an error ends without runs, and the sweep repeats them
    one by one.

    Args:
        worker: the process.
        point: the numbers of the configurations, and their seed.
    """

    def __init__(self, worker: Worker, point: dict[str, Any]) -> None:
        self._worker, self._definition, self._members = worker, worker.definition, members_of(point)
        values = [self._definition.points[number] for number in self._members]
        self._population = Population([worker.simulation(each, int(point["seeds"])) for each in values])
        self._ended: list[list[dict[str, Any]]] = []  # the rows of the configurations in earlier parts
        self._part: Lockstep | None = None
        self._log = EventLog()

    def step(self) -> dict[str, Any]:
        """Run up to the next report."""
        first = self._population.simulations[0]
        try:
            with self._log.warnings_added():
                self._advance(
                    rounds_per_report(first.evaluate_every, first.rounds, self._definition.block.reports)
                )
        except RayError:  # of the driver's node; the trial continues from its checkpoint
            raise
        except Exception as error:
            self.close()
            return self._result([], [describe_failure(len(self._members), error)]) | {
                "done": True,
                "runs": "{}",
            }
        curves = self._ended + [trial.coordinator.rows for trial in (self._part.trials if self._part else ())]
        if len(self._ended) < len(self._members):
            return self._result(curves, [])
        runs = json.dumps(dict(zip(self._members, self._ended, strict=True)))
        return self._result(curves, [describe_stack(self._population.simulations)]) | {
            "done": True,
            "runs": runs,
        }

    def _begin_part(self) -> Lockstep:
        with self._worker.driver.read_data_there(), self._worker.reuse.active():
            return self._population.begin(len(self._ended))

    def _advance(self, rounds: int) -> None:
        if len(self._ended) == len(self._members):  # it continues from the checkpoint at its end
            return
        part = self._part = self._part or self._begin_part()
        part.advance(rounds)
        if part.over:
            self._ended += [rows_of(trial.result().metrics) for trial in part.trials]
            self._part = None

    def _result(self, curves: list[list[dict[str, Any]]], notes: list[str]) -> dict[str, Any]:
        definition, part = self._definition, self._part
        sound = [rows for rows in curves if status_of(rows) == "finished"]
        if sound:
            definition.require_metric(dict.fromkeys(column for row in sound[0] for column in row))
        best = min if definition.mode == "min" else max
        done = len(self._ended) * self._population.simulations[0].rounds + (
            part.round * len(part.trials) if part else 0
        )
        warned = [event.text for event in self._log.events if isinstance(event, Warned)]
        self._log.events.clear()
        return {
            "round": done // len(self._members),
            "objective": best((objective([rows], definition) for rows in sound), default=worst(definition)),
            "warnings": json.dumps(warned),
            "notes": json.dumps(notes),
        }

    def save(self, root: Path) -> None:
        """Write the metrics of the parts that have ended, and the state of the one in progress."""
        facts = {"ended": json.dumps(self._ended), "round": self._part.round if self._part else 0}
        (root / FACTS).write_text(json.dumps(facts))
        if self._part:
            self._part.save(root)

    def load(self, root: Path) -> None:
        """Continue from what ``save`` wrote."""
        facts = read_facts(root, ended=str, round=int)
        self._ended = json.loads(facts["ended"])
        if facts["round"]:
            with self._log.warnings_added():
                self._part = self._begin_part()
                self._part.load(root, facts["round"])

    def close(self) -> None:
        """Free the stack's memory, and forget its progress."""
        self._ended, self._part = [], None

"""Brings Byzantine clients into the cohort during their attack, and warns if they may miss it."""

from __future__ import annotations

import warnings

import numpy as np

from raysim._clients.client_blocks import sample_cohort_ids
from raysim._core import streams
from raysim._core.traits import get_component_trait
from raysim._core.warning_categories import TrainingWarning
from raysim._exchange.channel.sender_state import hostile_ids
from raysim._exchange.channel.transform_base_classes import ALL_ROUNDS, Attack, Transform
from raysim._exchange.experiment_protocol import Experiment
from raysim.selection.compatibility_checks import is_uniform
from raysim.selection.reachable_clients import Reach

LIKELY = 0.05  # a run warns if the probability that no Byzantine client takes part exceeds this


class AttackerParticipation:
    """Tracks the attacks that are limited to some rounds, or whose clients force their way into the cohort.

    Args:
        experiment: the experiment.
        uplink: its transforms, with the ids of their Byzantine clients.
        clients: the number of clients that train.
    """

    def __init__(self, experiment: Experiment, uplink: tuple[Transform, ...], clients: int) -> None:
        self._experiment = experiment
        self._clients = clients
        self._joining: list[tuple[range, np.ndarray]] = []
        self._drawn: dict[int, tuple[range, np.ndarray]] = {}
        for index, attack in enumerate(uplink):
            rounds = get_component_trait(attack, "active_rounds")
            joins = get_component_trait(attack, "joins_cohort")
            if not isinstance(attack, Attack) or (rounds == ALL_ROUNDS and not joins):
                continue
            ids_H = hostile_ids(attack.hostile, clients, experiment.seed)
            if len(ids_H) and joins:
                self._joining.append((rounds, ids_H))
            elif len(ids_H):
                self._drawn[index] = rounds, ids_H

    def cohort(self, reach: Reach) -> tuple[np.ndarray, bool]:
        """Return a uniform cohort after Byzantine clients have joined it, and whether all were equally likely."""
        ids_C = reach.uniform()
        joining = self._attackers_joining_round(reach.round)
        if not joining or len(ids_C) == reach.total:
            return ids_C, reach.everyone
        ids_H = np.unique(np.concatenate(joining))
        absent = np.setdiff1d(ids_H[reach.has(ids_H)], ids_C)
        honest = np.setdiff1d(ids_C, ids_H)
        number = min(len(absent), len(honest))
        if not number:
            return ids_C, False
        key = streams.key(reach.seed, reach.round, "Byzantine clients join")
        coming = absent[streams.choice(streams.key(key, "come"), len(absent), number).numpy()]
        going = honest[streams.choice(streams.key(key, "go"), len(honest), number).numpy()]
        return np.union1d(np.setdiff1d(ids_C, going), coming), False

    def _attackers_joining_round(self, round: int) -> list[np.ndarray]:
        return [ids_H for rounds, ids_H in self._joining if round in rounds]

    def warn_if_attackers_may_be_absent(self) -> None:
        """Warn of each attack that may end before any of its clients has taken part."""
        sim = self._experiment
        can_join = sim.rule.waits and is_uniform(sim.selection)
        advice = "Set During.joins, or attack" if can_join else "Attack"
        for index, (rounds, ids_H) in self._drawn.items():
            if rounds.stop <= sim.rounds and self._may_miss_attack_rounds(rounds, ids_H, can_join):
                warnings.warn(
                    f"Simulation.uplink[{index}] attacks from round {rounds.start + 1} to {rounds.stop}, but its "
                    f"Byzantine clients may all miss these rounds. {advice} for more rounds.",
                    TrainingWarning,
                    stacklevel=2,
                )

    def _may_miss_attack_rounds(self, rounds: range, ids_H: np.ndarray, uniform: bool) -> bool:
        """Return whether the Byzantine clients ``ids_H`` will, or are likely to, miss all of these rounds."""
        sim = self._experiment
        size = sim.cohort_size(self._clients)
        foreseen = uniform and not (sim.devices and sim.devices.availability)
        for round in rounds:
            present = self._attackers_joining_round(round)
            if foreseen:
                present.append(sample_cohort_ids(sim.seed, round, self._clients, size))
            if any(np.isin(ids_H, ids).any() for ids in present):
                return False
        starting = size if sim.rule.waits or 0 in rounds else getattr(sim.rule, "arrivals", 1)
        left = self._clients - np.arange(min(starting, self._clients))
        miss = float(np.maximum(0, 1 - len(ids_H) / left).prod())
        return foreseen or miss ** len(rounds) > LIKELY

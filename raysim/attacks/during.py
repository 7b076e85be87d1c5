"""An attack with a first and a last round."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from torch import Tensor

from raysim._clients.client_blocks import Shards
from raysim._core.interfaces import Dataset, RuleTraits
from raysim._core.plugin import ConfigError, Count
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import ALL_ROUNDS, Attack, can_poison_data
from raysim._exchange.channel.transform_server_context import ServerContext
from raysim._exchange.experiment_protocol import Experiment
from raysim.selection.compatibility_checks import is_uniform


@dataclass(frozen=True)
class During(Attack):
    """Any attack, from a first to a last round. In other rounds its clients are honest, and train on clean data.

    Rounds are numbered as in the column ``round``: with ``first_round=10`` the metrics of round 10 are the first that
    differ from an honest run's. With an asynchronous rule, the round in which a client begins decides, and its update
    may arrive later. ``attack_success`` is measured before and after the attack too.

    Noise and random compressors draw by their position in the uplink, so with them, compare with ``hostile=0`` and not
    with a run without the attack. The column ``hostile`` marks the same clients in all rounds. An attack on data keeps
    both the clean and the poisoned arrays in memory.

    Paper: Bagdasaryan, Veit, Hua, Estrin, Shmatikov, How To Backdoor Federated Learning, 2020,
    https://arxiv.org/abs/1807.00459 (the single-shot attack).

    Args:
        attack: the attack, built in or your own.
        first_round: the first round with the attack, from 1.
        last_round: the last round with it; None for no end.
        joins: in these rounds, available Byzantine clients that were not drawn take the places of random honest ones in
            the cohort. It needs the selection ``Uniform``, and a rule that waits. They can still be late or drop out.
            These rounds gain no privacy from sampling, so give ``noise_multiplier`` instead of ``epsilon``.
    """

    example_fields = (
        {"attack": {"name": "SignFlip", "hostile": 0.3}, "first_round": 2},
        {"attack": {"name": "LabelFlip", "hostile": 0.3}, "first_round": 2, "last_round": 2},
    )

    attack: Attack
    first_round: Count = 1
    last_round: Count | None = None
    joins: bool = False

    def check(self) -> None:
        """Require at least one round, and an attack that has no rounds yet."""
        if self.last_round is not None and self.last_round < self.first_round:
            raise ConfigError(
                f"During.last_round must be at least first_round, {self.first_round}, got {self.last_round}. "
                "For a single round, make them equal."
            )
        if type(self.attack).received is not Attack.received:
            raise ConfigError(
                f"During limits what clients do, but {type(self.attack).__name__}.received acts at the server. Test "
                "context.round in that method instead."
            )
        if isinstance(self.attack, During):
            raise ConfigError(
                "During.attack is another During. For several periods, list each in the uplink."
            )

    def conflicts_in(self, experiment: Experiment) -> Iterator[str]:
        """Refuse ``joins`` where something else relies on who takes part."""
        if not self.joins:
            return
        if not experiment.rule.waits:
            yield (
                f"During.joins changes a round's cohort, but {type(experiment.rule).__name__} is asynchronous. Leave "
                "joins out, and attack for more rounds."
            )
        if not is_uniform(experiment.selection):
            yield (
                f"During.joins would overrule Simulation.selection {type(experiment.selection).__name__}. Leave out "
                "one of the two."
            )
        for part in (*experiment.uplink, experiment.local.privacy):
            if getattr(part, "epsilon", None) and getattr(part, "noise_multiplier", 0) is None:
                yield (
                    f"{type(part).__name__}.epsilon sets the noise for random cohorts, but During.joins changes them. "
                    "Give noise_multiplier instead."
                )

    def unused_fields(self, experiment: Experiment) -> Iterator[tuple[str, str]]:
        """``joins`` needs a sampled cohort."""
        if experiment.cohort is None:
            yield "joins", "all clients take part in every round"

    @property
    def active_rounds(self) -> range:  # type: ignore[override]
        """Its rounds, from 0."""
        return range(self.first_round - 1, self.last_round or ALL_ROUNDS.stop)

    @property
    def joins_cohort(self) -> bool:  # type: ignore[override]
        """The field ``joins``."""
        return self.joins

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Apply the attack in its rounds."""
        if sender.round not in get_component_trait(self, "active_rounds"):
            return rows_CP, None
        return self.attack.apply(rows_CP, sender)

    # ---- as the attack itself --------------------------------------------------------------------------------

    @property
    def hostile(self) -> float | tuple[int | str, ...]:  # type: ignore[override]
        """The attack's clients."""
        return self.attack.hostile

    @property
    def watches(self) -> tuple[str, ...]:  # type: ignore[override]
        """What the attack knows of honest rows."""
        return self.attack.watches

    @property
    def on_data(self) -> bool:  # type: ignore[override]
        """True if the attack only changes data."""
        return self.attack.on_data

    @property
    def poisons_data(self) -> bool:  # type: ignore[override]
        """True if the attack changes data."""
        return can_poison_data(self.attack)

    @property
    def fills(self) -> bool:
        """True if the attack makes rows dense."""
        return self.attack.fills

    @property
    def lengths_vary(self) -> bool:
        """True if the attack's messages may differ in length."""
        return self.attack.lengths_vary

    def fit(self, rule: RuleTraits, clients: int) -> None:
        """Refuse what the attack refuses."""
        self.attack.fit(rule, clients)

    def poison(self, dataset: Dataset, shards: Shards, seed: int) -> Dataset:
        """Return the data of the attack's rounds."""
        return self.attack.poison(dataset, shards, seed)

    def told(self, context: ServerContext) -> dict[str, Tensor]:
        """Return the values that the attack needs from the server."""
        return self.attack.told(context)

    def settle(self, context: ServerContext) -> None:
        """Let the attack end every round, so that its metrics have no gaps."""
        self.attack.settle(context)

    def settle_skipped(self, context: ServerContext) -> None:
        """Let the attack end a round without clients."""
        self.attack.settle_skipped(context)

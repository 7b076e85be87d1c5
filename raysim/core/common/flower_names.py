"""Flower's names of strategies and arguments, and what to write in their place."""

from __future__ import annotations

import functools
from typing import Any, TypeVar

T = TypeVar("T", bound=type)

_ROBUST = "Robust(aggregator={})"
_PRIVATE = "uplink=[GaussianMechanism(noise_multiplier=..., clip={})] beside any rule"
STRATEGIES = {
    "FedMedian": _ROBUST.format("Median()"),
    "FedTrimmedAvg": _ROBUST.format("TrimmedMean(trim=...)"),
    "Krum": _ROBUST.format("Krum(byzantine=...)"),
    "MultiKrum": _ROBUST.format("Krum(byzantine=..., best=...)"),
    "Bulyan": _ROBUST.format("Bulyan(byzantine=...)"),
    "FedOpt": "Averaging(server=...)",
    **{
        f"DifferentialPrivacy{side}Side{kind}Clipping": _PRIVATE.format(clip)
        for side in ("Client", "Server")
        for kind, clip in (("Fixed", "Clip(norm=...)"), ("Adaptive", "AdaptiveClip(initial=...)"))
    },
}
ARGUMENTS = {
    "eta": "lr",
    "server_learning_rate": "lr",
    "server_momentum": "momentum",
    "beta_1": "beta1",
    "beta_2": "beta2",
    "tau": "eps",
    "proximal_mu": "mu",
    "q_param": "q",
    "num_malicious_nodes": "byzantine",
    "num_malicious_clients": "byzantine",
    "num_nodes_to_select": "best",
    "num_clients_to_keep": "best",
    "beta": "trim",
    "clipping_norm": "norm",
    "initial_clipping_norm": "initial",
    "target_clipped_quantile": "quantile",
    "clip_norm_lr": "rate",
    "num_rounds": "rounds",
    "num_server_rounds": "rounds",
    "num_partitions": "clients",
    "local_epochs": "epochs",
}
"""Arguments that are fields of the same part."""
ELSEWHERE = {
    "fraction_fit": "Simulation.cohort",
    "fraction_train": "Simulation.cohort",
    "eta_l": "the lr of Local.optimizer",
    "client_learning_rate": "the lr of Local.optimizer",
    "initial_parameters": "Simulation.model",
}
"""Arguments of strategies that belong to other parts."""


def instead(word: Any, known: Any = ()) -> str:
    """Return a sentence that says what to write for one of Flower's names; "" for any other word.

    Args:
        word: a name that was not found.
        known: the names that may stand there.
    """
    word = str(word)
    if word in ARGUMENTS and ARGUMENTS[word] in known:
        return f"Did you mean {ARGUMENTS[word]!r}? "
    if word in ELSEWHERE:
        return f"Flower's {word} is {ELSEWHERE[word]}. "
    strategy = {name.lower(): text for name, text in STRATEGIES.items()}.get(word.lower())
    return f"For Flower's {word} write {strategy}. " if strategy and "Robust" in known else ""


def hinted(cls: T) -> T:
    """Let a dataclass that has the name of a strategy say what to write for Flower's arguments."""
    init, known = cls.__init__, vars(cls)["__dataclass_fields__"]

    @functools.wraps(init)
    def init_with_hints(self: Any, *given: Any, **named: Any) -> None:
        for name in named:
            if name not in known and (hint := instead(name, known)):
                raise TypeError(f"{cls.__name__} has no field {name!r}. {hint.strip()}")
        init(self, *given, **named)

    cls.__init__ = init_with_hints  # type: ignore[assignment]
    return cls

"""Settings of local training for some layers, and which parameters they apply to."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from raysim._core.common.name_hints import with_argument_hints
from raysim._core.optimizer_interface import Optimizer
from raysim._core.plugin import ConfigError, CountOrZero, NonNegative, Plugin, Rate, fields_of
from raysim._core.user_training_components import NoOptimizer, OwnOptimizer

SETTINGS = ("optimizer", "lr", "lr_factor", "weight_decay")


@with_argument_hints
@dataclass(frozen=True)
class Layers(Plugin):
    """An entry of ``Local.layers``: other settings for the parameters with these names and numbers of axes.

    ``Layers(max_axes=1, weight_decay=0)`` exempts the biases and gains of any network from weight decay, and
    ``Layers("head.*", lr_factor=10)`` gives the head a larger learning rate. A parameter takes the settings of all
    entries that match it; where two set the same, the later one counts.

    Paper: none; the parameter groups of PyTorch.

    Args:
        names: patterns of parameters' names, with the wildcards of ``Simulation.keep``, such as ``head.*``.
        min_axes: only parameters with at least so many axes; 2 for matrices and filters.
        max_axes: only those with at most so many; 1 for biases and gains. None for no limit.
        optimizer: their optimiser, with its own learning rate; None for that of ``Local``.
        lr: their learning rate, above 0, or a schedule, in place of the optimiser's; None for the optimiser's.
        lr_factor: factor of their learning rate, at least 0, which thus follows the optimiser's schedule; None for 1.
        weight_decay: their weight decay, at least 0; None for the optimiser's.
    """

    example_fields = ({"names": "*.weight", "lr_factor": 0.5},)

    names: tuple[str, ...] = ("*",)
    min_axes: CountOrZero = 0
    max_axes: CountOrZero | None = None
    optimizer: Optimizer | None = None
    lr: Rate | None = None
    lr_factor: NonNegative | None = None
    weight_decay: NonNegative | None = None

    def __post_init__(self) -> None:
        """Accept a single pattern."""
        if isinstance(self.names, str):
            object.__setattr__(self, "names", (self.names,))
        super().__post_init__()

    def check(self) -> None:
        """Require some setting, and an optimiser that takes steps on rows."""
        if all(getattr(self, name) is None for name in SETTINGS):
            raise ConfigError(f"Layers sets nothing. Give it one of {', '.join(SETTINGS)}.")
        if isinstance(self.optimizer, (OwnOptimizer, NoOptimizer)):
            raise ConfigError(
                "Layers.optimizer cannot be a torch optimiser. Use one of raysim's, or a torch optimiser with groups "
                "of parameters as Local.optimizer."
            )

    def matches(self, name: str, axes: int) -> bool:
        """Return whether the settings apply to a parameter."""
        within = self.min_axes <= axes and (self.max_axes is None or axes <= self.max_axes)
        return within and any(fnmatchcase(name, pattern) for pattern in self.names)


def to_layer_settings(value: Any) -> Any:
    """Convert a single entry to a list, and mappings to ``Layers``; return other values unchanged."""
    entries = [value] if isinstance(value, (Layers, dict)) else () if value is None else value
    if not isinstance(entries, (list, tuple)):
        return value
    known = [f.name for f in fields_of(Layers)]
    for name in (name for entry in entries if isinstance(entry, dict) for name in entry):
        if name not in known:
            raise ConfigError(f"An entry of Local.layers has no field {name!r}. It has {', '.join(known)}.")
    return tuple(Layers(**entry) if isinstance(entry, dict) else entry for entry in entries)


class Group(NamedTuple):
    """What trains some parameters.

    Args:
        optimizer: their optimiser, with their learning rate and weight decay.
        lr_factor: factor of its learning rate.
    """

    optimizer: Optimizer
    lr_factor: float

    @classmethod
    def of(cls, optimizer: Optimizer, entries: Sequence[Layers]) -> Group:
        """Apply entries to the local optimiser, one after the other.

        Raises:
            ConfigError: the optimiser has no field for a setting.
        """
        settings = {name: getattr(entries[i], name) for name, i in _entry_index_per_setting(entries).items()}
        chosen: Any = settings.pop("optimizer", optimizer)
        factor, own = settings.pop("lr_factor", 1.0), {f.name for f in fields_of(type(chosen))}
        for name, value in settings.items():
            if name not in own and value != 0:
                raise ConfigError(
                    f"Local.layers sets {name} for layers that {type(chosen).__name__} trains, which has no such "
                    "field. Use another optimiser for them, such as SGD or AdamW."
                )
        changes = {name: value for name, value in settings.items() if name in own}
        return cls(dataclasses.replace(chosen, **changes) if changes else chosen, factor)


def _entry_index_per_setting(entries: Sequence[Layers]) -> dict[str, int]:
    """Return for each setting the entry that decides it. An optimiser brings its own learning rate."""
    found: dict[str, int] = {}
    for i, entry in enumerate(entries):
        if entry.optimizer is not None:
            found.pop("lr", None)
        found |= {name: i for name in SETTINGS if getattr(entry, name) is not None}
    return found


def resolve_parameter_groups(
    optimizer: Optimizer, layers: Sequence[Layers], axes: Mapping[str, int]
) -> list[Group]:
    """Return what trains each parameter.

    Args:
        optimizer: ``Local.optimizer``.
        layers: ``Local.layers``.
        axes: the number of axes of each trained parameter, by name.

    Raises:
        ConfigError: a pattern matches nothing, or later entries replace a setting for all of its parameters.
    """
    for i, entry in enumerate(layers):
        _require_matching_parameters(f"Local.layers[{i}]", entry, axes)
    matching = [tuple(i for i, e in enumerate(layers) if e.matches(*of)) for of in axes.items()]
    groups, used = {}, set()
    for chosen in dict.fromkeys(matching):
        entries = [layers[i] for i in chosen]
        groups[chosen] = Group.of(optimizer, entries)
        used |= {(chosen[place], name) for name, place in _entry_index_per_setting(entries).items()}
    for i, entry in enumerate(layers):
        for name in SETTINGS:
            if getattr(entry, name) is not None and (i, name) not in used:
                raise ConfigError(
                    f"Local.layers[{i}].{name} has no effect: later entries replace it for all of its parameters. Put "
                    "general entries first, and special ones after them."
                )
    return [groups[chosen] for chosen in matching]


def _require_matching_parameters(where: str, entry: Layers, axes: Mapping[str, int]) -> None:
    names = list(axes)
    known = f"It trains {', '.join(names[:12])}{' ...' if len(names) > 12 else ''}."
    if not entry.names:
        raise ConfigError(f"{where}.names is empty. Name some parameters of the network. {known}")
    for pattern in entry.names:
        named = [name for name in names if fnmatchcase(name, pattern)]
        if not named:
            raise ConfigError(
                f"{where} has {pattern!r}, which matches no trained parameter of the network. {known}"
            )
        if not any(entry.matches(name, axes[name]) for name in named):
            found = " or ".join(map(str, sorted({axes[name] for name in named})))
            raise ConfigError(
                f"{where} has min_axes={entry.min_axes} and max_axes={entry.max_axes}, but the parameters that match "
                f"{pattern!r} have {found} axes."
            )

"""Which parameters of a training or evaluation function receive the model, the loaders, and so on."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Collection, Mapping
from typing import Any

from raysim._core.plugin import ConfigError

MODEL = "model"
LOADER = "loader"
VALIDATION = "validation"
TEST = "test"
DEVICE = "device"
CLIENT = "client"
OPTIMIZER = "optimizer"
SCHEDULER = "scheduler"

_LOADER = "((data)?loaders?|dl|iter|iterator|batches)"
_VALIDATION = "(val|valid|validation|eval|dev)"


def _loader_name_pattern(purpose: str) -> str:
    return f"{purpose}({_LOADER}|data)|{_LOADER}{purpose}"


OF_TRAINING = {
    MODEL: "(local|client|global)?(model|net|network|module)",
    LOADER: _loader_name_pattern("(train|training|local|client)?"),
    VALIDATION: _loader_name_pattern(_VALIDATION) + "|validation",
    TEST: _loader_name_pattern("test"),
    DEVICE: "device",
    OPTIMIZER: "(local|client)?(optimi[sz]er|optim|opt)",
    SCHEDULER: "(local|client)?(lr)?(scheduler|sched)",
}
"""The usual names of each argument, as a pattern for a name in lower case without underscores."""

OF_EVALUATION = {
    MODEL: OF_TRAINING[MODEL],
    LOADER: _loader_name_pattern(f"(test|{_VALIDATION})?"),
    DEVICE: OF_TRAINING[DEVICE],
}


class Binding:
    """The parameter for each argument that a function takes.

    Names decide. The model and the loader otherwise go to the first parameters that are left.

    Args:
        function: the user's function.
        names: ``OF_TRAINING`` or ``OF_EVALUATION``.
        given: parameters that the user has set.

    Attributes:
        needed: the parameters that raysim must fill, by argument.
        optional: parameters with such a name and the default None. They are fields too.

    Raises:
        ConfigError: no parameter is left for the model.
    """

    def __init__(
        self, function: Callable[..., Any], names: Mapping[str, str], given: Collection[str] = ()
    ) -> None:
        parameters = list(inspect.signature(function).parameters.values())
        positional = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
        named = positional + [p for p in parameters if p.kind is p.KEYWORD_ONLY]
        unset = [p for p in named if p.name not in given]
        self.needed = _match_names(names, [p.name for p in unset if p.default is p.empty])
        if any(p.name == CLIENT for p in named):
            self.needed[CLIENT] = CLIENT
        self._bind_model_and_loader([p for p in positional if p.name not in given])
        others = {argument: names[argument] for argument in names if argument not in self.needed}
        left = [p.name for p in named if p.default is None and p.name not in self.needed.values()]
        self.optional = _match_names(others, left)

        # A decorator may have other names than the signature that it shows, so the first arguments go by position.
        argument_of = {name: argument for argument, name in self.needed.items()}
        self._first: list[str] = []
        for p in positional:
            if p.name not in argument_of or (len(self._first) >= 2 and p.kind is not p.POSITIONAL_ONLY):
                break
            self._first.append(argument_of[p.name])
        if any(p.kind is p.VAR_POSITIONAL for p in parameters) and len(self._first) == len(positional):
            self._first += [argument for argument in (MODEL, LOADER) if argument not in self.needed]
        if MODEL not in (*self.needed, *self._first):
            raise ConfigError(
                f"{function.__name__} takes ({', '.join(p.name for p in unset)}), but it is called with (model, "
                "loader). Call it in a function with these parameters."
            )

    def _bind_model_and_loader(self, positional: list[inspect.Parameter]) -> None:
        """Place the model and the loader, if their parameters have unusual names or defaults."""
        for argument in (MODEL, LOADER):
            free = [p for p in positional if p.name not in self.needed.values()]
            # A number, as in train(model, episodes=10), is a setting of a function that needs no loader.
            free = [p for p in free if not isinstance(p.default, (int, float, str))]
            free = [p for p in free if p.default is p.empty or p.name in [q.name for q in positional[:2]]]
            if argument not in self.needed and free:
                self.needed[argument] = free[0].name
        for argument in (VALIDATION, TEST):
            if LOADER not in self.needed and argument in self.needed:  # the only loader, whatever its name
                self.needed[LOADER] = self.needed.pop(argument)

    def call(self, function: Callable[..., Any], values: Mapping[str, Any]) -> Any:
        """Call the function with those of the values that it takes."""
        named = {name: values[key] for key, name in self.needed.items() if key not in self._first}
        for key, name in self.optional.items():
            if values.get(key) is not None:
                named[name] = values[key]
        return function(*(values[key] for key in self._first), **named)


def _match_names(patterns: Mapping[str, str], names: list[str]) -> dict[str, str]:
    """Return the first name that fits each pattern."""
    found: dict[str, str] = {}
    for name in names:
        for argument, pattern in patterns.items():
            if re.fullmatch(pattern, name.lower().replace("_", "")):
                found.setdefault(argument, name)
    return found

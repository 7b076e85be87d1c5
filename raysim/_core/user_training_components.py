"""The user's PyTorch code as components of ``Local``: an optimiser, a scheduler, or a whole training function.

Their further parameters are fields, so that YAML and sweeps can set them. The backend "own" runs them,
unless raysim's optimisers take the same steps (``translate_torch_optimizer.py``).
"""

from __future__ import annotations

import dataclasses
import functools
import inspect
import math
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, NoReturn, TypeVar

import torch
from torch import Tensor, nn

from raysim._core.callable_components import Called, component_class_for
from raysim._core.match_function_arguments import (
    CLIENT,
    DEVICE,
    LOADER,
    MODEL,
    OF_EVALUATION,
    OF_TRAINING,
    OPTIMIZER,
    SCHEDULER,
    Binding,
)
from raysim._core.optimizer_interface import Coefficient, Optimizer, Rows, Velocity
from raysim._core.plugin import ConfigError, Plugin, Rate, Schedule, is_per_step_schedule, shown


class OwnCode(Called):
    """Base class of parts whose first arguments come from raysim, and the others from their fields."""

    _supplied: ClassVar[tuple[str, ...]] = (CLIENT,)

    @property
    def takes_client(self) -> bool:
        """True if the code has a parameter for the client."""
        return CLIENT in inspect.signature(type(self).thing).parameters

    def code(self) -> Callable[..., Any]:
        """Return the code with the fields as its arguments."""
        return functools.partial(type(self).thing, **self._arguments())

    def bound(self) -> Callable[..., Any]:
        """Return the code as a function of its first arguments, and of the keyword ``client``."""
        code = self.code()
        return code if self.takes_client else lambda *first, client, **more: code(*first, **more)


class OwnOptimizer(OwnCode, Optimizer):
    """A class of ``torch.optim``, or a function that returns such an optimiser for a model."""

    _first: ClassVar[tuple[str, ...]] = ("model",)
    _hints: ClassVar[Mapping[str, Any]] = {"lr": Rate}

    def __getattr__(self, name: str) -> Any:
        """Give a learning rate of NaN to code that has no parameter ``lr``: raysim cannot know it."""
        if name == "lr":
            return math.nan
        raise AttributeError(name)

    @property
    def is_function(self) -> bool:
        """True if only a call shows which optimiser it is."""
        return not inspect.isclass(type(self).thing)

    def of_model(self) -> Callable[[nn.Module, Any, float], Any]:
        """Return a function (model, client, learning rate) -> optimiser; a learning rate of NaN is not passed on."""
        code, first = self.bound(), next(iter(inspect.signature(type(self).thing).parameters))

        def optimizer(model: nn.Module, client: Any, lr: float) -> Any:
            trained = [p for p in model.parameters() if p.requires_grad]
            rate = {} if math.isnan(lr) else {"lr": lr}
            return code(trained if first in ("params", "parameters") else model, client=client, **rate)

        return optimizer

    def formula(self, state: Rows, lr: Coefficient) -> Velocity | None:
        """Return the step of ``torch.optim.SGD``, for rules that need to know it; None for any other."""
        of = self._field_values()
        if type(self).thing is not torch.optim.SGD or of["dampening"] or of["maximize"]:
            return None
        ahead = (1.0, of["momentum"]) if of["nesterov"] else (0.0, 1.0)
        return Velocity(of["momentum"], *ahead, of["weight_decay"])

    def init(self, x_CP: Tensor) -> Rows:
        """Return a placeholder if the optimiser may have state, which it holds itself."""
        sgd = self.formula({}, 1.0)
        return {} if sgd and not sgd.momentum else {"own": x_CP.new_zeros(len(x_CP), 1)}

    def update(self, *arguments: Any, **options: Any) -> NoReturn:
        """Refuse: the steps are taken on a module."""
        raise ConfigError(NOT_ON_ROWS)


class OwnScheduler(OwnCode):
    """A class of ``torch.optim.lr_scheduler``, or a function that returns such a scheduler for an optimiser."""

    _first: ClassVar[tuple[str, ...]] = ("optimizer",)


class OwnFunction(OwnCode):
    """Base class of functions of a model and a loader, which receive their arguments by name."""

    def filled_parameters(self) -> Binding:
        """Return the parameters that raysim fills."""
        fields = self._field_values()
        binding = Binding(type(self).thing, self._usual_names, fields)
        # A device of None asks the function to choose one.
        optional = binding.optional.items()
        binding.optional = {key: name for key, name in optional if key != DEVICE and fields.get(name) is None}
        return binding

    def bound(self) -> Callable[..., Any]:
        """Return the code as a function of (model, loader), and of the keywords ``client``, ``device`` and others."""
        code = self.code()
        binding = self.filled_parameters()
        return lambda model, loader, **more: binding.call(code, {MODEL: model, LOADER: loader, **more})


class OwnTraining(OwnFunction):
    """A function that trains a model on a loader."""

    _usual_names: ClassVar[Mapping[str, str]] = OF_TRAINING


class OwnEvaluation(OwnFunction):
    """A function that measures a model on a loader."""

    _usual_names: ClassVar[Mapping[str, str]] = OF_EVALUATION


class NoOptimizer(Optimizer):
    """Stands for None in ``Local.optimizer``: a training function has its own, whose learning rate is unknown."""

    lr: Rate = math.nan

    def __repr__(self) -> str:
        return "None"

    def __str__(self) -> str:
        return "the function in Local.train"

    def init(self, x_CP: Tensor) -> Rows:
        """Return a placeholder: the function's optimiser may have state."""
        return {"own": x_CP.new_zeros(len(x_CP), 1)}

    def formula(self, state: Rows, lr: Coefficient) -> None:
        """Return None: the step is unknown."""

    def update(self, *arguments: Any, **options: Any) -> NoReturn:
        """Refuse: the function takes the steps."""
        raise ConfigError(NOT_ON_ROWS)


NOT_ON_ROWS = (
    "This rule takes the local steps itself, which it cannot do with a torch optimiser or with Local.train. Use one of "
    "raysim's optimisers, such as SGD, or a rule that only needs the clients' updates, such as Averaging."
)

UNKNOWN_STEP_SIZE = (
    "This rule computes with the clients' learning rate, which only your own code or its scheduler knows. Train "
    "without Local.train, with one rate for all layers of torch.optim.SGD, and with a scheduler that changes nothing "
    "else (cycle_momentum=False). Or use a rule that only needs the clients' updates, such as Averaging."
)

FIELDS: dict[type[OwnCode], str] = {
    OwnOptimizer: "optimizer",
    OwnScheduler: "scheduler",
    OwnTraining: "train",
}
"""The field of ``Local`` for each kind of code."""

_EXAMPLES = {
    OPTIMIZER: "functools.partial(torch.optim.SGD, lr=0.1)",
    SCHEDULER: "functools.partial(torch.optim.lr_scheduler.ExponentialLR, gamma=0.9)",
}

K = TypeVar("K", bound=OwnCode)


def callable_to_component(value: Any, kind: type[K], where: str = "") -> Any:
    """Convert a function, a class or a ``functools.partial`` to a part of this kind; return others unchanged.

    Args:
        value: what the user gave.
        kind: the kind of code.
        where: the field, for messages, if it is not one of ``Local``.

    Raises:
        ConfigError: it is an object that belongs to one model, or it lacks arguments.
    """
    where = where or f"Local.{FIELDS[kind]}"
    if isinstance(value, (torch.optim.Optimizer, torch.optim.lr_scheduler.LRScheduler)):
        first = "model" if isinstance(value, torch.optim.Optimizer) else "optimizer"
        raise ConfigError(
            f"{where} is a {type(value).__name__} that belongs to one {first}, but every client has its own. Give its "
            f"class, or a function that creates it: lambda {first}: {type(value).__name__}(...)."
        )
    if (
        not callable(value)
        or isinstance(value, Plugin)
        or (isinstance(value, type) and issubclass(value, Plugin))
    ):
        return value
    code, given = _unpack_callable(value)
    try:
        cls = component_class_for(code, kind, given)
    except ConfigError as error:
        raise ConfigError(f"{where}: {error}") from None
    fields = dataclasses.fields(cls)  # type: ignore[arg-type]  # it is a dataclass
    needed = [f.name for f in fields if f.default is dataclasses.MISSING and f.name not in given]
    if needed:
        raise ConfigError(
            f"{where}: {code.__name__} cannot be called without {' and '.join(needed)}. Write functools.partial("
            f"{code.__name__}, {', '.join(f'{name}=...' for name in needed)}). A parameter that is called {CLIENT} "
            "receives the client."
        )
    if unknown := [name for name in given if name not in {f.name for f in fields}]:
        raise ConfigError(f"{where}: {code.__name__} has no parameter {unknown[0]!r} that can be set.")
    return cls(**given)


def _unpack_callable(value: Callable[..., Any]) -> tuple[Any, dict[str, Any]]:
    """Return a named callable and its fields. A ``partial`` is unpacked only if it binds just plain keywords."""
    code, given = value, {}
    if (
        isinstance(value, functools.partial)
        and not value.args
        and all(map(_is_plain_field_value, value.keywords.values()))
    ):
        code, given = value.func, dict(value.keywords)
    if inspect.isfunction(code) or inspect.isclass(code):
        return code, given
    inner = getattr(value, "func", value)
    named: Any = functools.partial(value)
    named.__name__ = named.__qualname__ = getattr(inner, "__name__", type(inner).__name__)
    named.__module__ = getattr(inner, "__module__", None) or shown(type(inner))
    return named, {}


def _is_plain_field_value(value: Any) -> bool:
    if isinstance(value, (tuple, list)):
        return all(map(_is_plain_field_value, value))
    return value is None or isinstance(value, (bool, int, float, str, Schedule))


def reject_unused_local_fields(local: Any) -> None:
    """Refuse fields of a ``Local`` that its kind of training would not read.

    Raises:
        ConfigError: there is such a field, or neither an optimiser nor a function.
    """
    optimizer = local.optimizer
    cures: dict[str, str]
    if local.train is None and isinstance(optimizer, NoOptimizer):
        raise ConfigError(
            "Local needs an optimizer, such as SGD(lr=0.1) or torch.optim.AdamW, or a function train(model, loader)."
        )
    if local.train is not None:
        unread = "head_steps objective work clip_norm accumulate layers " + _fields_unused_by_train_fn(local)
        reason = "the function in Local.train does all of the training"
        cures = {
            name: f"Give the function a parameter {name}, which receives one for each client, or leave it out."
            for name in (OPTIMIZER, SCHEDULER)
        }
        cures["keep_state"] = "Keep what you need in client.state."
    elif isinstance(optimizer, OwnOptimizer):
        unread, reason = "head_steps objective layers", "Local.optimizer is a torch optimiser"
        cures = dict.fromkeys(("head_steps", "objective"), "Use one of raysim's optimisers, or Local.train.")
        cures["layers"] = "Give the optimiser groups of parameters instead."
    else:
        unread, reason = "scheduler", "Local.optimizer is not a torch optimiser"
        cures = {
            "scheduler": "Use a class of torch.optim, or a schedule such as Cosine as the learning rate."
        }
    for field in dataclasses.fields(local):
        value = getattr(local, field.name)
        if field.name in unread.split() and value != field.default and not isinstance(value, NoOptimizer):
            raise ConfigError(
                f"Local.{field.name} is {shown(value)}, but {reason}. {cures.get(field.name, 'Leave it out.')}"
            )
    if local.scheduler is not None and isinstance(optimizer.lr, Schedule):
        raise ConfigError("Local has a scheduler, and a schedule as its optimiser's lr. Use one of them.")
    if local.train is not None and local.steps == 0:
        raise ConfigError("Local.steps is 0, but Local.train is given. Leave one of them out.")


def _fields_unused_by_train_fn(local: Any) -> str:
    """Return the fields about optimisers that a training function has no parameter for.

    Raises:
        ConfigError: it has one that these fields cannot fill.
    """
    binding = local.train.filled_parameters()
    takes = binding.needed | binding.optional
    has_optimizer = isinstance(local.optimizer, OwnOptimizer)
    has_other = not has_optimizer and not isinstance(local.optimizer, NoOptimizer)
    lacking = {
        OPTIMIZER: not has_optimizer and (OPTIMIZER in binding.needed or (has_other and OPTIMIZER in takes)),
        SCHEDULER: local.scheduler is None and SCHEDULER in binding.needed,
    }
    for argument, example in _EXAMPLES.items():
        if lacking[argument]:
            name = takes[argument]
            function = type(local.train).__name__
            raise ConfigError(
                f"Local.train: {function} takes {name}, and each client's model needs its own. Give Local.{argument} "
                f"a class of torch, or a function that creates one: Local({argument}={example}, train={function}). If "
                f"{name} is something else, write functools.partial({function}, {name}=...)."
            )
    if has_optimizer and OPTIMIZER in takes and is_per_step_schedule(local.optimizer.lr):
        raise ConfigError(
            "The lr of Local.optimizer is a schedule by step, but the function in Local.train takes the steps. Use a "
            "schedule by round, or Local.scheduler."
        )
    if not has_optimizer or OPTIMIZER not in takes:
        return "optimizer scheduler keep_state"
    return "" if SCHEDULER in takes else SCHEDULER

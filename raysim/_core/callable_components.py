"""Wraps the user's functions and classes as components of an experiment, with their parameters as fields.

``model: {name: nets:Net, width: 32}`` is the network ``Net(width=32)``, and sweeps can vary ``model.width``.
"""

from __future__ import annotations

import dataclasses
import functools
import inspect
import keyword
from collections.abc import Callable, Iterable, Mapping
from typing import Any, ClassVar, TypeVar

from raysim._core.match_function_arguments import CLIENT, Binding
from raysim._core.plugin import ConfigError, Plugin, shown
from raysim._core.traits import TRAITS

P = TypeVar("P", bound=Plugin)

_PLAIN = (bool, int, float, str)
_WORDS = {cls.__name__: cls for cls in _PLAIN}


class Called(Plugin):
    """Base class of parts that call a function or class."""

    thing: ClassVar[Callable[..., Any]]

    _first: ClassVar[tuple[str, ...]] = ()
    """What raysim passes as the first arguments, by position; these are no fields."""
    _supplied: ClassVar[tuple[str, ...]] = ()
    """What it passes by name, if there is such a parameter."""
    _usual_names: ClassVar[Mapping[str, str]] = {}
    """In place of both: the names by which ``Binding`` finds the parameters that raysim fills."""
    _hints: ClassVar[Mapping[str, Any]] = {}
    """Annotations of parameters whose meaning raysim knows."""

    def call(self) -> Any:
        """Call the function or class with the fields."""
        return type(self).thing(**self._arguments())

    def _arguments(self) -> dict[str, Any]:
        """Return the fields as arguments. Lists, which fields hold as tuples, are passed as lists."""
        parameters = inspect.signature(type(self).thing).parameters.values()
        tuples = {p.name for p in parameters if isinstance(p.default, tuple)}
        return {
            name: v if name in tuples else _tuples_to_lists(v) for name, v in self._field_values().items()
        }

    def _field_values(self) -> dict[str, Any]:
        fields = dataclasses.fields(self)  # type: ignore[arg-type]  # the subclasses are dataclasses
        return {f.name: getattr(self, f.name) for f in fields}

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle by the function or class: another process creates the part's class again."""
        return _again, (type(self).thing, type(self).__bases__[0], self._field_values())


def user_code_of_class(cls: type[Plugin]) -> Callable[..., Any]:
    """Return the user's code behind a part's class: the class, or what it calls."""
    return cls.thing if issubclass(cls, Called) else cls


def component_class_for(thing: Callable[..., Any], kind: type[P], given: Iterable[str] = ()) -> type[P]:
    """Return the class of parts that call a function or class.

    Args:
        thing: the function or class.
        kind: the subclass of ``Called`` that uses the result.
        given: names of the fields to set. If ``thing`` has ``**kwargs``, they need not be named parameters.

    Raises:
        ConfigError: a parameter or a given name cannot be a field.
    """
    given = tuple(given)
    parameters, free = _parameters(thing, kind, given)
    hidden = {p.name for p in parameters if _has_non_plain_default(p, kind)}
    names = {p.name for p in parameters}
    more = {name for name in given if name in hidden or (free and name not in names)}
    if usual := getattr(kind, "_usual_names", None):  # raysim would fill these, had the user not set them
        while filled := set(Binding(thing, usual, more).needed.values()).intersection(given) - {CLIENT}:
            more |= filled
    for name in more:
        if _is_reserved_name(name, kind):
            raise _reserved_name_error(thing, name)
    names = tuple(sorted(more))
    parameters = [p for p in _parameters(thing, kind, names)[0] if not _has_non_plain_default(p, kind)]
    return _create_component_class(thing, kind, names, repr(parameters))


def wrap_callable_no_arguments(thing: Callable[..., Any], kind: type[P]) -> P:
    """Return the part that calls a function or class without arguments.

    Args:
        thing: the function or class.
        kind: as for ``component_class_for``.

    Raises:
        ConfigError: it has required parameters.
    """
    cls = component_class_for(thing, kind)
    needed = [f.name for f in dataclasses.fields(cls) if f.default is dataclasses.MISSING]  # type: ignore[arg-type]  # as above
    if needed:
        values = ", ".join(f"{name}=..." for name in needed)
        raise ConfigError(
            f"{thing.__name__} cannot be called without {' and '.join(needed)}. Write lambda: "
            f"{thing.__name__}({values})."
        )
    return cls()


@functools.cache
def _create_component_class(
    thing: Callable[..., Any], kind: type[P], more: tuple[str, ...], signature: str
) -> type[P]:
    """Create the class once for each function, so that equal parts compare equal.

    ``signature`` only tells its versions apart: IPython's autoreload gives the same function other defaults.
    """
    hints = getattr(kind, "_hints", {})
    fields = [
        _parameter_to_field(p)
        for p in _parameters(thing, kind, more)[0]
        if not _has_non_plain_default(p, kind)
    ]
    known = {name for name, _, _ in fields}
    fields += [(name, Any, dataclasses.field()) for name in more if name not in known]
    fields = [(name, hints.get(name, hint), f) for name, hint, f in fields]
    own = {"thing": staticmethod(thing)}
    cls = dataclasses.make_dataclass(
        thing.__name__, fields, bases=(kind,), frozen=True, kw_only=True, namespace=own
    )
    cls.__module__ = thing.__module__
    cls.__qualname__ = thing.__qualname__
    cls.__doc__ = thing.__doc__
    return cls


def _again(thing: Callable[..., Any], kind: type[P], fields: dict[str, Any]) -> P:
    return component_class_for(thing, kind, fields)(**fields)


def _parameters(
    thing: Callable[..., Any], kind: type, given: tuple[str, ...]
) -> tuple[list[inspect.Parameter], bool]:
    """Return the parameters that can be fields, and whether there is a ``**kwargs``."""
    try:
        parameters = list(inspect.signature(thing).parameters.values())
    except (TypeError, ValueError):
        raise ConfigError(
            f"{shown(thing)} has no signature to read its parameters from. Call it in a function of your own."
        ) from None
    if usual := getattr(kind, "_usual_names", None):
        filled = Binding(thing, usual, given).needed.values()
        parameters = [p for p in parameters if p.name not in filled]
    else:
        parameters = _user_parameters(thing, parameters, kind)
    named = [p for p in parameters if p.kind in (p.POSITIONAL_OR_KEYWORD, p.KEYWORD_ONLY)]
    usable = [p for p in named if not _is_reserved_name(p.name, kind)]
    for p in parameters:
        if p not in usable and p.default is p.empty and p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD):
            raise _reserved_name_error(thing, p.name)
    return usable, any(p.kind is p.VAR_KEYWORD for p in parameters)


def _user_parameters(
    thing: Callable[..., Any], parameters: list[inspect.Parameter], kind: type
) -> list[inspect.Parameter]:
    """Return the parameters without those that raysim passes."""
    first: tuple[str, ...] = getattr(kind, "_first", ())
    by_position = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
    passed = [p.name for p in by_position[: len(first)]]
    if len(passed) < len(first) and not any(p.kind is p.VAR_POSITIONAL for p in parameters):
        raise ConfigError(
            f"{thing.__name__} takes ({', '.join(passed)}), but it is called with ({', '.join(first)}). Call it in a "
            "function with these parameters."
        )
    return [p for p in parameters if p.name not in (*passed, *getattr(kind, "_supplied", ()))]


def _is_reserved_name(name: Any, kind: type) -> bool:
    """Return whether a name cannot be a field: it is not an identifier, or YAML or a method uses it."""
    is_name = isinstance(name, str) and name.isidentifier() and not keyword.iskeyword(name)
    return not is_name or name in ("name", "thing") or (hasattr(kind, name) and name not in TRAITS)


def _reserved_name_error(thing: Callable[..., Any], name: Any) -> ConfigError:
    return ConfigError(
        f"{thing.__name__} has a parameter {name!r}, which cannot be a field. Call it in a function of your own with "
        "other names."
    )


def _tuples_to_lists(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _tuples_to_lists(part) for key, part in value.items()}
    return list(map(_tuples_to_lists, value)) if isinstance(value, tuple) else value


def _has_non_plain_default(parameter: inspect.Parameter, kind: type) -> bool:
    """Return whether a default is not a plain value (a class, a function): then it is a field only if it is set."""
    value = parameter.default
    if value is None and parameter.name in getattr(kind, "_hints", {}):  # which its annotation would refuse
        return True
    parts = value if isinstance(value, (tuple, list)) else (value,)
    return value is not parameter.empty and not all(p is None or isinstance(p, _PLAIN) for p in parts)


def _parameter_to_field(parameter: inspect.Parameter) -> tuple[str, Any, Any]:
    """Return a parameter as a field, which is checked if its annotation is a plain type that fits its default."""
    hint = parameter.annotation
    default = parameter.default
    hint = _WORDS.get(hint) if isinstance(hint, str) else hint
    if default is parameter.empty:
        return parameter.name, hint if hint in _PLAIN else Any, dataclasses.field()
    fits = hint in _PLAIN and (type(default) is hint or (hint is float and type(default) is int))
    value = tuple(default) if isinstance(default, list) else default
    return parameter.name, hint if fits else Any, dataclasses.field(default=value)

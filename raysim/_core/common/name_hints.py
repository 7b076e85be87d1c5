"""Say what to write for a name that was not found, from ``other_libraries_names.py`` and from near spellings.

Nothing here imports torch, except the search for a class in all of raysim's packages.
"""

from __future__ import annotations

import dataclasses
import difflib
import functools
import inspect
import sys
from collections.abc import Callable, Collection
from importlib import import_module
from typing import Any, NoReturn, TypeVar

from raysim._core.common import short_tracebacks
from raysim._core.common.other_libraries_names import FIELDS, METHODS, STRATEGIES, SYNONYMS

F = TypeVar("F", bound=Callable[..., Any])

LONGEST = 80
"""Characters of a name that are compared with known names."""


def normalise_name(name: str) -> str:
    """Return a name in lower case without separators, so that ``D-PSGD`` and ``dpsgd`` match."""
    return "".join(c for c in name[:LONGEST].lower() if c not in "-_ ")


def suggest_replacement(
    word: Any, known: Collection[str] = (), python: bool = False, elsewhere: bool = True
) -> str:
    """Return a sentence that says what to write for a word, followed by a space; "" if nothing is like it.

    Args:
        word: a name that was not found.
        known: the names that may stand there.
        python: the word is in a program, and not in YAML or on a command line.
        elsewhere: the word may be a field of another part of the experiment.
    """
    word = str(word)[:LONGEST]
    meanings = (word, *SYNONYMS.get(word.replace("-", "_"), ()))
    if same := next((name for name in meanings if name in known), None):
        return f"Did you mean {same!r}? "
    if "Robust" in known and (method := method_name_hint(word)):
        return method
    example = next(
        (field_example_hint(name, python) for name in meanings if name in FIELDS and elsewhere), ""
    )
    near = _closest_spelling(word, known, 0.85 if example else 0.6 if python else 0.5)
    return f"Did you mean {near!r}? {example.replace('Set', 'Otherwise set', 1)}" if near else example


def _closest_spelling(word: str, known: Collection[str], cutoff: float) -> str | None:
    lower = {name.lower(): name for name in known}
    return next((lower[name] for name in difflib.get_close_matches(word.lower(), lower, 1, cutoff)), None)


def field_example_hint(field: str, python: bool) -> str:
    """Return a sentence that shows how an experiment sets a field, followed by a space; "" for an unusual field."""
    if field not in FIELDS:
        return ""
    if python:
        return f"Set it as in rs.Simulation({FIELDS[field].argument}, ...). "
    return f"Set it as in {FIELDS[field].override}. "


def method_name_hint(word: str) -> str:
    """Return a sentence that says how to write a method that is no rule, followed by a space; "" for other words."""
    for whose, table in (("Flower's ", STRATEGIES), ("", METHODS)):
        for name, text in table.items():
            if normalise_name(name) == normalise_name(word):
                return f"For {whose}{name} write {text}. "
    return ""


def matching_class_paths(word: str) -> list[str]:
    """Return the full names of raysim's classes that are spelled like a word, such as "rs.rules.FedAvg"."""
    top = import_module("raysim")
    packages = [name for name in top.__all__ if name.islower() and name not in ("resume", "run", "serve")]
    listed = {"rs": top.__all__} | {
        f"rs.{name}": getattr(getattr(top, name), "__all__", ())
        for name in (*packages, "selection", "tuning")
    }
    return [
        f"{home}.{name}"
        for home, names in listed.items()
        for name in names
        if normalise_name(name) == normalise_name(word)
    ]


# ---- attributes ------------------------------------------------------------------------------------------------------


def raise_missing_attribute(owner: str, name: str, known: Collection[str], hint: str = "") -> NoReturn:
    """Raise the AttributeError for a missing name.

    Args:
        owner: begins the message, such as "module 'raysim'".
        name: the missing name.
        known: the names that it has.
        hint: what to write; by default what ``suggest_replacement`` says.
    """
    if not hint and not name.startswith("_"):  # Python and notebooks probe for such names
        hint = suggest_replacement(
            name, [each for each in known if not each.startswith("_")], True, elsewhere=False
        )
    # With a name of its own, Python adds no second suggestion.
    raise AttributeError(f"{owner} has no attribute {name!r}{hint and '. '}{hint.strip()}", name="")


def instance_getattr_with_hint(thing: object, name: str, hint: str = "") -> Any:
    """Be the ``__getattr__`` of a class. Python calls that also if a property fails, whose own error is raised then."""
    if hasattr(type(thing), name):
        return object.__getattribute__(thing, name)
    raise_missing_attribute(f"{type(thing).__name__!r} object", name, dir(thing), hint)


def module_getattr_with_hint(module: str, name: str) -> NoReturn:
    """Be the ``__getattr__`` of a public package. A class may be in another one."""
    known, hint = sys.modules[module].__all__, ""
    # Names in lower case come here with each ``from package import module``, which must stay quick.
    if name[:1].isupper() and not _closest_spelling(name, known, 1.0):
        homes = " or ".join(matching_class_paths(name))
        method = method_name_hint(name) if module in ("raysim", "raysim.rules") else ""
        hint = method or (homes and f"Did you mean {homes}?")
    raise_missing_attribute(f"module {module!r}", name, known, hint)


# ---- arguments -------------------------------------------------------------------------------------------------------


def with_argument_hints(target: F) -> F:
    """Let a function or a class say what to write for a wrong or missing argument."""
    if not isinstance(target, type):
        return _wrap_with_argument_hints(target, target.__qualname__, "argument")
    if "__init__" in vars(target):
        noun = "field" if "__dataclass_fields__" in vars(target) else "argument"
        target.__init__ = _wrap_with_argument_hints(vars(target)["__init__"], target.__name__, noun)
    if "__setattr__" in vars(target) and dataclasses.is_dataclass(target):
        target.__setattr__ = _setattr_with_frozen_hint(vars(target)["__setattr__"])
    return target  # type: ignore[return-value]  # it is the same class


def add_hints_to_package(package: str) -> None:
    """Give hints to the classes in a package's ``__all__``, and for the names that it lacks."""
    module = sys.modules[package]
    for name in module.__all__:
        thing = getattr(module, name)
        if isinstance(thing, type) and not hasattr(thing.__init__, "__wrapped__"):
            with_argument_hints(thing)
    vars(module)["__getattr__"] = functools.partial(module_getattr_with_hint, package)


def _setattr_with_frozen_hint(assign: Callable[[Any, str, Any], None]) -> Any:
    def refuse(part: Any, name: str, value: Any) -> None:
        try:
            return assign(part, name, value)
        except dataclasses.FrozenInstanceError:
            is_whole = hasattr(type(part), "replaced")
        copy = f"sim = sim.replaced({name}=...)" if is_whole else f'sim.replaced({{"FIELD.{name}": ...}})'
        raise dataclasses.FrozenInstanceError(
            f"cannot assign to field {name!r}: a {type(part).__name__} never changes. Make a copy of the experiment, "
            f"as in {copy}."
        )

    return refuse


def _wrap_with_argument_hints(function: F, owner: str, noun: str) -> F:
    @functools.wraps(function)
    def call(*given: Any, **named: Any) -> Any:
        try:
            return function(*given, **named)
        except TypeError as error:
            began = error.__traceback__ and error.__traceback__.tb_next
            message = "" if began else _bad_argument_message(function, len(given), named, owner, noun)
            if not message:
                raise
        except Exception as error:
            short_tracebacks.drop_library_frames(error)
            raise
        raise TypeError(message)

    return call  # type: ignore[return-value]  # it has the function's signature


def _bad_argument_message(
    function: Callable[..., Any], given: int, named: Collection[str], owner: str, noun: str
) -> str:
    """Return the message for a call with a wrong or missing argument; "" if something else is wrong."""
    parameters = inspect.signature(function).parameters
    if any(p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD) for p in parameters.values()):
        return ""
    known = [name for name in parameters if name != "self"]
    for name in named:
        if name not in parameters:
            hint = suggest_replacement(name, known, python=True) or f"Known: {', '.join(known)}."
            return f"{owner} has no {noun} {name!r}. {hint.strip()}"
    unset = [p for i, p in enumerate(parameters.values()) if i >= given or p.kind is p.KEYWORD_ONLY]
    needed = [p.name for p in unset if p.default is p.empty and p.name not in named]
    if not needed:
        return ""
    if given > 1 and all(parameters[name].kind is inspect.Parameter.KEYWORD_ONLY for name in known):
        return f"{owner} takes its {noun}s by name: {owner}({', '.join(f'{name}=...' for name in needed)})."
    return f"{owner} needs {' and '.join(needed)}. {field_example_hint(needed[0], python=True)}".strip()

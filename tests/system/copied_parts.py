"""Copies a built-in component into a user's module."""

import inspect
import sys
import types
from dataclasses import fields
from functools import cache

import raysim as rs
from raysim._experiment import config

PARTS = [cls for kind in config.part_types() for cls in config.classes(kind).values()]


@cache
def copied_module(name):
    module = types.ModuleType("copy_of_" + name.replace(".", "_"))
    module.__file__ = f"{module.__name__}.py"
    sys.modules[module.__name__] = module  # where dataclasses look for their annotations
    exec(inspect.getsource(sys.modules[name]), vars(module))
    return module


def copied(value):
    """The same value, with each built-in part in it made from a copy of its file."""
    if isinstance(value, tuple):
        return tuple(map(copied, value))
    cls = type(value)
    if cls in PARTS:
        cls = getattr(copied_module(cls.__module__), cls.__name__)
    elif cls is not rs.Local:
        return value
    return cls(**{field.name: copied(getattr(value, field.name)) for field in fields(cls)})

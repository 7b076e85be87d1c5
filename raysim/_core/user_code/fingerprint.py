"""Digests of values that YAML cannot hold: arrays, networks, and the user's own code.

``fingerprint`` returns a few words and a digest, such as ``float32[60, 6] 1f0c9a...`` or ``mine.net code:77b2e0...``.
This is a stored format, so what it covers is fixed: a function's code, its closure, and the global variables that it
names. ``code_digests.py`` adds all else that the code can reach. Code of Python, raysim and installed packages counts
by name, so that updating a package changes nothing. For raysim that is a public name, which stays when files move.

Functions are digested by their byte code, constants and names, because that is the code that runs. Source text would
let changed code resume: it is read from the file, which may have been edited since the import, and two lambdas on one
line share it. It would also refuse unchanged code: comments count, and functions that were typed into a shell or sent
by Ray have no source.
"""

from __future__ import annotations

import contextlib
import dis
import functools
import hashlib
import itertools
import re
import sys
import types
import weakref
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from pathlib import Path
from types import MappingProxyType
from typing import Any, TypeVar

import numpy as np
import torch

from raysim._core.common.auto_values import unmarked
from raysim._core.user_code.import_paths import is_own
from raysim._core.user_code.names_in_bytecode import nested_code_objects
from raysim._core.values_by_client_name import Named

T = TypeVar("T")

_PLAIN = (type(None), bool, int, float, complex, str, bytes)
_CODE = (type, types.FunctionType, types.BuiltinFunctionType, types.MethodType, functools.partial)
_NUMBERS = (torch.dtype, np.dtype, np.generic, np.ndarray, torch.Tensor, torch.nn.Module)
_CONTAINERS = (tuple, list, set, frozenset, dict)

_NAMES: ContextVar[Mapping[str, str]] = ContextVar("names", default=MappingProxyType({}))
_WORDS: ContextVar[Mapping[str, str]] = ContextVar("words", default=MappingProxyType({}))
_OF_ARRAYS: ContextVar[dict[int, tuple[Any, str]] | None] = ContextVar("of arrays", default=None)


def cache_array_fingerprints() -> contextlib.AbstractContextManager[None]:
    """Within the context an array keeps its first fingerprint, as the runs of a job keep their first examples."""
    return _set_context_variable(_OF_ARRAYS, {})


def naming_in_digests() -> Hashable:
    """Return what digests depend on besides their value; see ``diff_ignoring_module_names``."""
    return tuple(_NAMES.get().items()), tuple(_WORDS.get().items())


def use_earlier_names(words: Mapping[str, str]) -> contextlib.AbstractContextManager[None]:
    """Within the context, code is digested as if it had these other words; see ``renamed_code.py``."""
    return _set_context_variable(_WORDS, words)


def text_for_digest(text: str) -> str:
    """Return a name or a string as digests have it; see ``use_earlier_names``."""
    words = _WORDS.get()
    return re.sub(r"\w+", lambda word: words.get(word[0], word[0]), text) if words else text


def fingerprint(value: Any) -> str:
    """Return what a value is and a digest of what it holds.

    Equal values have equal fingerprints in every process. Files and random generators that code may depend on are not
    covered.
    """
    if isinstance(value, Named):
        names = fingerprint(value.client_names).rpartition(" ")[2]
        return f"{fingerprint(value.without_names())} names:{names}"
    known = _OF_ARRAYS.get()
    if known and id(value) in known and known[id(value)][0]() is value:
        return known[id(value)][1]
    hasher = RecursiveHasher()
    hasher.add(value)
    text = (
        f"{_describe_type_and_shape(value)} {'code:' if hasher.code else ''}{hasher.digest.hexdigest()[:16]}"
    )
    if known is not None and type(value) is np.ndarray:
        known[id(value)] = weakref.ref(value), text
    return text


def _describe_type_and_shape(value: Any) -> str:
    if isinstance(value, (np.ndarray, torch.Tensor)):
        return f"{str(value.dtype).removeprefix('torch.')}{list(value.shape)}"
    if isinstance(value, (tuple, list)):
        return f"{type(value).__name__} of {len(value)}"
    named = value if hasattr(value, "__qualname__") else type(value)
    return f"{defining_module_name(named)}.{named.__qualname__}"


# ---- modules ---------------------------------------------------------------------------------------------------------


def defining_module_name(thing: Any) -> str:
    """Return the module that digests name for a function or class: for raysim's, the package that exports it."""
    module = thing.__module__  # a descriptor in the metaclass of Cython's types
    module = module_name_for_digest(module if isinstance(module, str) else "")
    if not module.startswith("raysim."):
        return module
    name = thing.__qualname__.partition(".")[0]
    packages = itertools.accumulate(module.split("."), "{}.{}".format)
    return next((each for each in packages if name in getattr(sys.modules.get(each), "__all__", ())), module)


def module_name_for_digest(module: str) -> str:
    """Return the name that digests have for a module. Internal ones may move, so they all count as ``raysim``."""
    return "raysim" if module.startswith("raysim._") else _NAMES.get().get(module, module)


def diff_ignoring_module_names(compare: Callable[[], list[T]], things: Iterable[Any]) -> list[T]:
    """Return the differences between two experiments that do not come from the name of a module alone.

    A script is the module ``__main__`` when it runs, and has another name when a second script imports it.

    Args:
        compare: returns the differences.
        things: the user's functions and classes in the experiment.
    """
    differences = compare()
    modules = {getattr(thing, "__module__", None) or "" for thing in things}
    script = Path(getattr(sys.modules["__main__"], "__file__", None) or "__main__").stem
    for module in sorted(filter(is_own, modules)) if differences else ():
        with _set_context_variable(
            _NAMES, {module: "__main__"} if module != "__main__" else {module: script}
        ):
            differences = min(differences, compare(), key=len)
    return differences


@contextlib.contextmanager
def _set_context_variable(variable: ContextVar[T], value: T) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


# ---- what a value consists of ----------------------------------------------------------------------------------------
# The order of all this is part of every stored digest.


class RecursiveHasher:
    """Feed a value and all its parts to a hash, each part once."""

    def __init__(self) -> None:
        self.digest = hashlib.sha256()
        self.seen: dict[int, tuple[int, Any]] = {}  # by id; holding the parts keeps their ids unique
        self.code = False  # whether there is more than numbers and words

    def add(self, value: Any) -> None:
        """Feed a value to the hash."""
        value = unmarked(value)
        if isinstance(value, Named):
            value = value.without_names()
        if isinstance(value, torch.Tensor):
            value = _tensor_to_hashable(value)
        if isinstance(value, np.ndarray) and value.dtype != object:
            self.digest.update(f"{value.dtype.str}{value.shape}".encode())
            if value.size:
                self.digest.update(np.ascontiguousarray(value).reshape(-1).view(np.uint8).data)
            return
        name = text_for_digest(type(value).__qualname__)
        self.digest.update(f"{defining_module_name(type(value))}.{name}".encode())
        if isinstance(value, _PLAIN):
            value = text_for_digest(value) if type(value) is str else value
            self.digest.update(repr(value).encode(errors="backslashreplace"))
        elif id(value) in self.seen:
            self.code = True
            self.digest.update(f"part {self.seen[id(value)][0]}".encode())
        else:
            self._hash_children(value)

    def parts(self, value: Any) -> Iterable[Any]:
        """Return the values within a value."""
        return _children_to_hash(value)

    def _hash_children(self, value: Any) -> None:
        if not isinstance(value, (np.ndarray, tuple, list, dict)):
            self.code = True
        if not isinstance(value, (tuple, types.CodeType)):  # they have no cycles; equal ones may be shared
            self.seen[id(value)] = len(self.seen), value
        try:
            parts = list(self.parts(value))
        except Exception:  # from the object's own code
            parts = []
        for part in parts:
            self.add(part)


def _tensor_to_hashable(tensor: torch.Tensor) -> Any:
    """Return a tensor's numbers, or a description if it has none, as in a lazy layer."""
    try:
        tensor = tensor.detach().cpu()
        return (tensor.float() if tensor.dtype == torch.bfloat16 else tensor).numpy()
    except Exception:  # depends on the kind of tensor
        return f"{tensor.dtype} on {tensor.device}"


def _children_to_hash(value: Any) -> Iterable[Any]:
    if isinstance(value, np.ndarray):  # of objects
        return value.tolist()
    if isinstance(value, (tuple, list)):
        return value
    if isinstance(value, (set, frozenset)):
        return sorted(value, key=repr)
    if isinstance(value, dict):
        return [part for item in value.items() for part in item]
    pandas = sys.modules.get("pandas")
    if pandas and isinstance(value, (pandas.DataFrame, pandas.Series)):
        types_ = dict(value.dtypes) if isinstance(value, pandas.DataFrame) else (value.name, value.dtype)
        return [str(types_), pandas.util.hash_pandas_object(value).to_numpy()]
    if isinstance(value, torch.nn.Module):
        return [str(value), value.state_dict(), *_layer_classes_and_settings(value)]
    if isinstance(value, functools.partial):
        return [value.func, value.args, value.keywords]
    return _code_children_to_hash(value)


def _code_children_to_hash(value: Any) -> Iterable[Any]:
    if isinstance(value, types.CodeType):
        return [value.co_code, value.co_names, value.co_consts]
    if isinstance(value, types.MethodType):
        return [value.__func__, value.__self__]
    if isinstance(value, types.ModuleType):
        return [value.__name__]
    if isinstance(value, (type, types.FunctionType, types.BuiltinFunctionType)):
        return _definition_to_hash(value)
    return _object_state_to_hash(value)


def _definition_to_hash(value: Any) -> Iterable[Any]:
    """Yield the name of a function or class, and its code if it is the user's own."""
    named = [defining_module_name(value), value.__qualname__]
    if isinstance(value, types.BuiltinFunctionType) or not is_own(value.__module__):
        return named
    if isinstance(value, types.FunctionType):
        return [
            *named,
            value.__code__,
            value.__defaults__,
            value.__kwdefaults__,
            *_globals_and_closure_used(value),
        ]
    return [*named, value.__bases__, *_sorted_class_members(value)]


def _sorted_class_members(cls: type) -> Iterator[Any]:
    """Yield a class's methods and attributes, sorted: pickling a class into another process changes their order."""
    for name, member in sorted(vars(cls).items()):
        if name.startswith("__annotate"):  # on Python 3.14 it holds the line of its class
            continue
        if isinstance(member, (staticmethod, classmethod)):
            yield from (name, member.__func__)
        elif isinstance(member, property):
            yield from (name, member.fget)
        elif isinstance(member, types.FunctionType) or not name.startswith("__"):
            yield from (name, member)


def _globals_and_closure_used(function: types.FunctionType) -> Iterator[Any]:
    """Yield the globals and closure variables that a function uses, also in functions and comprehensions inside it."""
    codes = list(nested_code_objects(function.__code__))
    instructions = itertools.chain.from_iterable(map(dis.get_instructions, codes))
    # co_names would not do: it also has attributes, such as the share of self.share.
    names = {i.argval for i in instructions if i.opname in ("LOAD_GLOBAL", "LOAD_NAME")}
    values = {name: function.__globals__[name] for name in names if name in function.__globals__}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # not assigned yet
            values[name] = cell.cell_contents
    attributes = {name for code in codes for name in code.co_names}
    for name in sorted(values):
        yield from (name, values[name])
        if isinstance(values[name], types.ModuleType) and is_own(values[name].__name__):
            own = vars(values[name])
            yield {used: own[used] for used in sorted(attributes) if used in own}


def _layer_classes_and_settings(module: torch.nn.Module) -> Iterator[Any]:
    """Yield the class and settings of each layer: its text and weights do not show all of them."""
    for name, layer in module.named_modules():
        settings = {n: v for n, v in vars(layer).items() if not n.startswith("_") and n != "training"}
        yield from (name, type(layer), _select_hashed_attributes(layer, settings))


def _object_state_to_hash(value: Any) -> Iterator[Any]:
    """Yield an object's class, its text if it is a library's, and its attributes."""
    yield type(value)
    held = dict(getattr(value, "__dict__", {}))
    slots = [name for cls in type(value).__mro__ for name in _slot_names(cls)]
    held |= {name: getattr(value, name) for name in slots if hasattr(value, name)}
    if not is_own(type(value).__module__):
        text = repr(value)
        yield "" if " at 0x" in text else text
    yield _select_hashed_attributes(value, held)


def _slot_names(cls: type) -> tuple[str, ...]:
    slots = vars(cls).get("__slots__", ())
    names = (slots,) if isinstance(slots, str) else tuple(slots)
    return tuple(name for name in names if name not in ("__dict__", "__weakref__"))


def _select_hashed_attributes(value: Any, held: dict[str, Any]) -> dict[str, Any]:
    """Select the attributes that count: all of a user's object; of a library's those that may be arguments."""
    own = is_own(type(value).__module__)
    return {name: part for name, part in held.items() if own or _is_hashed_attribute(part)}


def _is_hashed_attribute(value: Any) -> bool:
    """Return False for caches, locks and random generators."""
    if isinstance(value, _CONTAINERS):
        return all(
            _is_hashed_attribute(part) for part in (value.values() if isinstance(value, dict) else value)
        )
    return isinstance(value, (*_PLAIN, *_CODE, *_NUMBERS)) or is_own(type(value).__module__)

"""The record of the user's code that is stored with a run: a digest for each thing that the code can reach.

It has the user's functions and classes, the global variables that they read, and the environment variables and flags
that they name. Comments, and functions that nothing reaches, are not in it.
"""

from __future__ import annotations

import argparse
import ast
import collections
import contextlib
import functools
import hashlib
import os
import re
import sys
import types
import zlib
from collections.abc import Hashable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from pathlib import Path, PurePath
from typing import Any

import numpy as np
import torch

from raysim._core.user_code import environment_variable_reads, import_paths, traversal
from raysim._core.user_code.fingerprint import (
    RecursiveHasher,
    defining_module_name,
    fingerprint,
    module_name_for_digest,
    naming_in_digests,
    text_for_digest,
)
from raysim._core.user_code.names_in_bytecode import names_referenced_by
from raysim._core.user_code.record_comparison import ENVIRONMENT, format_code_record, has_dependency_digests
from raysim._core.user_code.user_modules import absolute_module_name, find_user_module_spec, neighbours

MOST_NAMES = 24  # of one module; more are parts of one entry, which has the module's name
MOST_PARTS = 300  # of a configuration or a module; more are recorded only together
DEEPEST = 4  # levels of a configuration
_FIRST: ContextVar[dict[Hashable, tuple[Any, str]] | None] = ContextVar("first records", default=None)
_DEFINITIONS = (type, types.FunctionType, types.BuiltinFunctionType, types.ModuleType)
_READ_FLAGS = frozenset(("argv", "parse_args", "parse_known_args"))


@contextlib.contextmanager
def keep_first_records(given: Iterable[tuple[Any, str]] = ()) -> Iterator[None]:
    """Within the context a value keeps its first record, whatever the runs of a job leave in its variables.

    Args:
        given: values with the records that the job's own process has taken.
    """
    token = _FIRST.set({_identify(value): (value, text) for value, text in given})
    try:
        yield
    finally:
        _FIRST.reset(token)


def compute_code_record(value: Any) -> str:
    """Return a value's fingerprint, followed by digests of all the user's code and variables that it can reach."""
    first = _FIRST.get()
    key = _identify(value)
    if first and key in first:
        return first[key][1]
    text = fingerprint(value)
    if " code:" in text:  # more than numbers
        text = format_code_record(text, _DependencyDigests(value).by_name())
    if first is not None and has_dependency_digests(text):
        first[key] = value, text  # holding the value keeps its id unique
    return text


def _identify(value: Any) -> Hashable:
    """The classes of a network's layers come in a new tuple each time."""
    return tuple(map(id, value)) if type(value) is tuple else id(value), naming_in_digests()


class _DependencyDigests:
    """Digests of what a value can reach, by the module and the name of each thing."""

    def __init__(self, root: Any) -> None:
        self._digests: dict[tuple[str, str], set[str]] = collections.defaultdict(set)
        self._inner: dict[tuple[str, str], list[dict[str, str]]] = collections.defaultdict(list)
        self._covered: dict[int, Any] = {}  # the objects within the digests so far
        self._variables: set[tuple[int, str]] = set()
        self._words: set[str] = set()
        self._root = root
        objects = [value for _, value in traversal.walk_object_graph(root, self._parts)]
        self._own = [value for value in objects if traversal.is_user_class(type(value))]

    def by_name(self) -> dict[str, str]:
        """Return the digests by dotted names; none if nothing is the user's."""
        if not self._digests:
            return {}
        if not isinstance(self._root, _DEFINITIONS):
            self._add_value_digest("", "attributes", self._root)
        for value in self._own:  # the digest of a library's object leaves out most of what it holds
            if id(value) not in self._covered and not isinstance(value, _DEFINITIONS):
                self._add_value_digest(type(value).__module__, type(value).__qualname__, value)
        if not environment_variable_reads.READERS.isdisjoint(self._words):
            for name, text in environment_variable_reads.referenced_env_variables(self._words).items():
                self._add_value_digest("", ENVIRONMENT + name, text)
        if not _READ_FLAGS.isdisjoint(self._words) and not import_paths.is_command():
            self._add_value_digest("", "sys.argv", sys.argv[1:])
        return {
            name: hashlib.sha256(ascii(parts).encode()).hexdigest()[:8]
            for name, parts in self._join().items()
        }

    def _join(self) -> dict[str, list[str]]:
        """Return what goes into the digest of each entry. Those without a slash are as format 9 has stored them."""
        counts = collections.Counter(module for module, _ in self._digests)
        joined = collections.defaultdict(list)
        for (module, name), digests in sorted(self._digests.items()):
            is_joined = bool(module) and counts[module] > MOST_NAMES
            entry = _plain_name(module if is_joined else ".".join(filter(None, (module, name))))
            joined[entry] += [name, *sorted(digests)]
            if is_joined and counts[module] > MOST_PARTS:
                continue
            if is_joined:
                entry += f"/{_plain_name(name) or '__module__'}"
                joined[entry] += sorted(digests)
            inner = self._inner[module, name]
            if all(inner):  # else the entry covers more than its parts
                for path, digest in sorted({item for each in inner for item in each.items()}):
                    joined[entry + path].append(digest)
        return joined

    def _add_value_digest(
        self, module: str | None, name: str, value: Any, space: dict[str, Any] | None = None
    ) -> None:
        ignored = _machine_specific_strings(space) if space else []
        hasher = _ShallowHasher(ignored)
        hasher.add(value)
        self._covered |= hasher.seen
        first = name if not module else name.partition(".")[0]  # a method counts for its class
        key = module_name_for_digest(module or ""), text_for_digest(first)
        self._digests[key].add(hasher.digest.hexdigest())
        self._inner[key].append(_digest_parts(value, ignored))

    def _parts(self, value: Any) -> traversal.Parts:
        """Record an object if it is code, and return the parts that its results may depend on."""
        kind = type(value)
        if kind is types.FunctionType or issubclass(kind, types.ModuleType):
            variables = [each for each in traversal.reachable_globals(value) if each.is_read]
            self._add_code_digest(value, variables)
            held = traversal.references_of_function(value) if kind is types.FunctionType else ()
            parts = [*held, *((each.label, each.value) for each in variables)]
        else:
            parts = list(traversal.direct_references(value))
        if issubclass(kind, type) and traversal.is_user_class(value):
            self._add_value_digest(value.__module__, value.__qualname__, _definition_contents(value))
        self._words.update(part for _, part in parts if type(part) is str)
        if value is os.environ or value is os.getenv:  # under another name
            self._words.add("environ")
        return () if value is os.environ else parts

    def _add_code_digest(self, code: Any, variables: list[traversal.ReachableGlobal]) -> None:
        """Which functions and modules a function's variables stand for is part of its own digest."""
        is_function = traversal.is_user_function(code)
        names = names_referenced_by(code.__code__).names if is_function else frozenset()
        bindings = {}
        for each in variables:
            if each.name not in each.space or each.name.startswith("__") or each.value is os.environ:
                continue
            if issubclass(type(each.value), _DEFINITIONS):
                bindings[str(each.label)] = each.value
                continue
            module = each.space.get("__name__")
            if (id(each.space), each.name) not in self._variables:
                self._variables.add((id(each.space), each.name))
                self._add_value_digest(module, each.name, each.value, each.space)
            if flags := _lazy_flag_values(each.value, names):
                self._add_value_digest(module, each.name, flags)
        if is_function:
            self._add_value_digest(
                code.__globals__["__name__"], code.__qualname__, [_definition_contents(code), bindings]
            )
            self._words |= names | names_referenced_by(code.__code__).strings
            self._add_imported_sources(code)
        elif bindings:
            self._add_value_digest(code.__name__, "", bindings)

    def _add_imported_sources(self, function: types.FunctionType) -> None:
        """Record the source of the modules that a function may import, if their variables are not known."""
        use = names_referenced_by(function.__code__)
        space = function.__globals__
        files = neighbours(space.get("__file__"), space.get("__package__")) if use.computes_imports else {}
        for name in (absolute_module_name(each, space) for each in use.imports):
            spec = None if name in sys.modules else find_user_module_spec(name)
            if spec and spec.origin:
                files[name] = Path(spec.origin)
        for name, file in files.items():
            with contextlib.suppress(OSError):
                self._add_value_digest(name, "", _digest_source(file.read_bytes()))


def _plain_name(name: str) -> str:
    return re.sub(r"[^\w.]", "", name)


def _digest_parts(root: Any, ignored: list[str]) -> dict[str, str]:
    """Return digests of the entries of a configuration, by paths such as "/optimizer/lr"; none for other values."""
    found: dict[str, str] = {}
    left = [("", root)]
    for path, value in left:
        entries = _entries_of(value) if path.count("/") < DEEPEST else {}
        if entries and len(left) + len(entries) <= MOST_PARTS:
            left += [(f"{path}/{name}", part) for name, part in entries.items()]
            value = list(entries)
        if path:
            hasher = _ShallowHasher(ignored)
            hasher.add(value)
            found[path] = hasher.digest.hexdigest()
    return found


def _entries_of(value: Any) -> dict[str, Any]:
    """Return all that a value consists of, by name; nothing if it is no configuration, or a key is no name."""
    kind = type(value)
    if issubclass(kind, traversal.OF_PROGRAM) and not issubclass(kind, (np.generic, types.CodeType)):
        return {"__class__": kind}  # all else in a logger or a file changes with its use
    if kind is functools.partial:
        called = _entries_of(value.func) if type(value.func) is types.MethodType else {"__func__": value.func}
        return {**called, "__args__": value.args, **value.keywords}
    if kind is types.MethodType:
        return {"__func__": value.__func__, "self": value.__self__}
    is_own = traversal.is_user_class(kind) and kind.__new__ is object.__new__
    entries = {}
    if (is_own and not issubclass(kind, torch.nn.Module)) or kind in (
        argparse.Namespace,
        types.SimpleNamespace,
    ):
        entries = traversal.instance_attributes(value)
    elif issubclass(kind, Mapping) and not traversal.is_user_class(kind):
        with contextlib.suppress(Exception):  # from the object's own code, as for a missing value in Hydra
            entries = dict(value) if len(value) <= MOST_PARTS else {}
    is_named = all(type(key) is str and re.fullmatch(r"\w+", key) for key in entries)
    return {"__class__": kind, **entries} if entries and is_named else {}


@functools.lru_cache(maxsize=1024)
def _digest_source(source: bytes) -> str:
    with contextlib.suppress(SyntaxError, ValueError):
        source = ast.dump(ast.parse(source)).encode()  # without comments and layout
    return hashlib.sha256(source).hexdigest()


def _definition_contents(code: Any) -> list[Any]:
    """Return what a function or class consists of, apart from its global variables."""
    if isinstance(code, type):
        members = traversal.sorted_class_members(code)
        inner = lambda member: [part for _, part in traversal.direct_references(member)]
        is_wrapper = lambda member: isinstance(member, (staticmethod, classmethod, property))
        return [code.__bases__, {name: inner(m) if is_wrapper(m) else m for name, m in members.items()}]
    return [code.__code__, list(traversal.references_of_function(code))]


def _lazy_flag_values(value: Any, names: Iterable[str]) -> dict[str, Any]:
    """Return the numbers and strings that a library's object looks up on demand, as absl's ``FLAGS`` does."""
    kind = type(value)
    is_proxy = hasattr(kind, "__getattr__") and not issubclass(kind, torch.nn.Module)
    found = {}
    for name in sorted(names) if is_proxy and not traversal.is_user_class(kind) else ():
        with contextlib.suppress(Exception):  # from the object's own code
            if not hasattr(kind, name) and type(flag := getattr(value, name)) in traversal.PLAIN:
                found[name] = flag
    return found


def _machine_specific_strings(space: dict[str, Any]) -> list[str]:
    """Return what a module's variables may hold that differs once its project is moved, or its job is requeued."""
    file = space.get("__file__")
    depth = str(space.get("__name__")).count(".") + (Path(file or "").name == "__init__.py")
    folders = Path(file).absolute().parents[depth : depth + 1] if file else ()
    names = (os.environ.get(name, "") for name in ("TMPDIR", "SLURMD_NODENAME", "SLURM_JOB_ID"))
    return [text for text in (*map(str, folders), *names, os.uname().nodename) if len(text) > 3]


class _ShallowHasher(RecursiveHasher):
    """Takes functions and classes by name, since they have digests of their own, and arrays by a quick checksum."""

    def __init__(self, ignored: list[str]) -> None:
        super().__init__()
        self._ignored = ignored

    def add(self, value: Any) -> None:
        """Feed a value to the hash."""
        if type(value) is str or isinstance(value, PurePath):
            value = functools.reduce(lambda text, word: text.replace(word, "*"), self._ignored, str(value))
        elif isinstance(value, np.ndarray) and value.size and not value.dtype.hasobject:
            content = np.ascontiguousarray(value).reshape(-1).view(np.uint8)
            value = f"{value.dtype}{value.shape}{zlib.crc32(content.data)}"
        super().add(value)

    def parts(self, value: Any) -> Iterable[Any]:
        """Return the values within a value."""
        if not isinstance(value, (type, types.FunctionType)):
            return super().parts(value)
        is_own = (
            traversal.is_user_class(value) if isinstance(value, type) else traversal.is_user_function(value)
        )
        is_ambiguous = is_own and "<" in value.__qualname__
        return [
            defining_module_name(value),
            value.__qualname__,
            *(_definition_contents(value) if is_ambiguous else ()),
        ]

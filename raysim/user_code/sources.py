"""Finds the user's modules that some experiments may run, and lets imports use their text of that moment."""

from __future__ import annotations

import ast
import contextlib
import dis
import functools
import gc
import importlib.util
import itertools
import logging
import os
import pkgutil
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

from raysim.core.callable_parts import Called
from raysim.user_code.fingerprint import codes_in
from raysim.user_code.import_paths import is_import_path, is_own, is_own_file, path_of

MOST_ENTRIES = 10_000  # of one container that are looked at; longer ones hold examples
MOST_NEIGHBOURS = 500  # files beside a module that computes the names of its imports


class Sources:
    """The text of the user's modules. In ``sys.meta_path`` it takes the place of their files and cached byte code.

    Attributes:
        files: the path and the text of each module.
        loaded: those that were imported already, in Python's order.
        words: the names and strings in the user's code.
        used: those within functions.
        of_script: those within functions of the running script.
    """

    def __init__(self) -> None:
        self.files: dict[str, tuple[str, bytes]] = {}
        self.loaded: list[str] = []
        self.words: set[str] = set()
        self.used: set[str] = set()
        self.of_script: set[str] = set()
        self._tried = {"__main__"}

    def collect(self, root: object) -> list[Any]:
        """Read the modules that an object leads to, and return all objects on the way."""
        seen: dict[int, Any] = {}
        left = [root]
        while left:
            value = left.pop()
            if id(value) not in seen:
                seen[id(value)] = value
                left += filter(_may_lead_on, self._follow(value))
        self.loaded = [name for name in list(sys.modules) if name in self.files and is_imported(name)]
        return list(seen.values())

    def variables(self) -> list[tuple[str, str]]:
        """Return the global variables that functions name, each with its module."""
        wanted = dict.fromkeys(self.loaded, self.used) | {"__main__": self.of_script}
        names_in = lambda module: getattr(sys.modules.get(module), "__dict__", {}).keys()
        return [(module, name) for module, words in wanted.items() for name in names_in(module) & words]

    def _follow(self, value: Any) -> Iterator[Any]:
        kind = type(value)  # isinstance would run the code of proxies
        if issubclass(kind, ModuleType):
            yield from self._read_module(value.__name__)
        elif kind is str:  # a sweep holds the parts that it varies as in YAML
            module = value.partition(":")[0]
            yield from self._read_module(Path(module).stem if module.endswith(".py") else module)
        elif kind is FunctionType:
            yield from self._follow_function(value)
        elif issubclass(kind, type):
            if issubclass(value, Called) or is_own(value.__module__):
                yield from (*value.__bases__, *vars(value).values())
                yield from self._read_module(value.__module__) if path_of(value) else ()
        elif not issubclass(kind, (FrameType, logging.Logger)):  # these lead to the whole program
            yield from (kind, *gc.get_referents(value)[:MOST_ENTRIES])

    def _follow_function(self, function: FunctionType) -> Iterator[Any]:
        yield from (function.__closure__, function.__defaults__, function.__kwdefaults__)
        if path_of(function):
            yield from self._read_module(function.__module__)
        if not is_own(function.__globals__.get("__name__")):
            return
        words, modules = _names_in(function.__code__)
        self.words |= words
        self.used |= words
        if function.__module__ == "__main__":
            self.of_script |= words
        yield from (function.__globals__.get(word) for word in words if not word.startswith("__"))
        for module in modules:
            yield from self._read_module(module)

    def _read_module(self, name: str) -> Iterator[Any]:
        """Read a module with all that it may import, and yield their variables."""
        left = [name]
        while left:
            name = left.pop()
            spec = None if name in self._tried else _find_own(name)
            self._tried.add(name)
            if spec is None or not (spec.origin or "").endswith(".py"):
                continue
            file = os.path.abspath(spec.origin or "")
            with contextlib.suppress(OSError, SyntaxError, ValueError):  # an import reports these
                self.files[name] = file, Path(file).read_bytes()
                left += [name.rpartition(".")[0], *self._scan(name, spec.parent or "")]
            variables = getattr(sys.modules.get(name), "__dict__", {})
            yield from [value for key, value in variables.items() if not key.startswith("__")]

    def _scan(self, name: str, package: str) -> Iterator[str]:
        """Note the words of a module, and yield what it may import."""
        file, text = self.files[name]
        words, _ = _names_in(_compile(text, file))
        self.words |= words
        for each in imports_of(f"{package.replace('.', '/')}/", text):
            yield from (each, each.rpartition(".")[0])
        if words & {"import_module", "__import__"}:
            folder = Path(file).parent
            files = itertools.chain(folder.glob("*.py"), folder.glob("*/*.py"))
            for path in itertools.islice(files, MOST_NEIGHBOURS):
                yield ".".join([package, *path.relative_to(folder).with_suffix("").parts]).lstrip(".")

    def find_spec(self, name: str, path: Sequence[str] | None, target: Any = None) -> ModuleSpec | None:
        """Return how to import a module from its kept text; None for other modules."""
        if name not in self.files:
            return None
        file, text = self.files[name]
        if not os.path.exists(file):  # on another node, the files beside it are elsewhere
            file = getattr(PathFinder.find_spec(name, path), "origin", None) or file
        return importlib.util.spec_from_file_location(name, file, loader=_Loader(name, file, text))


class _Loader(SourceFileLoader):
    def __init__(self, name: str, file: str, text: bytes) -> None:
        super().__init__(name, file)
        self._text = text

    def get_code(self, fullname: str) -> CodeType:
        """Return the code of the kept text."""
        return _compile(self._text, self.path)


@functools.lru_cache(maxsize=256)
def _compile(text: bytes, file: str) -> CodeType:
    return compile(text, file, "exec", dont_inherit=True)


def _may_lead_on(value: Any) -> bool:
    return (
        is_import_path(value) if type(value) is str else gc.is_tracked(value) or type(value) in (dict, tuple)
    )


def is_imported(name: str) -> bool:
    """A module that starts the job while it is imported would start it again in every process."""
    return not getattr(sys.modules[name].__spec__, "_initializing", False)


def _find_own(name: str) -> ModuleSpec | None:
    """Find a module or package of the user's without importing anything."""
    package, _, last = name.rpartition(".")
    if name in sys.modules:
        spec = getattr(sys.modules[name], "__spec__", None)
    elif package:
        places = getattr(_find_own(package), "submodule_search_locations", None)
        finders = map(pkgutil.get_importer, places or ())
        spec = next(filter(None, (finder.find_spec(name) for finder in finders if finder)), None)
    else:
        spec = importlib.util.find_spec(name) if last else None
    return spec if spec and (spec.origin is None or is_own_file(spec.origin)) else None


@functools.lru_cache(maxsize=4096)
def _names_in(code: CodeType) -> tuple[set[str], set[str]]:
    """Return the names and strings in some code, and the modules that it may import."""
    codes = list(codes_in(code))
    words = {word for each in codes for word in (*each.co_names, *each.co_consts) if isinstance(word, str)}
    modules = set()
    module = ""
    for instruction in itertools.chain.from_iterable(map(dis.get_instructions, codes)):
        if instruction.opname == "IMPORT_NAME":
            module = instruction.argval
            modules.add(module)
        elif instruction.opname == "IMPORT_FROM" and module:
            modules.add(f"{module}.{instruction.argval}")
    return words, modules


def imports_of(name: str, source: bytes) -> Iterator[str]:
    """Yield the names of all that a file, such as ``package/module.py``, may import, also within its functions."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            package = name.split("/")[: -node.level] if node.level else []
            yield from (".".join(filter(None, [*package, node.module, alias.name])) for alias in node.names)

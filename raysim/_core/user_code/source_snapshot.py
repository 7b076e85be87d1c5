"""Snapshots the source of the user's modules when a job starts, and serves later imports from that snapshot."""

from __future__ import annotations

import ast
import contextlib
import functools
import importlib.util
import itertools
import os
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

from raysim._core.user_code import traversal
from raysim._core.user_code.import_paths import import_path_of, is_import_path
from raysim._core.user_code.names_in_bytecode import names_referenced_by
from raysim._core.user_code.user_modules import (
    absolute_module_name,
    find_user_module_spec,
    is_user_module,
    neighbours,
)

MOST_ENTRIES = 10_000  # of one container that are looked at; longer ones hold examples


class FrozenModuleSources:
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
        objects = [value for _, value in traversal.walk_object_graph([root], self._parts)]
        self.loaded = [name for name in list(sys.modules) if name in self.files and is_fully_imported(name)]
        return objects

    def variables(self) -> list[tuple[str, str]]:
        """Return the global variables that functions name, each with its module."""
        wanted = dict.fromkeys(self.loaded, self.used) | {"__main__": self.of_script}
        names_in = lambda module: getattr(sys.modules.get(module), "__dict__", {}).keys()
        return [(module, name) for module, words in wanted.items() for name in names_in(module) & words]

    def _parts(self, value: Any) -> traversal.Parts:
        """Return an object's parts, and the variables of the modules that it needs, whose imports run all of them."""
        parts = list(itertools.islice(traversal.direct_references(value, may_import=False), MOST_ENTRIES))
        # A sweep holds the parts that it varies as in YAML.
        texts = (part.partition(":")[0] for _, part in parts if type(part) is str and is_import_path(part))
        modules = [Path(text).stem if text.endswith(".py") else text for text in texts]
        modules += self._required_modules(value)
        return [*parts, *((name, each) for name in modules for each in self._read_module(name))]

    def _required_modules(self, value: Any) -> list[str]:
        """Return the modules that a function, class or module needs, and note the words of a function."""
        kind = type(value)  # isinstance would run the code of proxies
        if issubclass(kind, ModuleType):
            return [value.__name__]
        modules = (
            [value.__module__] if issubclass(kind, (type, FunctionType)) and import_path_of(value) else []
        )
        if not traversal.is_user_function(value):
            return modules
        use = names_referenced_by(value.__code__)
        space = value.__globals__
        self.words |= use.names | use.strings
        self.used |= use.names | use.strings
        if value.__module__ == "__main__":
            self.of_script |= use.names | use.strings
        held = (*map(space.get, use.names), *traversal.closure_variables(value).values())
        modules += [each.__name__ for each in held if is_user_module(each)]
        spaces = (each.space for each in traversal.reachable_globals(value, may_import=False))
        modules += [other["__name__"] for other in spaces if other is not space]
        modules += neighbours(space.get("__file__"), space.get("__package__")) if use.computes_imports else ()
        return [*modules, *(absolute_module_name(name, space) for name in use.imports)]

    def _read_module(self, name: str) -> Iterator[Any]:
        """Read a module with all that it may import, and yield their variables."""
        left = [name]
        while left:
            name = left.pop()
            spec = None if name in self._tried else find_user_module_spec(name)
            self._tried.add(name)
            if spec is None or not (spec.origin or "").endswith(".py"):
                continue
            file = os.path.abspath(spec.origin or "")
            with contextlib.suppress(OSError, SyntaxError, ValueError):  # an import reports these
                self.files[name] = file, Path(file).read_bytes()
                left += [name.rpartition(".")[0], *self._scan_names_and_imports(name, spec.parent or "")]
            variables = getattr(sys.modules.get(name), "__dict__", {})
            yield from [value for key, value in variables.items() if not key.startswith("__")]

    def _scan_names_and_imports(self, name: str, package: str) -> Iterator[str]:
        """Note the words of a module, and yield what it may import."""
        file, text = self.files[name]
        use = names_referenced_by(_compile_module_source(text, file))
        self.words |= use.names | use.strings
        for each in possible_imports(f"{package.replace('.', '/')}/", text):
            yield from (each, each.rpartition(".")[0])
        yield from (name for name in use.imports if not name.startswith("."))
        yield from neighbours(file, package) if use.computes_imports else ()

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
        return _compile_module_source(self._text, self.path)


@functools.lru_cache(maxsize=256)
def _compile_module_source(text: bytes, file: str) -> CodeType:
    return compile(text, file, "exec", dont_inherit=True)


def is_fully_imported(name: str) -> bool:
    """A module that starts the job while it is imported would start it again in every process."""
    return not getattr(sys.modules[name].__spec__, "_initializing", False)


def possible_imports(name: str, source: bytes) -> Iterator[str]:
    """Yield the names of all that a file, such as ``package/module.py``, may import, also within its functions."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            package = name.split("/")[: -node.level] if node.level else []
            yield from (".".join(filter(None, [*package, node.module, alias.name])) for alias in node.names)

"""Reads from a function's byte code which variables, attributes and modules it names."""

from __future__ import annotations

import dis
import functools
import itertools
from collections.abc import Iterator, Sequence
from types import CodeType
from typing import Literal, NamedTuple

_IMPORTERS = ("import_module", "__import__")
_OF_GLOBALS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS", "STORE_GLOBAL", "DELETE_GLOBAL")
_SKIPPED = ("EXTENDED_ARG", "COPY", "PUSH_NULL", "NOP")  # COPY is in ``module.count += 1``


class DottedNameAccess(NamedTuple):
    """A dotted name in some code, such as ``pkg.helpers.decay``.

    Args:
        start: what the first of the names is: a global variable, a variable of the closure, or an imported module.
        names: the first, and then the attributes that are taken from it.
        is_read: False if the last is only assigned or deleted.
    """

    start: Literal["global", "closure", "import"]
    names: tuple[str, ...]
    is_read: bool = True


class ReferencedNames(NamedTuple):
    """What a function names, together with the functions and comprehensions inside it.

    Args:
        accesses: in the order of the code.
        imports: modules that it may import. Relative ones begin with dots.
        names: of its global variables and attributes.
        strings: its constants of type str.
        computes_imports: it may import a module whose name is no constant.
    """

    accesses: tuple[DottedNameAccess, ...]
    imports: tuple[str, ...]
    names: frozenset[str]
    strings: frozenset[str]
    computes_imports: bool


def nested_code_objects(code: CodeType) -> Iterator[CodeType]:
    """Yield some code, and that of the functions and comprehensions inside it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code_objects(constant)


@functools.lru_cache(maxsize=4096)
def names_referenced_by(code: CodeType) -> ReferencedNames:
    """Return what some code names."""
    codes = list(nested_code_objects(code))
    steps = [step for each in codes for step in dis.get_instructions(each) if step.opname not in _SKIPPED]
    imports, bound = _find_imports(steps)
    accesses: list[DottedNameAccess] = []
    computes_imports = False
    for i, step in enumerate(steps):
        for names, is_read, end in _dotted_names_at(steps, i):
            if step.opname in _OF_GLOBALS:
                accesses.append(DottedNameAccess("global", names, is_read))
            elif names[0] in code.co_freevars:
                accesses.append(DottedNameAccess("closure", names, is_read))
            accesses += [
                DottedNameAccess("import", (*first, *names[1:]), is_read) for first in bound.get(names[0], ())
            ]
            if names[-1] in _IMPORTERS or names[:2] == ("sys", "modules"):
                module = _sole_string_argument(steps[end : end + 2])
                computes_imports |= not module
                imports += [module] if module else []
                accesses += [DottedNameAccess("import", (module,))] if module else []
    constants = (constant for each in codes for constant in each.co_consts)
    flat = itertools.chain.from_iterable(c if isinstance(c, (tuple, frozenset)) else [c] for c in constants)
    return ReferencedNames(
        tuple(dict.fromkeys(accesses)),
        tuple(dict.fromkeys(imports)),
        frozenset(name for each in codes for name in each.co_names),
        frozenset(constant for constant in flat if type(constant) is str),
        computes_imports,
    )


def _dotted_names_at(steps: Sequence[dis.Instruction], i: int) -> Iterator[tuple[tuple[str, ...], bool, int]]:
    """Yield the dotted names that begin at a step, each with whether it is read, and the step after it."""
    step = steps[i]
    is_local = "LOAD_FAST" in step.opname or (step.opname.startswith("LOAD") and "DEREF" in step.opname)
    if not is_local and step.opname not in _OF_GLOBALS:
        return
    *others, name = step.argval if isinstance(step.argval, tuple) else [step.argval]  # two since Python 3.13
    if not step.opname.startswith("STORE"):
        yield from (((other,), True, i + 1) for other in others)
    names = [name]
    is_read = "LOAD" in step.opname
    end = i + 1
    while is_read and end < len(steps) and steps[end].opname.endswith(("_ATTR", "LOAD_METHOD")):
        names.append(steps[end].argval)
        is_read = steps[end].opname.startswith("LOAD")
        end += 1
    yield tuple(names), is_read, end


def _sole_string_argument(steps: Sequence[dis.Instruction]) -> str:
    """Return the string if these two steps call or index something with it alone; else ""."""
    match [(step.opname, step.argval, step.argrepr) for step in steps]:
        case [("LOAD_CONST", str(text), _), (operation, _, symbol)] if not text.startswith("."):
            return text if operation in ("PRECALL", "CALL", "BINARY_SUBSCR") or symbol == "[]" else ""
    return ""


def _find_imports(steps: Sequence[dis.Instruction]) -> tuple[list[str], dict[str, list[tuple[str, ...]]]]:
    """Return the modules that import statements may load, and the dotted names that they give to each variable."""
    imports: list[str] = []
    bound: dict[str, list[tuple[str, ...]]] = {}
    module = ""
    is_from = False
    held: tuple[str, ...] = ()
    for i, step in enumerate(steps):
        if step.opname == "IMPORT_NAME":
            module = "." * steps[i - 2].argval + step.argval
            is_from = steps[i - 1].argval is not None
            held = () if is_from else (module.partition(".")[0],)
            imports.append(module)
        elif step.opname == "IMPORT_FROM" and is_from:
            held = (module, step.argval)
            imports.append(module + step.argval if module.endswith(".") else f"{module}.{step.argval}")
        elif step.opname == "IMPORT_FROM":  # import a.b as c
            held = (*held, step.argval)
        elif held and step.opname.startswith("STORE"):
            name = step.argval[0] if isinstance(step.argval, tuple) else step.argval
            bound.setdefault(name, []).append(held)
            held = ()
    return imports, bound

"""Finds the variables that a module computes from its process's GPUs, such as ``ON = torch.cuda.is_available()``."""

from __future__ import annotations

import ast
import contextlib
import functools
from collections.abc import Iterator

_QUESTIONS = ("is_available", "device_count", "current_device")


@functools.lru_cache(maxsize=1)
def find_gpu_dependent_names(sources: tuple[bytes, ...]) -> set[str]:
    """Return the names of variables, attributes and keys whose values come from asking torch about its GPUs."""
    nodes: list[ast.AST] = []
    for source in sources:
        with contextlib.suppress(SyntaxError, ValueError):
            nodes += ast.walk(ast.parse(source))
    found: set[str] = set(_QUESTIONS)
    definitions = [
        (name, _identifiers_in_ast(value)) for node in nodes for name, value in _definitions_in(node)
    ]
    while new := {name for name, used in definitions if name not in found and used & found}:
        found |= new
    return found


def _definitions_in(node: ast.AST) -> Iterator[tuple[str, ast.AST]]:
    """Yield the names that a node defines, each with code that decides its value."""
    match node:
        case ast.Assign(targets, value):
            yield from ((name, value) for target in targets for name in _assignment_target_names(target))
        case ast.AnnAssign(target, _, ast.expr() as value):
            yield from ((name, value) for name in _assignment_target_names(target))
        case ast.keyword(str(name), value):
            yield name, value
        case ast.Dict(keys, values):
            pairs = zip(keys, values, strict=True)
            yield from ((str(key.value), value) for key, value in pairs if isinstance(key, ast.Constant))
        case ast.If(test, body, otherwise):
            inner = (each for statement in (*body, *otherwise) for each in _definitions_in(statement))
            yield from ((name, test) for name, _ in inner)
        case ast.FunctionDef(name):
            returned = (each.value for each in ast.walk(node) if isinstance(each, ast.Return))
            yield from ((name, value) for value in returned if value)


def _assignment_target_names(target: ast.expr) -> list[str]:
    match target:
        case ast.Name(name) | ast.Attribute(_, name) | ast.Subscript(_, ast.Constant(str(name))):
            return [name]
        case ast.Tuple(targets):
            return [name for each in targets for name in _assignment_target_names(each)]
    return []


def _identifiers_in_ast(code: ast.AST) -> set[str]:
    nodes = list(ast.walk(code))
    variables = {node.id for node in nodes if isinstance(node, ast.Name)}
    return variables | {node.attr for node in nodes if isinstance(node, ast.Attribute)}

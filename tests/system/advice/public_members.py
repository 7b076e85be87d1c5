"""The members that messages may name."""

import ast
import functools
from collections import defaultdict

from tests.system.advice.messages import trees


@functools.cache
def classes():
    found = defaultdict(list)
    for tree in trees().values():
        for node in tree.body:
            if isinstance(node, ast.ClassDef):
                found[node.name].append(node)
    return dict(found)


@functools.cache
def members(name):
    """Fields with their other names, methods and arguments of the classes of this name, and of their bases."""
    found = set()
    for kind in classes().get(name, ()):
        for node in kind.body:
            if isinstance(node, ast.FunctionDef):
                found.add(node.name)
                if node.name == "__init__":
                    found |= {argument.arg for argument in (*node.args.args, *node.args.kwonlyargs)}
            elif isinstance(node, (ast.AnnAssign, ast.Assign)):
                found |= set(map(ast.unparse, getattr(node, "targets", None) or [node.target]))
                if ast.unparse(node).startswith("other_names"):
                    found |= {name.value for name in node.value.keys}
        for base in {ast.unparse(base).partition("[")[0].rpartition(".")[2] for base in kind.bases} - {name}:
            found |= members(base)
    return found

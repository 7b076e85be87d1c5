"""The shape of the code: no circle of imports but through ``Simulation.run``, and private names stay in their file."""

import ast
from functools import cache
from importlib.util import resolve_name
from pathlib import Path

ROOT = Path(__file__).parent.parent
SOURCES = sorted(p for folder in ("raysim", "tuning") for p in (ROOT / folder).rglob("*.py"))
THEIRS = {
    "nn",
    "torch",
    "_C",
    "ray",
    "client",
    "layer",
    "parent",
    "batchnorm",
    "instancenorm",
    "_inductor",
    "state",
}
"""What belongs to torch and Ray, who keep some of what is needed to themselves."""

UPWARD = {("raysim.simulation", "raysim.runtime.launch"), ("raysim.simulation", "raysim.result")}
"""The imports of ``Simulation.run``: what runs an experiment, and the type of its result."""


@cache
def tree(path):
    return ast.parse(path.read_text())


def module(path):
    """The name by which a file is imported."""
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


MODULES = {module(path): path for path in SOURCES}


def imported(path):
    """Modules of ours that a file imports, wherever it does, also for types alone."""
    found = set()
    for node in ast.walk(tree(path)):
        if isinstance(node, ast.ImportFrom):
            home = resolve_name("." * node.level + (node.module or ""), module(path.parent / "__init__.py"))
            found |= {n if n in MODULES else home for n in (f"{home}.{alias.name}" for alias in node.names)}
        elif isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
    return (found & MODULES.keys()) - {module(path)}


def circles(without=frozenset()):
    """Groups of files each of which leads to all others, but for some imports (importer, imported)."""
    edges = {name: {n for n in imported(path) if (name, n) not in without} for name, path in MODULES.items()}
    reached = {}

    def reach(name):
        if name not in reached:
            seen, left = set(), [name]
            while left:
                for other in edges[left.pop()] - seen:
                    seen.add(other)
                    left.append(other)
            reached[name] = seen
        return reached[name]

    groups = {frozenset(n for n in reach(name) if name in reach(n)) for name in edges if name in reach(name)}
    return sorted(map(sorted, groups))


def test_no_circle_is_left_but_through_simulation_run():
    assert circles(without=UPWARD) == []


def test_each_upward_import_would_close_a_circle():
    """So the exceptions are needed, and the search does find circles."""
    for edge in UPWARD:
        assert any(set(edge) <= set(group) for group in circles(without=UPWARD - {edge}))


def test_only_run_uses_what_simulation_imports_from_above():
    whole, above = tree(MODULES["raysim.simulation"]), {home for _, home in UPWARD}
    imports = [node for node in ast.walk(whole) if isinstance(node, ast.ImportFrom) and node.module in above]
    names = {alias.asname or alias.name for node in imports for alias in node.names}
    uses = lambda root: {node for node in ast.walk(root) if isinstance(node, ast.Name) and node.id in names}
    [run] = [node for node in ast.walk(whole) if isinstance(node, ast.FunctionDef) and node.name == "run"]
    assert names == {"drive", "Result"}
    assert uses(whole) == uses(run)


def test_private_names_stay_in_their_file():
    offenders = []
    for path in SOURCES:
        nodes = [*ast.walk(tree(path))]
        own = {n.attr for n in nodes if isinstance(n, ast.Attribute) and isinstance(n.ctx, ast.Store)}
        own |= {n.name for n in nodes if isinstance(n, (ast.FunctionDef, ast.ClassDef))}
        own.add("_version")  # of a tensor, which has no public count of its changes
        own |= {
            "_backward_hooks",
            "_post_accumulate_grad_hooks",
            "_forward_hooks",
        }  # torch has no public ones
        own |= {"_forward_pre_hooks", "_input_metadata", "_ConvNd", "_DropoutNd"}
        own |= {"_global_node", "_update_checkpoint_index"}  # Ray has no public ones; CI tries three versions
        own.add("_getvalue")  # Numba's documented way to return a structure from an intrinsic
        for node in nodes:
            if (
                isinstance(node, ast.Attribute)
                and node.attr.startswith("_")
                and not node.attr.startswith("__")
            ):
                owner = ast.unparse(node.value).rpartition(".")[2]
                if owner not in {"self", "cls", *THEIRS} and node.attr not in own:
                    offenders.append(f"{path.relative_to(ROOT)}:{node.lineno}: {ast.unparse(node)}")
    assert not offenders

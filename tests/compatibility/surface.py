"""What a release of raysim offers to programs: names, parameters, fields, methods, columns, command line options.

Public is what ``raysim``, a package of parts, ``raysim.parts`` and ``raysim.tuning`` export, with what that returns.
``python -m tests.compatibility.surface FILE`` writes it down, for the state of the code that Python imports. The
records of released states lie beside this file, and ``test_surface.py`` holds today's code to them.
"""

from __future__ import annotations

import dataclasses
import functools
import importlib
import inspect
import json
import re
import sys
import typing
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path

PACKAGES = ("raysim", "tuning")

SPECIAL = ("__call__", "__contains__", "__enter__", "__getitem__", "__iter__", "__len__", "_repr_html_")


@functools.cache
def public_modules() -> list[str]:
    """``raysim``, ``raysim.parts``, ``raysim.tuning``, the packages of parts, and the modules that these export."""
    from raysim._experiment.config.registry import KINDS

    named = {"raysim", "raysim.parts", "raysim.tuning", *(package.__name__ for package in KINDS.values())}
    exported = (thing for module in named for thing in names(module).values())
    return sorted(named | {thing.__name__ for thing in exported if inspect.ismodule(thing)})


@functools.cache
def public_things() -> list[object]:
    """What the public modules export. That, with what it returns and raises, is what a release promises."""
    return [thing for module in public_modules() for thing in names(module).values()]


def call(thing: object) -> list[list[str]] | None:
    """Parameters in order: name, kind (``*`` where it must be named), and default as text where there is one."""
    try:
        parameters = inspect.signature(thing).parameters.values()
    except (TypeError, ValueError):
        return None
    fields = {f.name: f for f in dataclasses.fields(thing)} if dataclasses.is_dataclass(thing) else {}
    found = []
    for p in parameters:
        default, field = p.default, fields.get(p.name)
        if field is not None and field.default_factory is not dataclasses.MISSING:
            default = field.default_factory()
        kind = {p.KEYWORD_ONLY: "*", p.VAR_POSITIONAL: "*args", p.VAR_KEYWORD: "**"}.get(p.kind, "")
        found.append([p.name, kind, *([] if default is p.empty else [_text(default)])])
    return found


def _text(value: object) -> str:
    text = re.sub(r" at 0x\w+", "", repr(value))
    return text if len(text) < 200 else f"{text[:200]}..."


def names(module: str) -> dict[str, object]:
    """What a module offers by name: classes, functions and constants of its own, or those in its ``__all__``."""
    found = importlib.import_module(module)
    own = lambda v: getattr(v, "__module__", module) == module and not inspect.ismodule(v)
    listed = getattr(found, "__all__", None) or [
        n for n, v in vars(found).items() if n[0] != "_" and n != "TYPE_CHECKING" and own(v)
    ]
    return {name: getattr(found, name) for name in sorted(listed)}


def described(thing: object) -> dict[str, object]:
    """A class by its parameters and members, a function by its parameters; nothing more of anything else."""
    if not callable(thing) or not getattr(thing, "__module__", "").startswith(PACKAGES):
        return {}
    record: dict[str, object] = {"call": call(thing)}
    if inspect.isclass(thing):
        record |= {"members": members(thing), "bases": bases(thing), "choices": choices(thing)}
    return {key: value for key, value in record.items() if value or key == "call"}


def bases(cls: type) -> list[str]:
    """Names of the offered classes and of Python's errors that a class derives from."""
    counts = lambda base: _offered(base) or (base.__module__ == "builtins" and base is not object)
    return [base.__name__ for base in cls.__mro__[1:] if counts(base)]


def choices(cls: type) -> dict[str, list[str]]:
    """The words that each field of a part may be, such as "uniform"."""

    def words(hint: object) -> list[str]:
        return (
            [hint] if isinstance(hint, str) else [w for inner in typing.get_args(hint) for w in words(inner)]
        )

    try:
        hints = typing.get_type_hints(cls) if dataclasses.is_dataclass(cls) else {}
    except NameError:  # of a name that only the type checker imports
        return {}
    return {name: words(hint) for name, hint in hints.items() if words(hint)}


def members(cls: type) -> dict[str, object]:
    """A class's methods by their parameters, and the names of attributes, also of those its ``__init__`` sets.

    What it inherits counts too, but from bases that are offered and so have a record of their own.
    """
    found: dict[str, object] = {}
    for base in reversed(cls.__mro__):
        if base is cls or (base.__module__.startswith(PACKAGES) and not _offered(base)):
            found |= own_members(base)
    return dict(sorted(found.items()))


def _offered(cls: type) -> bool:
    return any(cls is thing for thing in public_things())


def own_members(cls: type) -> dict[str, object]:
    """The same without what the class inherits."""
    written = "__init__" in vars(cls) and not dataclasses.is_dataclass(cls)
    code = inspect.getsource(cls.__init__) if written else ""
    found: dict[str, object] = dict.fromkeys(re.findall(r"self\.([a-z]\w*)(?=[^=\n(]*=[^=])", code), "")
    return found | {name: _member(v) for name, v in vars(cls).items() if name[0] != "_" or name in SPECIAL}


def _member(value: object) -> object:
    value = value.__func__ if isinstance(value, (classmethod, staticmethod)) else value
    return call(value) if inspect.isfunction(value) else ""


def commands() -> dict[str, dict[str, list[str]]]:
    """Each command's options and arguments."""
    import typer

    from raysim._tools.cli import app

    group = typer.main.get_command(app)
    return {
        name: {p.name: sorted([*p.opts, *p.secondary_opts]) for p in command.params}
        for name, command in sorted(group.commands.items())
    }


def columns() -> dict[str, list[str]]:
    """Columns of metrics under parts that add some, and of the tables of studies, sweeps and probes of scaling."""
    import raysim as rs
    import tuning
    from raysim import Study
    from tuning.regimes import Regimes

    local = lambda optimizer, *more: rs.Local(optimizer, 1, None, 16, *more)
    base = rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.Dirichlet(10, 0.3),
        model=rs.models.Linear(),
        local=local(rs.optimizers.SGD(0.1)),
        rounds=1,
    )
    drift = (rs.probes.Drift(), rs.probes.GradientDeviation(), rs.probes.GradientVariance())
    ring = rs.rules.Gossip(topology=rs.topologies.Ring())
    vote = rs.rules.MajorityVote(vote=rs.compressors.StochasticSign(1.0), lr=0.01)
    cases: dict[str, dict[str, object]] = {
        "clipped": {"uplink": (rs.privacy.AdaptiveClip(1.0),)},
        "compressed": {"uplink": (rs.compressors.Feedback(rs.compressors.TopK(0.1)),)},
        "probes": {"probes": drift},
        "gossip": {"rule": ring, "probes": (rs.probes.Consensus(),)},
        "leader": {"rule": rs.rules.Leader()},
        "vote": {"rule": vote},
        "search": {"local": local(rs.optimizers.Armijo(1.0))},
        "shared step": {"rule": rs.rules.SharedStep(), "local": local(rs.optimizers.Armijo(1.0), True, True)},
    }
    found = {name: base.replaced(**changes).run(folder=None).metrics for name, changes in cases.items()}
    study = Study("study", {"one": base, "other": base}, 2)
    study.run(folder=None)
    sweep = tuning.sweep(base, {"local.optimizer.lr": [0.1, 0.2]}, folder=None, metric="loss", seeds=2)
    regimes = "{values: [4, 8], target: 1.5, max_rounds: 60, seeds: 1, noise: false, steps: {log_grid: [0.5, 2, 3]}}"
    one = base.replaced(partition=rs.partitions.IID(1), name="one").to_yaml()
    probe = Regimes.from_yaml(f"{one}\nregimes: {regimes}").run()
    found |= {
        "study": study.table(),
        "sweep": sweep.table(),
        "trials": sweep.trials(),
        "curves": sweep.curves(),
    }
    return {name: sorted(table.columns) for name, table in (found | {"regimes": probe.table()}).items()}


def modules_of(root: Path) -> list[str]:
    """Every module of a state, but those that run when they are imported."""
    files = [file for package in PACKAGES for file in sorted((root / package).rglob("*.py"))]
    found = [".".join(f.relative_to(root).with_suffix("").parts) for f in files if f.stem != "__main__"]
    return [re.sub("^tuning", "raysim.tuning", name).removesuffix(".__init__") for name in found]


def imported_on_pages(root: Path) -> Iterator[tuple[Path, str, str]]:
    """File, module and name of what pages, examples and notebooks import; "" as the name of a whole module."""
    pages = [*root.glob("*.md"), *root.glob("docs/**/*.md"), *root.glob("*/README.md")]
    for file in sorted({*pages, *root.glob("examples/**/*.py"), *root.glob("examples/**/*.ipynb")}):
        text = file.read_text("utf-8").replace("\\n", "\n")  # as in a notebook
        for module, listed in re.findall(r"from ((?:raysim|tuning)\b[\w.]*) import (\([^)]*|[\w, ]+)", text):
            yield from ((file, module, name) for name in re.findall(r"(\w+)(?: as \w+)?", listed))
        yield from ((file, module, "") for module in re.findall(r"\bimport (raysim\.[\w.]*\w)", text))


def _contents(module: str) -> dict[str, object]:
    """Nothing for a module that needs a package which the first tier lacks. Record a release with the extra dev."""
    try:
        return vars(importlib.import_module(module))
    except ModuleNotFoundError as error:
        if str(error.name).partition(".")[0] in PACKAGES:
            raise
        return {}


def met(root: Path) -> Iterator[tuple[str, str]]:
    """Module and name of what is met without an export: errors, and classes that public things return or hold."""
    returned = {
        (_home(name, thing.__module__), name) for thing in public_things() for name in _returned(thing)
    }
    for module in modules_of(root):
        for name, thing in _contents(module).items():
            own = name[0] != "_" and inspect.isclass(thing) and thing.__module__ == module
            if (
                own
                and not _offered(thing)
                and (issubclass(thing, BaseException) or (module, name) in returned)
            ):
                yield module, name


@functools.cache
def _home(name: str, module: str) -> str:
    """The module that defines what another one calls by this name, also if only the type checker imports it."""
    if hasattr(sys.modules[module], name):
        return getattr(getattr(sys.modules[module], name), "__module__", module)
    imports = re.findall(r"from ([\w.]+) import (\([^)]*|.*)", inspect.getsource(sys.modules[module]))
    home = next((home for home, listed in imports if name in re.findall(r"\w+", listed)), module)
    return resolve_name(home, sys.modules[module].__package__)


def _returned(thing: object) -> list[str]:
    """The words in the annotations of what a function, or a class's methods, properties and fields, give."""
    if not callable(thing) or not getattr(thing, "__module__", "").startswith(PACKAGES):
        return []
    if not inspect.isclass(thing):
        return re.findall(r"\w+", str(getattr(thing, "__annotations__", {}).get("return", "")))
    inner = [v for name, v in vars(thing).items() if name[0] != "_" and not inspect.isclass(v)]
    inner = [getattr(v, "fget", None) or getattr(v, "func", None) or getattr(v, "__func__", v) for v in inner]
    fields = " ".join(map(str, vars(thing).get("__annotations__", {}).values()))
    return [*re.findall(r"\w+", fields), *(name for value in inner for name in _returned(value))]


def offered(root: Path) -> dict[str, dict[str, object]]:
    """Names by module; what several modules offer is described in the first. What examples import counts too."""
    exported = [(module, name) for module in public_modules() for name in names(module)]
    imported = {(module, name) for _, module, name in imported_on_pages(root) if name}
    offers, seen = {}, {}
    for module, name in [*exported, *sorted({*met(root), *imported})]:
        thing = getattr(importlib.import_module(module), name, None)
        if (module, name) in exported or not (thing is None or inspect.ismodule(thing)):
            offers.setdefault(module, {}).setdefault(name, {} if id(thing) in seen else described(thing))
            seen[id(thing)] = thing
    return offers


def surface(root: Path) -> dict[str, object]:
    """All of it."""
    offers = offered(root)
    version = re.findall(r'^version = "(.+)"', (root / "pyproject.toml").read_text(), re.M)[0]
    tables = {"columns": columns(), "commands": commands()}
    return {"version": version, "modules": sorted(offers), "names": offers, **tables}


if __name__ == "__main__":
    import raysim

    record = surface(Path(raysim.__file__).parents[1])
    Path(sys.argv[1]).write_text(json.dumps(record, indent=0, ensure_ascii=False, separators=(",", ":")))

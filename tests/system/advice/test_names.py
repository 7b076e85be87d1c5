"""Whatever a message names exists: classes, their fields, modules, commands and options."""

import ast
import builtins
import functools
import pkgutil
import re
from importlib.util import find_spec

import pytest
import typer

from raysim._tools.cli import app
from tests.system.advice.messages import GAP, messages, trees
from tests.system.advice.public_members import classes, members

pytestmark = pytest.mark.slow

FOREIGN = {
    *(
        "DataFrame",
        "Dataset.from_list",
        "Python",
        "TuneConfig",
        "--install",
        "--shm-size",
        "--experiment-id",
        "--ntasks-per-node",
    ),
    *("--head", "--object-store-memory", "--dashboard-agent-listen-port"),
    *("TuneConfig.metric", "TuneConfig.mode"),
}
"""Names and options of other projects."""


@functools.cache
def options():
    commands = typer.main.get_command(app).commands
    return {
        name: {"--help", *(option for p in command.params for option in (*p.opts, *p.secondary_opts))}
        for name, command in commands.items()
    }


@functools.cache
def other_options():
    """Those of raysim itself, and of the benchmarks' scripts."""
    scripts = "".join(
        ast.unparse(tree) for file, tree in trees().items() if file.startswith("raysim/_tools/bench/")
    )
    own = {option for parameter in typer.main.get_command(app).params for option in parameter.opts}
    return own | set(re.findall(r"add_argument\('(--[a-z-]+)", scripts))


def unknown_classes(text):
    fields = re.findall(rf"(?<![\w./-])([A-Z]\w+)\.(?!yaml|py\b)([a-z_]\w*)\b(?!{GAP})", text)
    for name, arguments in re.findall(r"\b([A-Z]\w+)\(([^()]*)", text):
        fields += [(name, field) for field in re.findall(r"(\w+)=", arguments)]
    for name, entries in re.findall(r"\{name: ([A-Z]\w+)([^{}]*)", text):
        fields += [(name, field) for field in re.findall(r", (\w+):", entries)]
    yield from (
        f"{name}.{field}" for name, field in fields if name not in FOREIGN and field not in members(name)
    )
    advised = re.findall(
        r"\b(?:[Uu]se|[Cc]hoose|name:|the (?:model|rule|partition)) ([A-Z][a-z]\w+)\b(?!')", text
    )
    yield from (name for name in advised if name not in classes() and not hasattr(builtins, name))


def unknown_modules(text):
    # Programs keep the names that they were released with, and ``python -m`` runs them without a warning.
    yield from (name for name in re.findall(r"python -m (raysim[\w.]*\w)", text) if not find_spec(name))
    dotted = re.findall(r"(?<![\w./-])(?<!python -m )(?:raysim|rs)\.([\w.]*\w)", text)
    dotted += re.findall(
        r"(?<![\w./-])((?:data|models|rules|partitions|optimizers|losses|devices)\.[A-Z]\w+)", text
    )
    for name in dotted:
        try:
            pkgutil.resolve_name(f"raysim.{name}")
        except (ImportError, AttributeError):
            yield f"raysim.{name}"


def unknown_commands(text):
    for before, name, rest in re.findall(r"(`|: |  |)\braysim ([a-z]+)((?:(?!raysim|\. )[^`;,\n])*)", text):
        given = re.findall(r"--[a-z-]+", rest)
        if name in options():
            yield from (f"raysim {name} {option}" for option in given if option not in options()[name])
        elif before:
            yield f"raysim {name}"
    known = set().union(*options().values(), other_options())
    yield from (option for option in re.findall(r"(?<![\w(-])--[a-z][a-z-]*", text) if option not in known)


def unknown(text):
    return {*unknown_classes(text), *unknown_modules(text), *unknown_commands(text)} - FOREIGN


def test_all_that_messages_name_exists():
    wrong = [f"{sorted(names)} in {message}" for message in messages() if (names := unknown(message.text))]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ("Set Table.separator.", "Set Table.delimiter."),
        ("Set Table.y.", "Set Tables.y."),
        ("Write Local(steps=1).", "Write Local(step=1)."),
        ("Write {name: IID, clients: 2}.", "Write {name: IID, users: 2}."),
        ("Use Text for it.", "Use Prose for it."),
        ("Try raysim.data.Arrays.", "Try raysim.models.Arrays."),
        ("Run python -m raysim._tools.bench.gpu.", "Run python -m raysim._tools.bench.cuda."),
        ("Try `raysim new`.", "Try `raysim init`."),
        ("Try raysim new --target y.", "Try raysim run --target y."),
        ("Give --clients.", "Give --owners."),
    ],
)
def test_wrong_names_are_found(right, wrong):
    assert not unknown(right)
    assert unknown(wrong)

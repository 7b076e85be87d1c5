"""The guide and the examples use only what is listed as public. ``test_parts.py`` checks their imports."""

import ast
import inspect
import json
import re
from functools import cache

import pytest

import raysim as rs
from docs.reference_writer.public_names import MEMBERS, members_of
from raysim import parts, tuning
from raysim._core.common.ownership import is_built_in
from raysim._tools.describe import parse_docstrings
from tests.system.docs import DOCS, ROOT, blocks

NAMED = {name: getattr(parts, name) for name in parts.__all__} | {
    "rs": rs,
    "raysim": rs,
    "parts": parts,
    "tuning": tuning,
    **{cls.__name__: cls for cls in MEMBERS if inspect.isclass(cls)},
    # What pages and examples call the objects that raysim gives them.
    "arrivals": parts.Arrivals,
    "batch": parts.Batch,
    "client": parts.Client,
    "clients": parts.Clients,
    "cohort": parts.Cohort,
    "net": parts.Net,
    "objective": parts.StepLoss,
    "pool": parts.Pool,
    "regimes": tuning.Regimes,
    "result": rs.Result,
    "sender": parts.Sender,
    "server": parts.Server,
    "sim": rs.Simulation,
    "study": rs.Study,
    "sweep": tuning.Sweep,
}
NOT_IN_ALL = {
    rs: ("check", "parts", "read_report", "selection", "tuning"),
    tuning: ("AdaptiveSearcher", "regimes"),
}
"""``import *`` leaves these out, since they would hide a user's names or import Ray Tune."""
WARNED_OF = ("clients.worker_group", "cohort.reports", "cohort.worker")
"""The page on privacy names these internals to say that their use voids ε."""


@cache
def all_and_public_members(thing):
    """The names that raysim defines in a module or class, and the public ones among them."""
    if inspect.ismodule(thing):
        package = rs.optimizers if thing is rs.schedules else thing  # it exports the schedules too
        public = {*getattr(package, "__all__", ()), *NOT_IN_ALL.get(thing, ()), *members_of(thing)}
        return {*dir(thing), *public}, public
    defined, public = set(), set()
    for cls in filter(is_built_in, thing.__mro__):
        defined |= {*vars(cls), *vars(cls).get("__static_attributes__", ())}
        public |= {*members_of(cls), *parse_docstrings.read(cls.__doc__).entries.get("Args", ())}
    return defined, public


def is_internal(thing, name):
    defined, public = all_and_public_members(thing)
    return name in defined and name not in public and not name.startswith("__")


def internal_attributes(text):
    """Dotted names in code or prose, such as ``clients.mean`` and ``rs.rules.FedProx``, that are not public."""
    for first, rest in re.findall(rf"(?<![\w./])({'|'.join(NAMED)})((?:\.\w+)+)", text):
        thing = NAMED[first]
        for name in rest[1:].split("."):
            if not inspect.ismodule(thing) and not inspect.isclass(thing):
                break
            if is_internal(thing, name):
                yield first + rest
                break
            thing = getattr(thing, name, None) if name in all_and_public_members(thing)[0] else None


def internal_overrides(code):
    """Methods and traits that are not public, but that a subclass of a base class in ``raysim.parts`` sets."""
    for node in ast.walk(ast.parse(code)):
        for base in node.bases if isinstance(node, ast.ClassDef) else ():
            cls = getattr(parts, ast.unparse(base).rpartition(".")[2], None)
            names = re.findall(r"^    (?:def )?(\w+)", ast.unparse(node), re.M) if cls else ()
            yield from (f"{cls.__name__}.{name}" for name in names if is_internal(cls, name))


def text_and_programs(file):
    text = file.read_text("utf-8")
    if file.suffix == ".ipynb":
        text = "\n".join("".join(cell["source"]) for cell in json.loads(text)["cells"])
    return text, [text] if file.suffix == ".py" else [b.code for b in blocks(text, "python") if b.runs]


def test_the_guide_and_the_examples_use_only_public_members():
    pages = [ROOT / "README.md", *DOCS.glob("*.md")]
    examples = [file for kind in ("py", "md", "ipynb") for file in ROOT.glob(f"examples/**/*.{kind}")]
    found = set()
    for file in (*pages, *examples):
        if file.stem not in ("CHANGELOG", "CONTRIBUTING"):
            text, programs = text_and_programs(file)
            text = re.sub(r"from raysim\S* import", "", text)
            names = [*internal_attributes(text), *(n for code in programs for n in internal_overrides(code))]
            found |= {
                f"{file.relative_to(ROOT)}: {name}"
                for name in names
                if not (file.name == "privacy.md" and name in WARNED_OF)
            }
    assert not found, "\n".join(sorted(found))


@pytest.mark.parametrize(
    "name", ["clients.settled", "Optimizer.formula", "rs.rules.averaging", "parts.streams.mix"]
)
def test_an_internal_name_is_found(name):
    assert list(internal_attributes(f"clients.mean(rs.rules.FedProx, {name})")) == [name]


def test_an_internal_override_is_found():
    code = "class Mine(parts.Optimizer):\n    def update(self): ...\n    def formula(self): ..."
    assert list(internal_overrides(code)) == ["Optimizer.formula"]

"""``raysim.parts`` is all that someone needs who writes a part, and its contracts have real types."""

import importlib
import inspect
import json
import re
import subprocess
import sys
import typing
from dataclasses import dataclass
from importlib.util import find_spec
from typing import Any

import pytest
import torch

import raysim as rs
from docs.reference_writer.public_names import members_of
from raysim import parts
from raysim._experiment import config
from raysim._experiment.config.registry import KINDS
from tests.system.docs import ROOT, whole_text
from tests.system.docs.own_code import code_of, example

EXPORTED = {name: getattr(parts, name) for name in parts.__all__}
BASES = [
    c for c in EXPORTED.values() if inspect.isclass(c) and issubclass(c, (parts.Plugin, parts.LoggerRun))
]
CONTINUED = ("more_parts", "more_rules", "against_a_plain_loop")
HANDLES = {
    "arrivals": parts.Arrivals,
    "clients": parts.Clients,
    "cohort": parts.Cohort,
    "objective": parts.StepLoss,
    "sender": parts.Sender,
    "server": parts.Server,
}


def functions(cls, only=None):
    """A class's own public methods and properties."""
    for name, member in vars(cls).items():
        function = getattr(member, "fget", None) or getattr(member, "func", member)
        if inspect.isfunction(function) and name[0] != "_" and (only is None or name in only):
            yield function


def called_on_pages():
    text = whole_text("rules.md") + whole_text("parts.md") + "".join(map(example, CONTINUED))
    for word, cls in HANDLES.items():
        used = set(re.findall(rf"\b{word}\.(\w+)", text))
        yield from (function for base in cls.__mro__ for function in functions(base, used))


def classes_in(hint):
    inner = hint if isinstance(hint, list) else typing.get_args(hint)
    return [c for part in inner for c in classes_in(part)] if inner else [hint]


def test_every_kind_has_its_base():
    assert [kind for kind in config.part_types() if EXPORTED.get(kind.__name__) is not kind] == []


def test_every_type_that_users_meet_in_a_signature_is_exported():
    written = [function for base in BASES for function in functions(base, members_of(base))]
    plain = [thing for thing in EXPORTED.values() if inspect.isfunction(thing)]
    met = {
        cls
        for function in [*written, *plain, *called_on_pages()]
        for hint in typing.get_type_hints(function, localns={"Tensor": torch.Tensor}).values()
        for cls in classes_in(hint)
        if inspect.isclass(cls) and cls.__module__.startswith("raysim.")
    }
    assert {parts.Clients, parts.Batch, parts.Sender, parts.Term} <= met
    assert [cls for cls in met if EXPORTED.get(cls.__name__) is not cls] == []


def test_no_argument_or_result_of_a_base_class_is_any():
    vague = [f for base in BASES for f in functions(base) if Any in typing.get_type_hints(f).values()]
    # An experiment consists of parts, so their base class cannot import its type.
    assert {f.__qualname__ for f in vague} == {
        "ModelWithKinds.conflicts_in",
        "Plugin.conflicts_in",
        "Plugin.unused_fields",
        "Plugin.warnings_in",
    }


def imported_on_pages():
    """File, module and name of what pages, examples and notebooks import; "" as the name of a whole module."""
    pages = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("*/README.md")]
    for file in sorted({*pages, *ROOT.glob("examples/**/*.py"), *ROOT.glob("examples/**/*.ipynb")}):
        text = file.read_text("utf-8").replace("\\n", "\n")  # as in a notebook
        for module, listed in re.findall(r"from ((?:raysim|tuning)\b[\w.]*) import (\([^)]*|[\w, ]+)", text):
            yield from ((file, module, name) for name in re.findall(r"(\w+)(?: as \w+)?", listed))
        yield from ((file, module, "") for module in re.findall(r"\bimport (raysim\.[\w.]*\w)", text))


def test_pages_examples_and_notebooks_import_only_what_is_public():
    """The programs behind ``raysim papers`` also use the insides that they measure or draw with."""
    modules = [rs, parts, rs.tuning, *filter(inspect.ismodule, (getattr(rs, name) for name in rs.__all__))]
    modules += KINDS.values()
    public = {module.__name__: {"", *getattr(module, "__all__", ())} for module in modules}
    public["raysim"] |= {"parts", "tuning"}
    public["raysim.tuning"].add("AdaptiveSearcher")  # not in __all__, or `import *` would import Ray Tune
    of_papers = lambda file: file.parent.name in ("papers", "papers_at_scale", "published", "studies")
    inside = [
        f"{file.relative_to(ROOT)}: {module} {name}"
        for file, module, name in imported_on_pages()
        if name not in public.get(module, ()) and file.name not in ("CHANGELOG.md", "CONTRIBUTING.md")
        if not of_papers(file) or name in EXPORTED
    ]
    assert inside == []


@pytest.mark.parametrize("name", ["augmentations", "events", "partitions", "schedules"])
def test_a_module_with_a_short_name_is_imported_by_it(name):
    module = importlib.import_module(f"raysim.{name}")
    assert module is getattr(rs, name) is sys.modules[module.__name__]
    assert module.__name__.count(".") == 2


@pytest.mark.slow
@pytest.mark.skipif(not find_spec("basedpyright"), reason="needs basedpyright")
def test_a_type_checker_accepts_the_examples_and_finds_a_mistake(tmp_path):
    for page in ("parts", "rules"):
        (tmp_path / f"my_{page}.py").write_text(code_of(f"{page}.md"), "utf-8")
    for name in CONTINUED:
        (tmp_path / f"{name}.py").write_text(example(name), "utf-8")
    (tmp_path / "wrong.py").write_text(code_of("parts.md").replace("clients.mean(", "clients.mien("), "utf-8")
    settings = {"typeCheckingMode": "standard", "extraPaths": [str(ROOT)], "reportPrivateImportUsage": False}
    (tmp_path / "pyrightconfig.json").write_text(json.dumps(settings))
    command = [sys.executable, "-m", "basedpyright", "--outputjson", "--pythonpath", sys.executable]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    found = [(d["file"], d["message"]) for d in json.loads(done.stdout)["generalDiagnostics"]]
    assert [entry for entry in found if not entry[0].endswith("wrong.py")] == []
    assert sum('"mien"' in message for _, message in found) == code_of("parts.md").count("clients.mean(") > 0


# ---- what client functions and optimisers can ask for ----------------------------------------------------------------


def small(**changes):
    return rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.IID(clients=6),
        model=rs.models.MLP(hidden=(4,)),
        local=rs.Local(rs.optimizers.SGD(0.1), steps=3, batch_size=8),
        rounds=2,
    ).replaced(**changes)


@pytest.mark.parametrize("keep", [(), ("*0.bias",)])
def test_names_views_and_the_module_agree(keep):
    seen = []

    def look(cohort, x_P):
        rows_CP = x_P.repeat(len(cohort), 1)
        views = cohort.split(rows_CP)
        assert list(views) == cohort.names
        assert [view.shape[1:] for view in views.values()] == cohort.shapes
        for c in range(len(cohort)):
            net = cohort.module(x_P, c)
            assert not net.training
            assert all(torch.equal(net.get_parameter(name), view[c]) for name, view in views.items())
            batch = cohort.data()
            loss_B = torch.nn.functional.cross_entropy(net(batch.x_CB[c]), batch.y_CB[c], reduction="none")
            torch.testing.assert_close((loss_B * batch.weight_CB[c]).sum().detach(), cohort.loss(x_P)[c])
        for view in views.values():
            view.zero_()
        assert not rows_CP.any()
        seen.append(cohort.names)
        return rows_CP

    class Look(parts.Probe):
        after = True

        def measure(self, clients, rule, server):
            clients.mean(look, server.x_P, measure=True)
            return {}

    model = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Sequential(torch.nn.Linear(64, 10)))
    small(model=model, keep=keep, probes=(Look(),)).run(None)
    assert seen[-1] == ["1.0.weight", "1.0.bias"][: 2 - len(keep)]


KEYS = []


@dataclass(frozen=True)
class Asking(parts.Optimizer):
    lr: parts.Rate

    def step(self, objective, x_CP, state, lr):
        KEYS.extend(objective.key("one").tolist() + objective.key("other").tolist())
        return super().step(objective, x_CP, state, lr)

    def update(self, x_CP, grad_CP, state, lr):
        x_CP.sub_(lr * grad_CP)


@pytest.mark.slow
@pytest.mark.parametrize("shuffle", [True, False])
def test_an_optimisers_keys_differ_by_client_round_step_and_purpose_but_not_by_block_or_form(shuffle):
    found = []
    for form, block in [("stacked", 6), ("stacked", 2), ("loop", 3), ("auto", 6)]:
        KEYS.clear()
        local = rs.Local(Asking(0.1), steps=3, batch_size=8, shuffle=shuffle)
        small(local=local, execution=rs.Execution(form=form, block=block)).run(None)
        found.append(set(KEYS))
    assert len(found[0]) == 6 * 2 * 3 * 2
    assert all(keys == found[0] for keys in found)

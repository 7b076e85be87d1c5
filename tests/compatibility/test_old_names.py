"""What programs of earlier releases import and pass goes on working; new names are told once."""

import ast
import importlib
import importlib.util
import inspect
import itertools
import json
import pickle
import pkgutil
import re
import runpy
import subprocess
import sys
import warnings
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import raysim as rs
from raysim import old_names
from raysim._clients import regularisers as engine_terms
from raysim._core import interfaces
from raysim._core.interfaces import Dataset
from raysim._core.legacy import module_finder, module_names
from raysim._core.user_code.fingerprint import fingerprint
from raysim.losses import CrossEntropy

SGD = rs.optimizers.SGD(lr=0.1)


def in_python(*arguments, **options):
    done = subprocess.run(
        [sys.executable, *arguments], capture_output=True, text=True, timeout=120, **options
    )
    return done.returncode, done.stdout, done.stderr


def test_modules_are_imported_in_every_way_by_their_old_names():
    for module in ("raysim.core.terms", "raysim.core.cohort"):
        sys.modules.pop(module, None)
    with pytest.warns(DeprecationWarning, match=r"raysim\.core\.terms\.(Pull|proximal) is"):
        from raysim.core.terms import Pull, proximal
    with warnings.catch_warnings():
        warnings.simplefilter("error")  # once is enough
        cohort = importlib.import_module("raysim.core.cohort")
        from raysim.core import terms

        assert terms.Pull is Pull
    assert (Pull, proximal) == (engine_terms.Pull, engine_terms.proximal)
    with pytest.warns(DeprecationWarning, match=r"is now raysim\.parts\.Cohort"):
        assert cohort.Cohort is rs.parts.Cohort
    assert pickle.loads(b"craysim.core.terms\nPull\n.") is terms.Pull  # as a pickle of that release names it


@pytest.mark.parametrize(
    ("options", "told"),
    [((), True), (("-W", "ignore"), False), (("-W", "error::DeprecationWarning"), None)],
)
def test_a_program_hears_of_it_unless_it_says_otherwise(tmp_path, options, told):
    (tmp_path / "mine.py").write_text(
        "from raysim.core.code import Field\nfrom raysim.core.code import Field\n"
    )
    code, _, errors = in_python(*options, "-c", "import mine", cwd=tmp_path)
    assert (code != 0) == (told is None)
    assert errors.count("raysim.core.code.Field is") == (0 if told is False else 1)


@pytest.mark.filterwarnings("ignore::raysim.old_names.OldName")
@pytest.mark.parametrize("module", ["raysim.plan.check", "raysim.predict.check"])
def test_a_moved_command_keeps_its_exit_code(module, monkeypatch):
    ticks, read = itertools.count(), Path.read_text
    busy = lambda: f"cpu {next(ticks)} 0 0 0 0 0 0 0"
    monkeypatch.setattr(
        Path, "read_text", lambda file, **how: busy() if file.name == "stat" else read(file, **how)
    )
    monkeypatch.setattr("time.sleep", lambda _: None)
    monkeypatch.delitem(sys.modules, "raysim._tools.planning.check_predictions", raising=False)
    monkeypatch.delitem(sys.modules, module, raising=False)
    with pytest.raises(SystemExit, match="2"):
        runpy.run_module(module, run_name="__main__")


def test_attributes_and_arguments_have_their_old_names():
    class Thing:
        plan = old_names.Attribute("definition.real")

        @old_names.arguments(plan="definition")
        def __init__(self, definition):
            self.definition = definition

    with pytest.warns(DeprecationWarning, match="definition"):
        thing = Thing(plan=3)
    with pytest.warns(DeprecationWarning, match=r"Thing\.plan"):
        assert thing.plan == 3
    with pytest.warns(DeprecationWarning, match="as_tensor"):
        assert interfaces.as_tensor(np.ones(2)).sum() == 2
    with pytest.raises(AttributeError):
        _ = interfaces.as_tensors


def test_what_any_package_of_a_release_exported_is_there_and_warnings_name_no_private_module():
    for name in json.loads(Path(__file__).with_name("exports.json").read_text()):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            thing = pkgutil.resolve_name(name)
        for warning in caught:
            if advised := re.search(r"is now (raysim[\w.]*\w)", str(warning.message)):
                assert "._" not in advised[1], name
                assert pkgutil.resolve_name(advised[1]) == thing, name


def test_a_warning_names_the_public_name():
    sys.modules.pop("raysim.study", None)
    with pytest.warns(old_names.OldName, match=r"raysim\.study\.Study is now raysim\.Study\b"):
        from raysim.study import Study
    assert Study is rs.Study


@pytest.mark.filterwarnings("ignore::raysim.old_names.OldName")
def test_old_members_do_what_they_did():
    from raysim.tuning.definition import SweepDefinition
    from raysim.tuning.papers import Claim, Finding, Results

    found = Finding(Claim("wins", "lead", len, above=0), 2.0, 1.0, 3.0)
    assert (found.measured, found.refuted) == ("2 (1 to 3)", "at most 0")
    assert Results(None, [], [found], 0, 0.0).published is False
    text = "{data: Digits, model: Linear, local: {optimizer: SGD, steps: 1}, sweep: {search: adaptive}}"
    definition = SweepDefinition.stored(text, ".", ["evaluation.validation=0.1"])
    assert definition.resolved(definition.block).metric == "val_loss"
    assert rs.spec.changed(SGD, {"lr": 0.2}).lr == 0.2
    assert "lr" in rs.spec.known(SGD)


def test_arguments_keep_their_places():
    x, y, attack = np.zeros((3, 2), np.float32), np.zeros(3, np.int64), rs.objectives.Adversarial(radius=0.1)
    augment, optimum, groups = (lambda x, key: x), np.ones(4), np.arange(3)
    first = (x, y, x, y, CrossEntropy(), 1, groups)
    for made in (
        Dataset(*first, augment, optimum),  # the first release
        Dataset(*first, augment, optimum=optimum),
        Dataset(*first, (), augment, optimum),  # the second
        Dataset(*first, augment=augment, optimum=optimum),
    ):
        assert (made.owners, made.augment, made.optimum is optimum) == ((), augment, True)
    assert Dataset(*first, None, optimum).optimum is optimum
    assert Dataset(*first, None).owners == ()
    named = Dataset(*first, ("a", "b", "c"), augment)
    assert (named.owners, named.augment, named.optimum) == (("a", "b", "c"), augment, None)

    wanted = rs.Local(SGD, steps=3, batch_size=8, objective=attack)
    assert rs.Local(SGD, 3, None, 8, True, False, attack) == wanted
    assert rs.Local(SGD, 3, None, 8, True, False, 0, attack) == wanted
    assert rs.Local(SGD, 3, None, 8, True, False, None) == rs.Local(SGD, steps=3, batch_size=8)
    with pytest.raises(rs.ConfigError, match="head_steps"):
        rs.Local(SGD, 3, None, 8, True, False, "1")


@pytest.mark.filterwarnings("ignore::raysim.old_names.OldName")
@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("raysim.core.norms", "norms"),
        ("raysim.engine.phases", "Phase"),
        ("raysim.engine.blocks", "cpu_block"),
        ("raysim.rules.own", "kept"),
        ("raysim.tuning.ranking", "is_of_clients"),
    ],
)
def test_a_module_in_a_sub_folder_keeps_its_name_for_imports_and_digests(module, name):
    thing = getattr(importlib.import_module(module), name)
    assert thing.__module__ != module
    assert fingerprint(thing).startswith(f"{module}.{name} ")


def test_no_two_modules_had_one_name():
    root = Path(rs.__file__).parents[1]
    files = [file for folder in ("raysim", "tuning") for file in (root / folder).rglob("*.py")]
    modules = [
        ".".join(file.relative_to(root).with_suffix("").parts) for file in files if file.stem != "__init__"
    ]
    released = [
        module_names.name_in_digests(re.sub("^tuning", "raysim.tuning", module)) for module in modules
    ]
    assert len(set(released)) == len(modules)


@pytest.mark.filterwarnings("ignore::raysim.old_names.OldName")
def test_every_moved_prefix_imports_by_its_old_name():
    for old, new in module_names._NEW_PREFIXES.items():
        try:
            now = importlib.import_module(new)
        except ImportError as error:
            if error.name is None or error.name.startswith(("raysim", "tuning")):
                raise
            continue  # it needs an extra that is not installed
        before = importlib.import_module(old)
        for name, value in list(vars(now).items()):
            if f"{old}.{name}" == "raysim.cli.predict":
                continue  # 2910da0 offered a module of this name, which it is once another test has imported it
            if name[0] != "_" and not inspect.ismodule(value):
                assert getattr(before, name) is value


@pytest.mark.filterwarnings("ignore::raysim.old_names.OldName")
def test_the_baseline_that_a_released_example_timed_is_there():
    from raysim.bench import reference, workloads  # as in examples/papers/thousands.py of 2910da0

    assert reference.rate(replace(workloads.WORKLOADS["many"], clients=4, cohort=2), rounds=1) > 0


def test_a_folder_that_git_leaves_behind_does_not_hide_an_old_name(tmp_path, monkeypatch):
    (tmp_path / "spec" / "__pycache__").mkdir(parents=True)
    monkeypatch.setattr(rs, "__path__", [*rs.__path__, str(tmp_path)])
    monkeypatch.delitem(sys.modules, "raysim.spec", raising=False)
    with pytest.warns(old_names.OldName, match="raysim.spec.read is internal"):
        from raysim.spec import read
    assert read("rounds: 3", []) == {"rounds": 3}


def test_commands_that_name_old_modules_run_without_a_warning():
    for program in (["-m", "raysim.cli"], ["-c", "from raysim.cli import main; main()"]):
        code, output, _ = in_python("-W", "error::DeprecationWarning", *program, "--help")
        assert (code, "compare" in output) == (0, True)
    _, _, errors = in_python("-W", "error::DeprecationWarning", "-m", "raysim.service.slurm")
    assert errors.startswith("Use this in a Slurm job")


def test_raysim_imports_nothing_that_an_old_module_would_replace():
    """Python makes an imported module an attribute of its package, in the place of what had that name."""
    root = Path(rs.__file__).parents[1]
    imported = set()
    for file in (*root.glob("raysim/**/*.py"), *root.glob("tuning/**/*.py")):
        package = ".".join(file.relative_to(root).parts[:-1])
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.ImportFrom):
                home = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
                imported |= {(re.sub("^tuning", "raysim.tuning", home), alias.name) for alias in node.names}
    finder = module_finder.OldModules()
    replaced = [
        f"{home}.{name}"
        for home, name in sorted(imported)
        if home.startswith("raysim") and module_finder._new_modules(f"{home}.{name}")
        if (folders := getattr(importlib.import_module(home), "__path__", None))
        if finder.find_spec(f"{home}.{name}", folders)
    ]
    assert not replaced


def test_commands_work_in_a_program_that_imported_old_modules(tmp_path):
    program = (
        "import tuning.sweep_config, tuning.sweep_folder, tuning.table, raysim.tuning.sweep_config;"
        "from raysim._tools.cli import main; main()"
    )
    strict = ("-W", "error::DeprecationWarning", "-c", program)
    code, _, errors = in_python(*strict, "plot", str(tmp_path))
    assert (code, "Traceback" in errors) == (2, False)
    code, output, errors = in_python(*strict, "describe", "--schema")
    assert (code, errors) == (0, "")
    assert "sweep" in json.loads(output)["properties"]

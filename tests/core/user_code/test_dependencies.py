"""Whatever the user's code depends on, a result is that of plain Python, or the run is refused.

The ways of ``dependencies.py`` all meet the record of code and actors; some meet reuse and resuming.
"""

import functools
import importlib
import os
import re
import shutil
import sys
from pathlib import Path

import pytest
from torch import nn

import raysim as rs
from raysim._core.user_code import code_digests
from raysim._core.user_code.code_digests import compute_code_record
from raysim._core.user_code.import_paths import snapshot_user_imports
from raysim._core.user_code.record_comparison import (
    is_same_code_record,
    name_changed_entries,
    strip_dependency_digests,
    strip_inner_entries,
)
from tests.core.user_code.dependencies import WAYS, change, changes, load, package_of, set_value, write
from tests.support.experiments import arrays

CHANGES = list(changes())
SOME = [("dotted_constant", "set"), ("late_name", "edit"), ("environ", "set")]
"""What follows from a changed record is the same for all ways."""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    for name in WAYS:
        variable = f"{package_of(name).upper()}_RATE"
        monkeypatch.setenv(variable, "")  # so that it is removed again afterwards
        monkeypatch.delenv(variable)
    forget = snapshot_user_imports()
    yield
    forget()


def experiment(train, **changes):
    fields = {"data": arrays(40), "partition": rs.partitions.IID(2), "model": rs.models.Linear(), "rounds": 1}
    local = rs.Local(train=train, batch_size=64) if train else rs.Local(rs.optimizers.SGD(0.1), steps=1)
    return rs.Simulation(local=local, **fields | changes)


def first_version(name):
    write(name)
    return load(name)


@pytest.mark.slow
def test_the_record_names_every_change():
    for name, means in CHANGES:
        module = first_version(name)
        before = compute_code_record(module.train)
        assert module.value() == 1, name
        assert compute_code_record(module.train) == before == compute_code_record(load(name).train), name
        module = change(name, means)
        after = compute_code_record(module.train)
        assert module.value() == 2, name
        assert WAYS[name].named in name_changed_entries([(before, after)]), (name, means)
        assert not is_same_code_record(before, after), (name, means)
        os.environ.pop(f"{package_of(name).upper()}_RATE", None)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "means"), SOME)
def test_changed_code_is_neither_resumed_nor_reused(name, means):
    def sweep(sim):
        found = rs.tuning.sweep(sim, {"local.train.lr": [0.1]}, folder="sweep", resume=is_again, concurrent=1)
        return found.curves()

    def run(sim):
        return (rs.resume("run", sim.replaced(rounds=2)) if is_again else sim.run("run")).metrics

    def study(sim):
        return rs.Study("study", {"mine": sim}, seeds=1).run().curves()

    is_again = False
    for job in (run, sweep, study):
        assert job(experiment(first_version(name).train))["train_value"].iloc[-1] == 1
    is_again = True
    changed = experiment(change(name, means).train)
    for job in (run, sweep, study):
        with pytest.raises(rs.ConfigError, match=f"its training differs.*{WAYS[name].named}"):
            job(changed)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "means"), [*SOME, ("cache", "edit"), ("nested_dict", "set"), ("tensor", "set")]
)
def test_replay_alone_notices_every_change(name, means, monkeypatch):
    monkeypatch.setattr(code_digests, "fingerprint", lambda _: "the same for all code")
    experiment(first_version(name).train).run("run")
    changed = experiment(change(name, means).train, rounds=2)
    with pytest.raises(rs.ConfigError, match=r"its training differs.*record shows no other change"):
        rs.resume("run", changed)


HARMLESS = {
    "a comment": lambda file, text: f"# Notes.\n{text}  # more",
    "blank lines": lambda file, text: text.replace("\n", "\n\n"),
    "spaces": lambda file, text: text.replace(" = ", "   =   "),
    "other quotes": lambda file, text: text.replace("'", '"'),
    "a docstring of the module": lambda file, text: f'"""About it."""\n{text}',
    "an unused import": lambda file, text: f"import json\n{text}",
    "a plot at the end": lambda file, text: (
        f"{text}\ndef plot():\n    import matplotlib" if file == "way" else text
    ),
    "an unused variable": lambda file, text: f"{text}\nTITLE = 'new'" if file == "way" else text,
    "a type annotation": lambda file, text: text.replace("def value():", "def value() -> float:"),
    "a main block": lambda file, text: f"{text}\nif __name__ == '__main__':\n    print(1)",
}
COUNT_IN_WHOLE = {"getattr", "vars", "dict_of_module", "globals", "eval", "module_getattr", "sys_modules"}
COUNT_IN_WHOLE |= {"import_module", "module_in_list", "module_as_default"}
BY_SOURCE = {"joined_import", "computed_import"}


@pytest.mark.slow
@pytest.mark.parametrize("edit", HARMLESS)
def test_a_harmless_edit_changes_no_record(edit):
    """Where a whole module or its source counts, a new statement in it is a change: it might be read."""
    is_layout = edit in list(HARMLESS)[:4]
    names = (
        WAYS.keys() - (set() if is_layout else BY_SOURCE) - (COUNT_IN_WHOLE if "import" in edit else set())
    )
    for name in sorted(names):
        before = compute_code_record(first_version(name).train)
        write(name, edit=HARMLESS[edit])
        assert compute_code_record(load(name).train) == before, name


def test_a_requeued_and_moved_job_resumes(monkeypatch, tmp_path):
    def on_node(node, folder):
        for name in (
            "SLURMD_NODENAME",
            "SLURM_JOB_ID",
            "SLURM_RESTART_COUNT",
            "HOSTNAME",
            "AWS_SESSION_TOKEN",
        ):
            monkeypatch.setenv(name, node)
        monkeypatch.syspath_prepend(folder)
        return experiment(load("getattr").train, rounds=int(node[-1]))

    of_machine = (
        "\nimport os, pathlib\nHERE = pathlib.Path(__file__).parent\nNODE = os.environ['SLURMD_NODENAME']\n"
        "def where():\n    return [os.getenv(n) for n in ('SLURM_RESTART_COUNT', 'HOSTNAME', 'AWS_SESSION_TOKEN')]"
    )
    write("getattr", edit=lambda file, text: text + of_machine if file == "helpers" else text)
    on_node("node1", tmp_path).run("run")
    shutil.copytree("way_getattr", "moved/way_getattr")
    assert rs.resume("run", on_node("node2", tmp_path / "moved")).metrics["round"].iloc[-1] == 2


@pytest.mark.slow
@pytest.mark.parametrize("name", ["getattr", "environ"])
def test_the_advice_of_a_refusal_accepts_that_change_alone(name, monkeypatch):
    monkeypatch.setenv("RAYSIM_REPLAY", "0")
    sweep = functools.partial(rs.tuning.sweep, over={"local.train.lr": [0.1]}, folder="sweep", concurrent=1)
    first = experiment(first_version(name).train)
    first.run("run")
    sweep(first)
    changed = experiment(change(name, "set" if WAYS[name].setter else "edit").train)
    with pytest.raises(rs.ConfigError) as refusal:
        rs.resume("run", changed.replaced(rounds=2))
    monkeypatch.setenv(*re.search(r"(RAYSIM_ACCEPT)=([\w.,]+)", str(refusal.value)).groups())
    assert list(rs.resume("run", changed.replaced(rounds=2)).metrics["train_value"].dropna()) == [1, 2]
    assert sweep(changed, resume=True).curves()["train_value"].iloc[-1] == 1
    write(name, edit=lambda file, text: text.replace("lr * float", "2 * lr * float"))
    with pytest.raises(rs.ConfigError, match=r"way\.train in way_\w+/way\.py"):
        rs.resume("run", experiment(load(name).train, rounds=3))


CONFIGURATIONS = {
    "namespace": ("argparse.Namespace(rate=1, log=argparse.Namespace(folder=FOLDER))", "ARGS.log.folder"),
    "dictionary": ("{'rate': 1, 'log': {'folder': FOLDER}}", "ARGS.log.folder"),
    "dataclass": ("Config(1, FOLDER)", "ARGS.folder"),
    "partial": ("functools.partial(Config, rate=1, folder=FOLDER)", "ARGS.folder"),
    "method": ("Config(1, FOLDER).__repr__", "ARGS.self.folder"),
}


@pytest.mark.parametrize("neighbours", [0, 30])
@pytest.mark.parametrize("kind", CONFIGURATIONS)
def test_a_configuration_is_compared_entry_by_entry(kind, neighbours):
    """With many neighbours, format 9 had one digest for the whole module. Its records are compared as they were."""
    expression, entry = CONFIGURATIONS[kind]
    others = [f"N{i}" for i in range(neighbours)]
    text = (
        "import argparse, dataclasses, functools\n"
        "@dataclasses.dataclass\nclass Config:\n    rate: int\n    folder: str\n"
        f"{' = '.join(['_', *others])} = 0\nARGS = {expression}\ndef get():\n    return [ARGS, {', '.join(others)}]"
    )

    def record(folder):
        Path("configured.py").write_text(text.replace("FOLDER", repr(folder)))
        sys.modules.pop("configured", None)
        importlib.invalidate_caches()
        return compute_code_record(importlib.import_module("configured").get)

    before, after = record("a"), record("bb")
    assert name_changed_entries([(before, after)]) == f"configured.{entry} in configured.py"
    assert is_same_code_record(strip_inner_entries(before), before)
    assert not is_same_code_record(strip_inner_entries(before), after)


def test_values_of_the_environment_are_not_stored_and_not_needed_for_reading(monkeypatch):
    monkeypatch.setenv("WAY_ENVIRON_RATE", "0.00390625e3")
    sim = experiment(first_version("environ").train)
    sim.run("run")
    assert not any(b"0.00390625e3" in file.read_bytes() for file in Path("run").rglob("*") if file.is_file())
    monkeypatch.delenv("WAY_ENVIRON_RATE")
    assert rs.Result.read("run", simulation=sim).simulation is not None


def test_what_a_network_reads_only_in_training_counts():
    settings = {"dropout": 0.1}

    class Network(nn.Linear):
        def forward(self, x):
            return super().forward(nn.functional.dropout(x, settings["dropout"], self.training))

    sim = experiment(None, model=Network(5, 3))
    sim.run("run")
    rs.resume("run", sim.replaced(rounds=2))
    settings["dropout"] = 0.5
    with pytest.raises(rs.ConfigError, match="the code of model"):
        rs.resume("run", sim.replaced(rounds=3))


def test_flags_count_if_the_code_parses_them(monkeypatch):
    def parsing():
        return sys.argv[1:]

    before = compute_code_record(parsing), compute_code_record(experiment)
    monkeypatch.setattr(sys, "argv", [*sys.argv, "--decay=1"])
    assert "sys.argv" in name_changed_entries([(before[0], compute_code_record(parsing))])
    assert compute_code_record(experiment) == before[1]


def test_a_record_of_an_earlier_release_still_fits():
    record = compute_code_record(first_version("dotted_function").train)
    assert strip_dependency_digests(record) != record
    assert is_same_code_record(strip_dependency_digests(record), record)


# ---- other processes ----

ALL = """
import os, time
{imports}

class Mode: pass
FAST, UNSET, TABLE = Mode(), object(), {{"a": Mode()}}
BATCH_PER_GPU = 8

def train(model, loader, mode=None, unset=None, entry=None, lr=0.1):
    next(model.parameters()).data.add_(lr)
    is_same = mode is FAST and unset is UNSET and entry is TABLE["a"]
    return {{"process": os.getpid(), "is_same": float(is_same), {values}}}
"""


def all_ways():
    """Return an experiment that reads all ways, and the values that plain Python gives. The program has set some."""
    for name, way in WAYS.items():
        first_version(name)
        if way.setter:
            set_value(name, 2.0)
    imports = "\n".join(f"import {package_of(name)}.way" for name in WAYS)
    values = ", ".join(f"{name!r}: float({package_of(name)}.way.value())" for name in WAYS)
    Path("all_ways.py").write_text(ALL.format(imports=imports, values=values))
    module = importlib.import_module("all_ways")
    train = functools.partial(module.train, mode=module.FAST, unset=module.UNSET, entry=module.TABLE["a"])
    expected = {f"train_{name}": 2.0 if way.setter else 1.0 for name, way in WAYS.items()}
    return experiment(train, rounds=2), expected | {"train_is_same": 1.0}


def edit_all(*_):
    for name in WAYS:
        write(name, 3.0)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_actors_see_what_the_program_saw_when_the_run_began():
    sim, expected = all_ways()

    def change_during_the_run(event):
        edit_all()
        set_value("dotted_constant", 3.0)

    with pytest.warns(rs.ReproducibilityWarning, match=r"way_dotted_constant\.helpers\.RATE changed during"):
        found = sim.replaced(placement=rs.Placement(actors=1)).run(None, on_event=change_during_the_run)
    assert found.metrics.iloc[-1][list(expected)].to_dict() == expected


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_an_actor_has_the_variables_that_a_script_reads_by_name():
    script = {"__name__": "__main__", "RATE": 2.0}
    exec(
        "def train(model, loader):\n    next(model.parameters()).data.add_(1)\n"
        "    return {'value': globals().get('rate'.upper(), 0)}",
        script,
    )
    found = experiment(script["train"], placement=rs.Placement(actors=1)).run(None)
    assert found.metrics["train_value"].iloc[-1] == 2

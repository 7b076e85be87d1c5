"""A job's folder is enough to see its answer, and never shows an answer that its runs have outdated."""

import errno
import shutil
import sys
from dataclasses import replace
from pathlib import Path

import pytest

import raysim as rs
from raysim._core.user_code.import_paths import snapshot_user_imports
from raysim._experiment.storage import file_io
from tests.jobs.study.small import EXPERIMENT, TEXT
from tests.support.commands import call

RELEASES = Path(__file__).parents[1] / "compatibility/sweeps"
UNTESTED = "The differences have not been tested."
MARKING_RULE = """
from pathlib import Path
from raysim.parts import Rule, local_update

Path("imported").touch()

class Mine(Rule):
    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(local_update, server.x_P))
"""
GRID = "over: {local.optimizer.lr: [0.01, 0.1]}"


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    folder = tmp_path_factory.mktemp("job") / "study"
    return folder, rs.Study.from_yaml(TEXT).run(folder).report()


@pytest.fixture
def report(original):
    """The report of a study, of which ``out`` is a copy with new modification times."""
    shutil.copytree(original[0], "out", copy_function=shutil.copy)
    return original[1]


def stamps():
    return {path: path.stat().st_mtime_ns for path in Path().rglob("*")}


@pytest.mark.slow
def test_a_copied_folder_has_the_report_of_its_study(report, capsys):
    before = stamps()
    assert rs.read_report("out") == report
    assert rs.read_report(f"file://{Path.cwd()}/out") == report
    assert Path("out/report.txt").read_text("utf-8").startswith(report.text())
    assert call("compare", "out") == 0
    assert " ".join(capsys.readouterr().out.split()).endswith(report.verdict)
    assert stamps() == before


@pytest.mark.slow
def test_a_folder_draws_any_figure_but_refuses_what_needs_runs(report, capsys):
    assert call("compare", "out", "--metric", "accuracy", "--yscale", "log", "--out", "curves.svg") == 0
    assert all(word in Path("curves.svg").read_text("utf-8") for word in ("slow", "accuracy"))
    assert call("compare", "out", "--metric", "f1") == 2
    assert "f1" in capsys.readouterr().err
    for option in (["--seeds", "3"], ["--fresh"]):
        assert call("compare", "out", *option) == 2
        assert f"{option[0]} does not apply" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*too few examples to hold one out")
@pytest.mark.parametrize(
    ("command", "block"),
    [
        ("compare", f"study: {{variants: {{a: , b: {{cohort: 2}}}}, tune: {{{GRID}, search: random}}}}"),
        ("sweep", f"sweep: {{{GRID}}}"),
        ("sweep", f"sweep: {{{GRID}, variants: {{a: , b: {{cohort: 2}}}}}}"),
        ("regimes", "regimes: {along: cohort, values: [2, 4], budget: {rounds: 2}, trials: 2, seeds: 1}"),
    ],
    ids=["study", "sweep", "variants", "regimes"],
)
def test_opening_a_folder_runs_none_of_its_code_and_writes_nothing(command, block, capsys):
    Path("marking_rule.py").write_text(MARKING_RULE)
    Path("job.yaml").write_text(f"{EXPERIMENT}rule: marking_rule:Mine\n{block}\n")
    forget = snapshot_user_imports()
    assert call(command, "job.yaml", "--folder", "first") == 0
    forget()
    assert "marking_rule" not in sys.modules
    Path("imported").unlink()
    Path("first").rename("out")
    stored = rs.read_report("out")
    assert " ".join(capsys.readouterr().out.split()).endswith(stored.verdict)
    Path("out/report.json").unlink()
    before = stamps()
    assert call("compare", "out", "--details") == 0
    rebuilt = rs.read_report("out")
    assert command != "compare" or replace(rebuilt, cautions=rebuilt.cautions[1:]) == stored
    assert [row[0] for row in rebuilt.table.rows] == [row[0] for row in stored.table.rows]
    assert "<img" in rebuilt._repr_html_()
    assert stamps() == before  # which has no file "imported"


@pytest.mark.slow
@pytest.mark.parametrize(("seeds", "options"), [(4, {}), (2, {"redo": "slow"}), (2, {"fresh": True})])
def test_a_stopped_rerun_shows_no_earlier_answer(report, seeds, options):
    def stop(line):
        assert not Path("out/report.txt").exists()
        if ("plain, seed 2" if seeds == 4 else "slow, seed 0") in line:
            raise KeyboardInterrupt

    study = rs.Study.from_yaml(TEXT, seeds=seeds)
    with pytest.raises(KeyboardInterrupt):
        study.run("out", tell=stop, **options)
    partial = rs.read_report("out")
    assert partial == study.read("out").report() != report
    assert f"of {2 * seeds} runs have ended" in partial.cautions[0]
    assert study.run("out").report() == rs.read_report("out")


@pytest.mark.slow
def test_a_refused_rerun_keeps_the_report(report):
    with pytest.raises(rs.ConfigError, match="--redo"):
        rs.Study.from_yaml(TEXT, ["cohort=3"]).run("out")
    assert rs.read_report("out") == report


def test_runs_that_change_outside_the_study_outdate_its_report(report):
    shutil.rmtree("out/slow-1")
    Path("out/plain-1/metrics.jsonl").write_text("{}\n")
    outdated, incomplete, damaged = rs.read_report("out").cautions
    assert "no longer matches" in outdated
    assert "2 of 4" in incomplete
    assert damaged == 'Left out: 1 damaged run ("plain-1").'


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [
        lambda _: b"",
        lambda data: data[:900],
        lambda _: b"\xff" * 99,
        lambda data: data.replace(b"slow", b"fast"),
    ],
    ids=["empty", "cut", "noise", "edited"],
)
def test_a_damaged_report_loses_nothing(report, damage):
    file = Path("out/report.json")
    file.write_bytes(damage(file.read_bytes()))
    rebuilt = rs.read_report("out")
    assert "report.txt still has the whole answer" in rebuilt.cautions[0]
    assert replace(rebuilt, cautions=()) == report
    rs.Study.from_yaml(TEXT).run("out")
    assert rs.read_report("out") == report


@pytest.mark.slow
@pytest.mark.parametrize("name", ["report.json", "report.txt"])
def test_a_users_file_is_not_replaced(report, name):
    Path("out", name).write_text('{"mine": 1}')
    with pytest.warns(rs.InfrastructureWarning, match=f"did not write its {name}"):
        rs.Study.from_yaml(TEXT).run("out")
    assert Path("out", name).read_text() == '{"mine": 1}'


def test_a_full_disk_costs_only_the_stored_report(report, monkeypatch):
    write = file_io.write

    def refuse_report(file, content):
        if file.stem == "report":
            raise OSError(errno.ENOSPC, "No space left on device")
        write(file, content)

    monkeypatch.setattr(file_io, "write", refuse_report)
    with pytest.warns(rs.InfrastructureWarning, match="No space left.*All runs are kept"):
        assert rs.Study.from_yaml(TEXT).run("out").report() == report


def test_a_read_only_study_is_opened_and_repeated_without_a_warning(report, monkeypatch):
    def refuse(*_, **__):
        raise OSError(errno.EROFS, "Read-only file system")

    with monkeypatch.context() as patch:  # permissions would not stop root
        patch.setattr(Path, "write_bytes", refuse)
        patch.setattr(Path, "unlink", refuse)
        assert rs.Study.from_yaml(TEXT).run("out").report() == rs.read_report("out") == report


def test_other_folders_are_refused(report):
    for folder in (".", "missing", "out/plain-0"):
        with pytest.raises(rs.ConfigError, match="not the folder of a study"):
            rs.read_report(folder)


@pytest.mark.filterwarnings("ignore:An earlier release")
def test_a_released_study_gets_its_conditions_from_the_labels():
    shutil.unpack_archive(RELEASES / "19c3fe13-studies.tar.gz", filter="data")
    found = rs.read_report("erased")
    assert "sign" in found.table.columns
    assert "flipped" in [row[0] for row in found.table.rows]
    assert found.verdict.endswith(UNTESTED)
    assert "does not record" in " ".join(found.cautions)

"""Damaged run folders: refused with a reason, or resumed with the same result. See damage.py."""

import shutil

import pytest
import torch
from safetensors.torch import load_file, save_file

import raysim as rs
from raysim._experiment.storage import manifest
from raysim._experiment.storage.manifest import CheckpointError, file_digest
from raysim._experiment.storage.read_run_folder import read_metrics
from tests.coordinator.run_folder.damage import experiment
from tests.coordinator.run_folder.damages import DAMAGES, replace, unseal
from tests.coordinator.run_folder.runs import edit, flip, refused, without
from tests.support.commands import call
from tests.support.experiments import same

EACH = 2  # folders for each kind of damage
LAST = "checkpoints/000004"


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES, ids=lambda damage: damage.__name__)
def test_damaged_folders_are_refused_or_end_in_the_same_bits(bench, damage):
    outcomes = [bench.tried(damage, seed) for seed in range(EACH)]
    assert not [outcome for outcome in outcomes if outcome not in ("unharmed", "explained")]


# ---- checkpoints -----------------------------------------------------------------------------------------------------


def resumes_from_round_2(run, bench, why):
    """Resume a run whose checkpoint of round 4 is damaged: a warning names both rounds and the reason."""
    with pytest.warns(UserWarning, match=rf"round 2, .* round 4 \(.*{why}"):
        assert same(rs.resume(run), bench.ends["late"])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["server", "rows-0"])
def test_a_flipped_bit_in_a_checkpoint(run, bench, name):
    flip(run / LAST / f"{name}.safetensors", -1)
    resumes_from_round_2(run, bench, f"{name}.safetensors")


@pytest.mark.slow
@pytest.mark.parametrize("field", ["round", "tally", "digests"])
def test_an_edited_manifest(run, bench, field):
    edit(run / LAST / "manifest.json", lambda facts: facts | {field: 3 if field == "round" else {}})
    resumes_from_round_2(run, bench, "manifest")


@pytest.mark.slow
@pytest.mark.parametrize("field", ["digest", "format", "digests", "origin", "round"])
def test_a_manifest_without_a_field(run, bench, field):
    edit(run / LAST / "manifest.json", without(field))
    resumes_from_round_2(run, bench, "manifest")


@pytest.mark.slow
def test_a_checkpoint_of_a_later_version(run, bench):
    later = {"format": manifest.FORMAT + 1}
    edit(run / LAST / "manifest.json", lambda facts: manifest.add_format_and_digest(facts | later))
    resumes_from_round_2(run, bench, "later")


def test_a_checkpoint_of_another_run(run, bench):
    shutil.rmtree(run / LAST)
    shutil.copytree(bench.root / "other" / LAST, run / LAST)
    resumes_from_round_2(run, bench, "seed .*1.* 0")


@pytest.mark.slow
@pytest.mark.parametrize("place", ["{}", "file://{}"])
def test_an_unusable_checkpoint_is_skipped_only_once(run, bench, place):
    shutil.copytree(run / "checkpoints/000002", run / "checkpoints/000099")
    (run / "checkpoints/000098").mkdir()
    folder = place.format(run)
    with pytest.warns(UserWarning, match=r"round 4, .* round 99"):
        assert same(rs.resume(folder), bench.ends["late"])
    assert same(rs.Result.read(folder), bench.ends["late"])
    assert same(rs.resume(folder, experiment(rounds=7)), experiment(rounds=7).run(None))


def test_without_an_undamaged_checkpoint_the_run_can_only_begin_again(run, bench):
    for round in (2, 4):
        flip(run / f"checkpoints/00000{round}/server.safetensors", -1)
    with pytest.raises(CheckpointError, match=r"round 4 .* round 2 .*delete"):
        rs.resume(run)
    with pytest.raises(CheckpointError, match="000004"):
        rs.Result.read(run)
    shutil.rmtree(run / "checkpoints")  # as the message advises
    (run / "metrics.jsonl").unlink()
    assert same(rs.resume(run), bench.ends["late"])


def test_a_result_without_its_last_checkpoint(over):
    shutil.rmtree(over / "checkpoints/000006")
    with pytest.warns(UserWarning, match="after round 6, .* round 4"):
        rs.Result.read(over)
    (over / LAST / "manifest.json").unlink()
    with refused("raysim fetch"):
        rs.Result.read(over)


def forge(folder, tensors=None, rows=None, **facts):
    """Change the last checkpoint, with valid digests."""
    for name, changes in (("server", tensors or {}), ("rows-0", rows or {})):
        file = folder / LAST / f"{name}.safetensors"
        forged = load_file(file) | changes
        save_file({n: t for n, t in forged.items() if t is not None}, file)
    files = sorted((folder / LAST).glob("*.safetensors"))
    sums = {
        "files": {f.name: f.stat().st_size for f in files},
        "digests": {f.name: file_digest(f) for f in files},
    }
    edit(folder / LAST / "manifest.json", lambda old: manifest.add_format_and_digest(old | sums | facts))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"tensors": {"x_P": torch.zeros(3)}}, r"x_P .*\[3\]"),
        ({"tensors": {"x_P": torch.zeros(5, dtype=torch.float64)}}, "x_P"),
        ({"tensors": {"x_P": torch.full((5,), float("nan"))}}, "x_P"),
        ({"tensors": {"x_P": None}}, "x_P"),
        ({"rows": {"ids": torch.tensor([0, 0, 1, 2, 3, 4])}}, "rows-0"),
        ({"rows": {"ids": torch.tensor([0, 1, 2, 3, 4, 6])}}, "rows-0"),
        ({"rows": {"ids": torch.tensor([-1, 1, 2, 3, 4, 5])}}, "rows-0"),
        ({"rows": {"ids": None}}, "rows-0"),
        ({"rows": {"ids": torch.arange(6).float()}}, "rows-0"),
        ({"files": {"../x": 3}}, "files"),
        ({"row_files": 10**9}, "row_files"),
        ({"block": -3}, "block"),
        ({"form": "nonsense"}, "form"),
        ({"tally": {"bits_up": -1, "bits_down": 0, "client_updates": 0, "seconds": 0.0}}, "tally.bits_up"),
    ],
)
def test_a_forged_checkpoint(run, changes, said):
    shutil.rmtree(run / "checkpoints/000002")
    forge(run, **changes)
    with pytest.raises(CheckpointError, match=said):
        rs.resume(run)


def test_a_header_that_claims_a_terabyte_allocates_nothing(run):
    shutil.rmtree(run / "checkpoints/000002")
    (run / LAST / "server.safetensors").write_bytes((2**40).to_bytes(8, "little") + b"{}")
    unseal(run)
    with pytest.raises(CheckpointError, match="000004"):
        rs.resume(run)


# ---- small files -----------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("content", ["[]", '{"status": [], "round": 1}', '{"st'])
def test_a_damaged_run_json(run, bench, content, capsys):
    (run / "run.json").write_text(content)
    for command in ("resume", "plot", "compare"):
        assert call(command, str(run)) == 2
        assert "run.json" in capsys.readouterr().err
    with refused(r"run\.json.*raysim resume"):
        rs.Result.read(run)
    (run / "run.json").unlink()
    assert same(rs.resume(run), bench.ends["late"])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["experiment.yaml", "run.json", "metrics.jsonl"])
@pytest.mark.parametrize("what", ["bytes", "folder", "loop", "pipe", "device"])
def test_something_else_in_the_place_of_a_text_file(run, name, what, capsys):
    if what == "bytes":
        (run / name).write_bytes(b"\xff\xfe\x00")
    else:
        replace(run / name, what)
    assert call("resume", str(run)) == 2
    said = capsys.readouterr().err
    assert name in said
    assert "Traceback" not in said


def test_a_link_to_itself(tmp_path, capsys):
    (tmp_path / "loop").symlink_to("loop")
    for command in ("resume", "plot", "compare"):
        assert call(command, str(tmp_path / "loop")) == 2
    assert "Traceback" not in capsys.readouterr().err


def test_metrics_behind_a_url_after_damage(run, bench):
    flip(run / LAST / "server.safetensors", -1)
    url = f"file://{run}"
    resumes_from_round_2(url, bench, "server")
    assert len(read_metrics(url)) == 7

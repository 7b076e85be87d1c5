"""A run's folder brought here: packed by a job, copied from storage, never over another run."""

import io
import shutil
import tarfile

import pytest

import raysim as rs
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.run_driver import drive_run
from raysim._coordinator.run_folder.writer import write_new_run_files
from raysim._experiment.storage.read_run_folder import read_metrics
from raysim._tools.submit import fetching, pack_folder
from tests.coordinator.config_errors import refused
from tests.support.experiments import digits, same
from tests.tools.submit.fakes import FakeCluster, line


class PackingCluster(FakeCluster):
    """A cluster whose jobs pack a folder at once, as pack_folder.py does."""

    def __init__(self, logs):
        super().__init__()
        self.logs, self.cut = logs, 0

    def submit(self, id, entrypoint, runtime_env, metadata):
        assert "-m raysim._tools.submit.pack_folder" in entrypoint
        assert super().submit(id, entrypoint, runtime_env, metadata)
        request, file = self.sent[id]["request"], self.logs / f"{id}.tar.gz"
        try:
            pack_folder.pack(request["folder"], file, request["checkpoints"])
        except rs.ConfigError as error:
            self.logged[id] = line("failed", text=str(error))
        else:
            self.logged[id] = line("ready", file=file.name, bytes=file.stat().st_size)
        return True

    def download(self, node, name, file):
        content = (self.logs / name).read_bytes()
        file.write_bytes(content[: len(content) - self.cut])


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """A run of six rounds that was stopped after three."""
    folder = tmp_path_factory.mktemp("cluster") / "run"
    sim = digits(rounds=6, checkpoint_every=2)
    write_new_run_files(folder, sim.to_yaml())
    log = EventLog(lambda event: log.stop() if event.get("round") == 3 else None)
    assert drive_run(sim, folder, log=log).status == "stopped"
    (folder / "checkpoints" / "000009.tmp").mkdir()
    (folder / "checkpoints" / "000009.tmp" / "half").write_text("")
    return folder


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "logs").mkdir()
    return PackingCluster(tmp_path / "logs")


def checkpoints(folder):
    return sorted(file.name for file in (folder / "checkpoints").iterdir())


def test_a_run_is_downloaded_through_the_dashboard_and_resumed(run, cluster, tmp_path):
    to = fetching.fetch(cluster, str(run), tmp_path / "here", True)
    assert checkpoints(to) == ["000002", "000003"]
    assert not (to / "packed.tar.gz").exists()
    assert same(digits(rounds=6, checkpoint_every=2).run(None), rs.resume(to))
    (id,) = cluster.sent
    assert cluster.stopped == [id]
    with refused("more rounds"):
        fetching.fetch(cluster, str(run), to, True)


@pytest.mark.parametrize("place", ["{}", "file://{}"])
def test_a_run_that_ends_during_the_download_can_be_read(tmp_path, cluster, monkeypatch, place):
    """A run.json from its end would speak of lines that metrics.jsonl had not got when it was copied."""
    from raysim._experiment.storage.file_io import Storage

    run = tmp_path / "run"
    digits(rounds=2).run(run)
    ended, lines = (run / "run.json").read_text(), (run / "metrics.jsonl").read_text().splitlines(True)
    (run / "run.json").write_text('{"status": "running", "round": 0}')
    (run / "metrics.jsonl").write_text("".join(lines[:2]))
    (run / "checkpoints").rename(tmp_path / "last")  # which a run writes after its metrics

    def then_ends(copy):
        def copied(*arguments):
            found = copy(*arguments)
            if "metrics.jsonl" in arguments:
                (run / "metrics.jsonl").write_text("".join(lines))
                (tmp_path / "last").rename(run / "checkpoints")
                (run / "run.json").write_text(ended)
            return found

        return copied

    monkeypatch.setattr(pack_folder, "add_file", then_ends(pack_folder.add_file))
    monkeypatch.setattr(Storage, "get", then_ends(Storage.get))
    to = fetching.fetch(cluster, place.format(run), tmp_path / "here", False)
    assert len(read_metrics(to)) == 2


def test_download_from_storage(run, tmp_path):
    """Again and again into the same folder; checkpoints that are here stay until others come."""
    to, url = tmp_path / "here", f"file://{run}"
    assert fetching.fetch(None, url, to, False) == to
    assert (to / "metrics.jsonl").read_bytes() == (run / "metrics.jsonl").read_bytes()
    assert checkpoints(to) == ["000003"]
    fetching.fetch(None, url, to, True)
    assert checkpoints(to) == ["000002", "000003"]
    (to / "checkpoints" / "000001").mkdir()
    fetching.fetch(None, url, to, False)
    assert checkpoints(to) == ["000001", "000002", "000003"]
    fetching.fetch(None, url, to, True)
    assert checkpoints(to) == ["000002", "000003"]


@pytest.mark.parametrize("place", ["{}", "file://{}"])
def test_the_final_model_comes_unasked(cluster, tmp_path, place):
    there = digits(rounds=4, checkpoint_every=2, rule=rs.rules.Scaffold()).run(tmp_path / "run")
    (tmp_path / "run/checkpoints/000005").mkdir()
    (tmp_path / "run/checkpoints/000005/server.safetensors").write_text("an upload that has only begun")
    to = fetching.fetch(cluster, place.format(tmp_path / "run"), tmp_path / "here", False)
    assert checkpoints(to) == ["000004"]
    assert same(rs.Result.read(to), there)


def test_each_run_of_a_study_comes_with_its_own_final_model():
    final = ["a/checkpoints/1000000/manifest.json", "b/checkpoints/000002/manifest.json"]
    earlier = ["a/checkpoints/999999/manifest.json", ".checkpoints/0/checkpoints/000001/manifest.json"]
    assert pack_folder.names_in_download(earlier + final, False) == final


def test_storage_that_only_the_cluster_can_read(run, cluster, tmp_path, monkeypatch):
    def without_credentials(*_):
        raise rs.ConfigError("s3://bucket: no credentials")

    monkeypatch.setattr(pack_folder, "copy", without_credentials)
    with refused("no credentials"):
        fetching.fetch(None, f"file://{run}", tmp_path / "here", False)
    with refused("no credentials"):  # which the job says, as it has none either
        fetching.fetch(cluster, f"file://{run}", tmp_path / "here", False)
    assert len(cluster.sent) == len(cluster.stopped) == 1
    with refused("give the cluster's --address"):
        fetching.fetch(None, str(run), tmp_path / "here", False)


def test_failed_downloads(run, cluster, tmp_path):
    with refused(r"nowhere .*no run.json"):
        fetching.fetch(cluster, str(tmp_path / "nowhere"), tmp_path / "here", False)
    cluster.cut = 10
    with refused("incomplete"):
        fetching.fetch(cluster, str(run), tmp_path / "here", False)
    assert len(cluster.stopped) == 2
    cluster.submit = lambda id, *_: cluster.put(id, "FAILED", message="no node", metadata={})
    with refused("failed: no node"):
        fetching.fetch(cluster, str(run), tmp_path / "here", False)
    assert not (tmp_path / "here").exists()


def test_existing_files_are_not_overwritten(run, tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    (other / "thesis.tex").write_text("years of work")
    with refused(r"not empty.*thesis\.tex"):
        fetching.fetch(None, f"file://{run}", other, False)
    digits(rounds=1).run(tmp_path / "another")
    with refused("holds another run"):
        fetching.fetch(None, f"file://{run}", tmp_path / "another", False)


def test_an_archive_writes_plain_files_below_its_folder_only(tmp_path):
    file, root = tmp_path / "bad.tar.gz", tmp_path / "root"
    with tarfile.open(file, "w:gz") as tar:
        for name in ("../escaped", str(tmp_path / "absolute"), "fine/x"):
            member = tarfile.TarInfo(name)
            member.size = 1
            tar.addfile(member, io.BytesIO(b"x"))
        link = tarfile.TarInfo("link")
        link.type, link.linkname = tarfile.SYMTYPE, "/etc"
        tar.addfile(link)
    fetching.unpack(file, root)
    assert {path for path in tmp_path.rglob("*") if path.is_file()} == {file, root / "fine" / "x"}
    assert not (root / "link").exists()


@pytest.mark.parametrize("content", [b"[]", b"null", b"\xff", b'{"status": "finished"}'])
def test_a_damaged_run_json_is_reported_with_its_original_path(run, tmp_path, content):
    there = shutil.copytree(run, tmp_path / "there")
    (there / "run.json").write_bytes(content)
    with refused(rf"{there}/run.json is damaged"):
        fetching.fetch(None, f"file://{there}", tmp_path / "here", False)
    here = shutil.copytree(run, tmp_path / "here")
    (here / "run.json").write_bytes(content)
    with refused(rf"{here}/run.json is damaged"):
        fetching.fetch(None, f"file://{run}", here, False)


def test_a_broken_archive_and_a_missing_experiment(run, tmp_path):
    (tmp_path / "bad.tar.gz").write_bytes(b"\x1f\x8b no archive")
    with refused("cannot be unpacked"):
        fetching.unpack(tmp_path / "bad.tar.gz", tmp_path / "root")
    here = shutil.copytree(run, tmp_path / "here")
    (here / "experiment.yaml").unlink()
    with refused("holds another run"):
        fetching.fetch(None, f"file://{run}", here, False)


def test_names_that_lead_out_of_the_folder_are_skipped(run, tmp_path, monkeypatch):
    """Object stores take any name."""
    from raysim._experiment.storage.file_io import Storage

    got, disk = [], type(Storage(f"file://{run}").fs)
    monkeypatch.setattr(Storage, "get", lambda self, name, file: got.append(name) or True)
    monkeypatch.setattr(disk, "find", lambda self, root: [f"{root}/a", f"{root}/../../b"])
    pack_folder.copy(f"file://{run}", tmp_path / "here", False)
    assert got == ["a"]

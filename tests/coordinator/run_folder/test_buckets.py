"""A bucket loses nothing that a disk keeps: drawn sequences of commands leave the same files in both."""

import json
import random
import re
import signal
import warnings
import zlib

import fsspec
import pytest

import raysim as rs
from raysim._coordinator import launch
from raysim._experiment.storage import checkpoint, file_io, folder_lock
from raysim._tools.submit import fetching
from tests.support import s3
from tests.support.commands import call
from tests.tuning.parts import LR, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")

NAMES = [("mlp6", "mlp[64]"), ("lr=0.1", "lr=*"), ("a1", "a?"), ("run", "run #2 ü%20+&"), ("x/y", "x/**")]
"""Pairs in which the second name, as a pattern or by its beginning, covers the first."""
ON_S3 = [pytest.mark.external, pytest.mark.slow]


@pytest.fixture(scope="module")
def s3_service(tmp_path_factory):
    with s3.bucket(tmp_path_factory.mktemp("bucket")) as url:
        yield url


@pytest.fixture
def bucket(request, tmp_path_factory, tmp_path):
    """A new folder in memory, or behind the protocol that a test names."""
    protocol = getattr(request, "param", "memory")
    if protocol == "s3":
        return f"{request.getfixturevalue('s3_service')}/{tmp_path.name}"
    return f"{protocol}://{tmp_path_factory.mktemp('bucket')}/{tmp_path.name}"


def files(root):
    """As fsspec finds them; with a checksum of their content, unless that has times in it."""
    system, path = fsspec.url_to_fs(str(root))
    system.invalidate_cache()
    found = []
    for file in system.find(path):
        name = re.sub(r"\.[0-9a-f]{8}\.unused", ".unused", file.removeprefix(path))
        content = system.cat_file(file) if name.endswith((".safetensors", ".yaml", ".txt", ".csv")) else b""
        if name.endswith("report.txt"):  # after the verdict, it has wall times
            content = content.partition(b"\n")[0]
        if name.endswith("metrics.jsonl"):
            content = str([json.loads(line)["loss"] for line in system.cat_file(file).splitlines()]).encode()
        if not name.endswith(("/lock", "/owner.json")):  # a sweep has one or the other
            found.append((name, zlib.crc32(content)))
    return sorted(found)


def act(what, sim, place, stop):
    """Do something to a run; return how it ended."""
    last = checkpoint.last_round(place)
    if what == "run" or last is None:
        interrupt = lambda e: e.kind == "round" and e.round == stop and signal.raise_signal(signal.SIGINT)
        if last is None:
            return sim.run(place, on_event=interrupt).status
        return launch.resume(place, sim, on_event=interrupt).status
    if what == "note":
        file_io.folder(place).write(f"checkpoints/{last:06d}/notes.txt", "mine")
    elif len(list(checkpoint.iter_checkpoint_manifests(place))) > 1:
        file_io.folder(place).write(f"checkpoints/{last:06d}/server.safetensors", "damaged")
    return None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bucket", "seed"),
    [("memory", 0), ("file", 1), pytest.param("s3", 3, marks=ON_S3)],
    indirect=["bucket"],
)
def test_runs_stops_resumes_and_fetches(bucket, tmp_path, seed):
    draw, names = random.Random(seed), NAMES[seed % len(NAMES)]
    disk, rounds = tmp_path / "disk", dict.fromkeys(names, 0)
    fields = {"checkpoint_every": draw.choice([1, 2]), "keep_checkpoints": draw.choice([2, 3, 4, 10, "all"])}
    for name in [*names, *draw.choices(names, k=6), *names]:
        what = draw.choices(["run", "note", "damage"], [4, 1, 1])[0]
        rounds[name] += draw.randint(1, 4)
        sim = tiny(rule=rs.rules.Scaffold(), rounds=rounds[name], **fields)
        stop = rounds[name] - draw.randint(0, 2)
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", ".*continues from the checkpoint")
            assert act(what, sim, disk / name, stop) == act(what, sim, f"{bucket}/{name}", stop)
        assert files(bucket) == files(disk)
        if what == "run":
            to = tmp_path / f"fetched-{names.index(name)}"
            assert files(fetching.fetch(None, f"{bucket}/{name}", to, checkpoints=True)) == files(disk / name)


@pytest.mark.slow
def test_a_sweep_is_started_extended_fetched_and_removed(bucket, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "s.yaml").write_text(tiny().to_yaml() + f"sweep: {{over: {{{LR}: [0.01, 0.1]}}}}")
    url = f"{bucket}/lr[1]"
    steps = [(["--continue"], 0), ([], 2), (["--continue"], 0), (["--resume", "sweep.seeds=2"], 0)]
    for words, code in [*steps, (["--continue", "cohort=2"], 2)]:
        assert call("sweep", "s.yaml", *words, "--folder", url) == code
        if words:  # a disk has a lock, so its sweep would go on without being told to
            assert call("sweep", "s.yaml", *words, "--folder", "disk") == code
        assert call("fetch", url, "--to", "fetched") == 0
        assert files(url) == files("disk") == files("fetched")
    assert call("sweep", "--resume", url) == call("status", url) == 0
    assert re.search(r"state +FINISHED\ndone +4/4 runs", capsys.readouterr().out)
    there, here = (
        rs.tuning.Sweep.read(place).table().drop(columns="wall_seconds") for place in (url, "disk")
    )
    assert there.equals(here)
    for place in ("disk", url):
        file_io.folder(place).write("notes.txt", "mine")
        assert call("sweep", "s.yaml", "cohort=2", "--fresh", "--folder", place) == 0
    assert files(url) == files("disk")
    assert call("fetch", url, "--to", "fetched") == 2  # it would replace results
    assert call("sweep", "s.yaml", "--folder", bucket) == 2  # it holds other files


@pytest.mark.slow
def test_a_probe_continues(bucket, tmp_path):
    text = (
        tiny().to_yaml() + "regimes: {values: [4, 16], target: 1.5, seeds: 1, max_rounds: 64, noise: false}"
    )
    here = rs.tuning.Regimes.from_yaml(text).run(folder=tmp_path / "disk")
    for again in (False, True):
        lines = []
        assert rs.tuning.Regimes.from_yaml(text).run(lines.append, bucket).table().equals(here.table())
        assert (f"Some runs are taken from {bucket}; --fresh repeats them." in lines) == again
    assert len(files(fetching.fetch(None, bucket, tmp_path / "to", False))) == len(files(tmp_path / "disk"))


@pytest.mark.slow
def test_a_sweep_that_another_process_takes_over_writes_no_more(bucket):
    def take_over(line):
        if line.startswith("1/3"):
            folder_lock.FolderOwner(bucket).take()

    with pytest.raises(folder_lock.Superseded):
        rs.tuning.sweep(tiny(), {LR: [0.01, 0.1, 0.3]}, chunk=1, folder=bucket, tell=take_over)
    left = rs.tuning.Sweep.read(bucket)
    assert "no result for 2 of 3 runs (2 not ended)" in left.best_yaml()
    assert left.missing() in left.printed().title

"""What goes to the cluster: ids, files, and a command that finds an interpreter."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import raysim as rs
from raysim._tools.submit import upload
from tests.coordinator.config_errors import refused

REQUEST = {"id": "x-1", "folder": "/runs/x-1", "resume": False, "overrides": []}


def folder(tmp_path, *more):
    """A user's folder: his own files, and others that lie about."""
    own = ("data/a.npz", "own.py", ".git/x", "__pycache__/own.pyc", "venv/lib/y", ".hidden")
    for name in (*own, *more):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    return tmp_path


def program(file, text):
    """A shell script that can be run."""
    file.write_text(f"#!/bin/sh\n{text}\n")
    file.chmod(0o755)


def test_an_id_consists_of_name_and_content(tmp_path):
    code = folder(tmp_path)
    first = upload.run_id_from_content("my experiment: v2", "rounds: 3", code)
    assert first.startswith("my-experiment-v2-")
    assert len(first) == len("my-experiment-v2-") + 8
    assert upload.run_id_from_content("my experiment: v2", "rounds: 3", code) == first
    assert upload.run_id_from_content("my experiment: v2", "rounds: 4", code) != first
    assert upload.run_id_from_content("my experiment: v2", "rounds: 3", None) != first
    (code / ".hidden").write_text("changed")
    assert upload.run_id_from_content("my experiment: v2", "rounds: 3", code) == first
    (code / "own.py").write_text("changed")
    assert upload.run_id_from_content("my experiment: v2", "rounds: 3", code) != first
    assert upload.run_id_from_content("…", "rounds: 3", None).startswith("run-")


def test_uploaded_files(tmp_path):
    a_job_has_its_own = ("experiment.yaml", upload.REQUEST)
    fetched = ("runs/x-1/run.json", "runs/x-1/experiment.yaml", "runs/x-1/a/b")  # makes no other experiment
    code = folder(tmp_path, *a_job_has_its_own, *fetched)
    assert [f.relative_to(code).as_posix() for f in upload.files(code)] == ["data/a.npz", "own.py"]
    with upload.pack_upload(REQUEST, "rounds: 3", code) as environment:
        there = Path(environment["working_dir"])
        files = {f.relative_to(there).as_posix() for f in there.rglob("*") if f.is_file()}
        assert files == {"data/a.npz", "own.py", "experiment.yaml", upload.REQUEST}
        assert (there / "experiment.yaml").read_text() == "rounds: 3"
        assert [Path(m).name for m in environment["py_modules"]] == ["raysim", "tuning"]
        assert Path(environment["py_modules"][0]) == Path(rs.__file__).parent
        assert environment["env_vars"]["RAYSIM_GROUP"] == "raysim-x-1"
    assert not there.exists()


def test_a_missing_or_too_large_folder_is_refused(tmp_path, monkeypatch):
    with refused("does not exist"):
        upload.files(tmp_path / "nowhere")
    monkeypatch.setattr(upload, "LIMIT", 10)
    with refused(r"limit is 0 MB"):
        upload.files(folder(tmp_path))


def uploaded(code):
    return [file.relative_to(code).as_posix() for file in upload.files(code)]


@pytest.fixture
def linked(tmp_path):
    """A user's folder with a link to data elsewhere, which have a link of their own."""
    code = folder(tmp_path / "code")
    for name in ("disk/b.npz", "disk/.hidden", "other/c.npz"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(name * 100)
    (code / "more").symlink_to(tmp_path / "disk")
    (tmp_path / "disk" / "most").symlink_to("../other")
    return code


def test_linked_folders_are_uploaded(linked):
    assert uploaded(linked) == ["data/a.npz", "more/b.npz", "more/most/c.npz", "own.py"]
    first = upload.run_id_from_content("x", "rounds: 3", linked)
    (linked / "more/most/c.npz").write_text("changed")
    assert upload.run_id_from_content("x", "rounds: 3", linked) != first
    with upload.pack_upload(REQUEST, "rounds: 3", linked) as environment:
        assert Path(environment["working_dir"], "more/most/c.npz").read_text() == "changed"


@pytest.mark.parametrize(
    ("link", "target", "cause"),
    [
        ("up", "..", "contains it"),
        ("more/most/back", "../disk", "contains it"),
        ("gone", "nowhere", "to nothing"),
        ("loop", "loop", "to nothing"),
    ],
)
def test_links_that_cannot_be_followed_are_named(linked, link, target, cause):
    before = uploaded(linked)
    (linked / link).symlink_to(target)
    with pytest.warns(UserWarning, match=f"does not upload .*{link}: .*{cause}"):
        assert uploaded(linked) == before


def test_a_link_to_too_much_is_named_and_the_rest_is_uploaded(linked, monkeypatch):
    monkeypatch.setattr(upload, "LIMIT", 500)
    with pytest.warns(UserWarning, match="does not upload .*more: .*exceeds"):
        assert uploaded(linked) == ["data/a.npz", "own.py"]


def test_data_of_the_experiment_that_stay_here_are_named(linked):
    upload.warn_of_paths_not_uploaded(
        ["data", "./data/*.npz", "more/most/c.npz", "/mounted/x", "only/there"], linked
    )
    for path in (".hidden", "../disk/b.npz", "venv/lib"):
        with pytest.warns(UserWarning, match=f"does not upload .*{path}: the experiment reads it"):
            upload.warn_of_paths_not_uploaded([path], linked)


def shell(command, path):
    """As Ray runs it: /bin/sh, whose parent here is no Ray worker."""
    return subprocess.run(
        ["/bin/sh", "-c", command], env={"PATH": path}, capture_output=True, text=True, check=False
    )


def test_the_command_reports_a_missing_ray(tmp_path):
    without_packages = f'exec {sys.base_exec_prefix}/bin/python3 -I -S "$@"'
    program(tmp_path / "python3", without_packages)
    done = shell(upload.entrypoint("job_entrypoint"), f"{tmp_path}:/usr/bin:/bin")
    assert done.returncode == 2
    assert "No Python with Ray" in done.stdout


def test_the_command_finds_the_second_python(tmp_path):
    program(tmp_path / "python", f'exec {sys.executable} "$@"')
    program(tmp_path / "python3", "exit 1")
    command = upload.entrypoint("job_entrypoint").replace(
        "-m raysim._tools.submit.job_entrypoint", "-c 'print(1)'"
    )
    root = str(Path(rs.__file__).parents[1])
    done = shell(f"PYTHONPATH={root}; export PYTHONPATH; {command}", f"{tmp_path}:{os.environ['PATH']}")
    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr


def test_the_command_joins_the_cluster_that_runs_it(tmp_path):
    """Where a machine has several, Ray may name any of them in RAY_ADDRESS."""
    told = "-c 'import os; print(os.environ[\"RAY_ADDRESS\"])'"
    command = upload.entrypoint("job_entrypoint").replace("-m raysim._tools.submit.job_entrypoint", told)
    worker = f"import subprocess; subprocess.run(['/bin/sh', '-c', {command!r}])"
    raylet = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {worker!r}])"
    started = f"--python_worker_command={sys.executable} worker.py --gcs-address=none"
    words = [sys.executable, "-c", raylet, "--gcs-address=10.0.0.1:6379", started]
    environment = os.environ | {"RAY_ADDRESS": "127.0.0.1:1"}
    done = subprocess.run(words, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "10.0.0.1:6379\n"), done.stderr


@pytest.mark.slow
def test_the_largest_upload_fits_through_rays_dashboard(tmp_path):
    """Judged by Ray's own archive, whose headers count when files are many."""
    from ray._private.ray_constants import DASHBOARD_CLIENT_MAX_SIZE
    from ray._private.runtime_env.packaging import create_package

    code = tmp_path / "code"
    code.mkdir()
    for i in range(1000):
        (code / f"{i:0200d}").touch()
    with open(code / "data", "wb") as data:
        data.truncate(upload.LIMIT - 400_000)
        with pytest.raises(rs.ConfigError, match="the limit is"):
            upload.files(code)
        data.truncate(upload.LIMIT - 480_000)
    with upload.pack_upload({"id": "a"}, "rounds: 1", code) as environment:
        create_package(environment["working_dir"], tmp_path / "a.zip", include_gitignore=False)
    assert upload.LIMIT - 10_000 < (tmp_path / "a.zip").stat().st_size < DASHBOARD_CLIENT_MAX_SIZE

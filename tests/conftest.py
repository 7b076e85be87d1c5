"""One small Ray for each process of the session, its own token, home and temporary folder; one torch thread."""

import atexit
import ctypes
import fcntl
import functools
import gc
import os
import secrets
import shutil
import signal
import socket
import struct
import sys
import tempfile
import time
from pathlib import Path
from unittest import mock

os.environ.setdefault("OMP_NUM_THREADS", "1")
# Without saved bytecode each of the many processes that tests start would compile torch and Ray again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False
_HOME = Path(tempfile.mkdtemp(prefix="rs", dir="/tmp" if Path("/tmp").exists() else None))
atexit.register(shutil.rmtree, _HOME, ignore_errors=True)
(_HOME / "token").write_text(secrets.token_hex(32))
# Without this file in its home, every Ray head asks the clouds' metadata services where it runs.
(_HOME / "home").mkdir()
(_HOME / "home" / "ray_bootstrap_config.yaml").write_text("{}")
os.environ.setdefault("XDG_CACHE_HOME", str(Path.home() / ".cache"))  # Matplotlib's list of fonts
os.environ |= {
    "HOME": str(_HOME / "home"),
    "PYTHONPATH": os.pathsep.join(
        [str(Path(__file__).parent / "support/site"), *filter(None, [os.getenv("PYTHONPATH")])]
    ),
    "RAY_AUTH_MODE": "token",
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # on Linux too, Ray then listens on loopback only
    "RAY_AUTH_TOKEN_PATH": str(_HOME / "token"),
    "RAY_TMPDIR": str(_HOME),
    "RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO": "0",
    "RAY_USAGE_STATS_ENABLED": "0",
    "RAY_worker_niceness": "0",  # at Ray's 15, workers wait for every other process of the tests
    "AWS_EC2_METADATA_DISABLED": "true",  # s3fs would ask a cloud for keys; without any it sends nothing
    "AWS_ACCESS_KEY_ID": "",
    "WANDB_ERROR_REPORTING": "false",
    "TRACKIO_DIR": str(_HOME / "trackio"),  # which it reads once, when it is imported
}
signal.signal(
    signal.SIGINT, signal.default_int_handler
)  # ignored where pytest runs in several processes, and inherited

gc.disable()  # until tests are collected: imports make millions of objects and little garbage

import pytest  # noqa: E402 (the environment must stand before anything imports torch or ray)
import torch  # noqa: E402
from hypothesis import settings  # noqa: E402

torch.set_num_threads(1)
settings.register_profile("seeded", derandomize=True, deadline=None)
settings.load_profile("seeded")


def _give_private_tests_a_seed():
    """Private experiments in this process count their seed as given, so that tests can compare their noise.

    It begins before collection, since modules build experiments. The fixture ``secret_noise`` gives the real default.
    """
    from raysim import Simulation
    from raysim._experiment.secret_noise import is_private

    build = Simulation.__post_init__

    def build_with_seed(self):
        build(self)
        if is_private(self) and getattr(self.seed, "key", None) is None:
            object.__setattr__(self, "seed", int(self.seed))

    Simulation.__post_init__ = build_with_seed
    return build


_BUILD_SIMULATION = _give_private_tests_a_seed()

collect_ignore = ["system/gpu"]  # unless it is named: see its conftest.py


EXTRAS = {
    "accelerate", "aiobotocore", "botocore", "bs4", "datasets", "h5py", "huggingface_hub", "IPython", "ipykernel",
    "jupyter_client", "lightning", "mlflow", "nbclient", "nbformat", "onnx", "onnxruntime", "onnxscript", "optuna",
    "peft", "playwright", "s3fs", "schedulefree", "sphinx", "tensorboard", "tokenizers", "tqdm", "trackio",
    "transformers", "wandb", "zarr",
}  # fmt: skip
"""Packages that tests use, and that the extra ``test`` lacks."""


@pytest.hookimpl(wrapper=True)  # before xdist reads its options
def pytest_cmdline_main(config):
    """Without paths, the tests run in two processes."""
    option = config.option
    if option.numprocesses is None and not (
        option.file_or_dir or option.usepdb or hasattr(config, "workerinput")
    ):
        option.numprocesses = 2
    return (yield)


def _skip_if_an_extra_is_missing(error):
    """In CI all extras are installed, so there the error stands."""
    seen = set()  # a chain of errors can be a circle
    while error is not None and id(error) not in seen and not os.environ.get("CI"):
        seen.add(id(error))
        if isinstance(error, ModuleNotFoundError) and (error.name or "").partition(".")[0] in EXTRAS:
            pytest.skip(f"needs {error.name}: install the extra dev", allow_module_level=True)
        error = error.__cause__ or error.__context__


class _Module(pytest.Module):
    def collect(self):
        try:
            return super().collect()
        except Exception as error:
            _skip_if_an_extra_is_missing(error)
            raise


def pytest_pycollect_makemodule(module_path, parent):
    return _Module.from_parent(parent, path=module_path)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call():
    try:
        return (yield)
    except Exception as error:
        _skip_if_an_extra_is_missing(error)
        raise


pytest_runtest_setup = pytest_runtest_call


def pytest_configure(config):
    """Many tests give all rules the same settings, of which a few rules warn, as ``field_effects`` requires."""
    for reason in (
        "GradAlign takes",
        "MajorityVote.lr sets the steps",
        "clients of .* send",
        "after a client's",
    ):
        config.addinivalue_line("filterwarnings", f"ignore:.* no effect.? {reason}:UserWarning")
    # Ray Tune leaves the logs of interrupted trials to the garbage collector, which may run in any later test.
    config.addinivalue_line("filterwarnings", "ignore:unclosed file .*driver_artifacts:ResourceWarning")


def pytest_collection_finish():
    """Spare the garbage collector what has been imported: it would walk through it again and again."""
    gc.freeze()
    gc.set_threshold(20_000)
    gc.enable()


@pytest.fixture(autouse=True)
def usual_signal_handlers():
    """Ray Tune leaves its handlers behind when a test calls it directly. They would swallow a later test's Ctrl-C."""
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGUSR1)}
    yield
    for number, handler in before.items():
        if signal.getsignal(number) != handler:
            signal.signal(number, handler)


@pytest.fixture(scope="session", autouse=True)
def no_figures():
    """Runs write no figures, which takes longer than most of them; the method that would."""
    from raysim import Result

    draw = Result.save_figures
    with mock.patch.object(Result, "save_figures", return_value=[]):
        yield draw


@pytest.fixture(scope="session", autouse=True)
def no_workers_by_the_clock():
    """On a slow machine, a job would otherwise move to processes that lack the test's patches."""
    with mock.patch("raysim._jobs.local_runner.monotonic", return_value=0.0):
        yield


@pytest.fixture(scope="module")
def unchanged_product(no_figures, no_workers_by_the_clock, allowed_leak):
    """Undoes all that this file changes in raysim, for the mission's tests and the manual's examples."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raysim.Result.save_figures", no_figures)
        patch.setattr("raysim.Simulation.__post_init__", _BUILD_SIMULATION)
        patch.setattr("raysim._jobs.local_runner.monotonic", time.monotonic)
        patch.setattr("raysim.data.common.duplicate_rows._LITTLE", allowed_leak)
        yield


@pytest.fixture
def earlier_patches_ignored():
    """The suite's own patches, such as the one that times imports, would keep every job in this process."""
    from raysim._actors.snapshot import side_effect_guard

    members = side_effect_guard._members_of_libraries
    known = {id(value): value for _, value in members() if callable(value)}
    later = lambda: ((name, value) for name, value in members() if id(value) not in known)
    with mock.patch.object(side_effect_guard, "_members_of_libraries", side_effect=later):
        yield


@pytest.fixture
def secret_noise(monkeypatch):
    """Private experiments that this test builds without a seed draw their key from the operating system."""
    monkeypatch.setattr("raysim.Simulation.__post_init__", _BUILD_SIMULATION)


@pytest.fixture
def figures(no_figures):
    """Runs of this test write their figures."""
    from raysim import Result

    with mock.patch.object(Result, "save_figures", no_figures):
        yield


@pytest.fixture
def blank_figures(monkeypatch):
    """Figures are built but saved as one pixel, for tests of sweeps and probes that do not look at them."""
    from matplotlib.figure import Figure
    from PIL import Image, PngImagePlugin

    def save(_, file, metadata=None, **__):
        info = PngImagePlugin.PngInfo()  # by which raysim knows the figures that it may overwrite
        for key, text in (metadata or {}).items():
            info.add_text(key, str(text))
        Image.new("RGBA", (1, 1)).save(file, "png", pnginfo=info)

    monkeypatch.setattr(Figure, "savefig", save)


@pytest.fixture
def traced(monkeypatch):
    """``torch.compile`` traces its graphs but generates no C++, which takes half a minute for each."""
    monkeypatch.setattr(torch, "compile", functools.partial(torch.compile, backend="aot_eager"))


@pytest.fixture
def closed_port():
    """A port of this test that refuses connections."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound.getsockname()[1]


@pytest.fixture
def own_network():
    """The test and the processes that it starts have a network of their own, with nothing in it but loopback.

    Ray listens on all interfaces unless its node is 127.0.0.1, and several nodes need several addresses.
    """
    libc, new_network, set_flags, up = ctypes.CDLL(None), 0x40000000, 0x8914, 1  # from Linux's headers
    if sys.platform != "linux":
        pytest.skip("needs Linux's network namespaces")
    with open("/proc/thread-self/ns/net") as usual:
        if libc.unshare(new_network):
            pytest.skip("needs a network namespace: run pytest as root or with `unshare -rn`")
        try:
            with socket.socket() as handle:
                fcntl.ioctl(handle, set_flags, struct.pack("16sH22x", b"lo", up))
            yield
        finally:
            assert libc.setns(usual.fileno(), new_network) == 0


@pytest.fixture(scope="session")
def ray_session():
    """A local Ray with four logical CPUs and no GPU."""
    import ray

    from tests.support.shared_ray import start_shared_ray

    start_shared_ray()
    yield
    ray.shutdown()


@pytest.fixture(scope="session", autouse=True)
def allowed_leak():
    """Many tests test on their training data, and count warnings. Yields the share that users get no warning for."""
    from raysim.data.common import duplicate_rows

    share = duplicate_rows._LITTLE
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(duplicate_rows, "_LITTLE", 2.0)
        yield share

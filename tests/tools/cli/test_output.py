"""Commands whose reader goes away, and signals: the run goes on or stops in good order, and its folder says so."""

import errno
import io
import json
import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from raysim._coordinator.listeners import events
from raysim._report.broken_pipe import BrokenPipeSafeStream, ignore_broken_pipes
from raysim._report.events import RoundDone, Warned
from raysim._report.progress import RunProgress
from tests.support.commands import call
from tests.tools.cli.small import THREE_CLIENTS

pytestmark = pytest.mark.slow


@pytest.fixture
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[3]), prepend=os.pathsep)
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    Path("e.yaml").write_text(f"{THREE_CLIENTS}rounds: 40\n")
    return tmp_path


def facts(folder="r"):
    return json.loads((Path(folder) / "run.json").read_text())


def shell(line):
    command = line.replace("raysim", f"{sys.executable} -m raysim._tools.cli")
    return subprocess.run(["bash", "-c", command], capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.parametrize(
    "line",
    [
        "raysim run e.yaml --folder r 2>&1 | true; exit ${PIPESTATUS[0]}",
        "raysim run e.yaml --folder r >&- 2>&-",
    ],
)
def test_a_run_continues_without_a_reader_of_its_output(here, line):
    done = shell(line)
    assert (done.returncode, done.stderr) == (0, "")
    assert (facts()["status"], facts()["round"]) == ("finished", 40)


def test_letters_that_the_terminal_lacks_are_replaced(here, monkeypatch):
    terminal = io.TextIOWrapper(io.BytesIO(), "ascii", write_through=True)
    monkeypatch.setattr(sys, "stdout", terminal)
    assert call("run", "e.yaml", "rounds=1", "--folder", "ünï") == 0
    assert b"?n?" in terminal.buffer.getvalue()
    assert facts("ünï")["status"] == "finished"


@pytest.mark.parametrize("number", [errno.EPIPE, errno.ENOSPC])
def test_a_study_continues_if_its_output_cannot_be_written(here, monkeypatch, number):
    Path("s.yaml").write_text(
        f"{THREE_CLIENTS}rounds: 4\nstudy: {{variants: {{a: {{}}, b: {{local.steps: 2}}}}, seeds: 1}}\n"
    )
    monkeypatch.setattr(sys, "stdout", Broken(number))
    assert call("compare", "s.yaml") == 0
    assert [facts(f"runs/s/{name}-0")["status"] for name in "ab"] == ["finished"] * 2


def test_a_terminated_run_saves_its_state(here):
    """The same for every such signal, as far as it stops the run: see below."""
    command = [
        sys.executable,
        *shlex.split("-m raysim._tools.cli run e.yaml rounds=1000000 --folder r --quiet"),
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            metrics, deadline = Path("r/metrics.jsonl"), time.time() + 60
            while time.time() < deadline and not (metrics.exists() and metrics.read_text().count("\n") > 3):
                time.sleep(0.05)
            process.terminate()
            assert process.wait(60) == 130
        finally:
            process.kill()
    state = facts()
    assert state["status"] == "stopped"
    assert state["round"] > 0
    assert (Path("r/checkpoints") / f"{state['round']:06d}" / "manifest.json").exists()


# ---- the parts -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_the_first_signal_stops_a_run_and_handlers_are_restored(number, request):
    if signal.getsignal(number) == signal.SIG_IGN:  # as under nohup
        signal.signal(number, signal.SIG_DFL)
        request.addfinalizer(lambda: signal.signal(number, signal.SIG_IGN))
    before, stopped = {n: signal.getsignal(n) for n in events.ENDING_SIGNALS}, []
    with events.stop_gracefully_on_signal(lambda: stopped.append(1)):
        os.kill(os.getpid(), number)
        assert stopped == [1]
        assert {
            n: signal.getsignal(n) for n in events.ENDING_SIGNALS
        } == before  # the next one is the usual one
    assert {n: signal.getsignal(n) for n in events.ENDING_SIGNALS} == before


def test_ignored_and_handled_signals_stay_as_they_are():
    seen = []
    own = lambda *_: seen.append("own")
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN), signal.signal(signal.SIGTERM, own)
    try:
        with events.stop_gracefully_on_signal(lambda: seen.append("stopped")):
            os.kill(os.getpid(), signal.SIGHUP)
            os.kill(os.getpid(), signal.SIGTERM)
        assert seen == ["own"]
    finally:
        signal.signal(signal.SIGHUP, before[0])
        signal.signal(signal.SIGTERM, before[1])


class Broken(io.StringIO):
    """A stream that fails after its first words, by default because its reader is gone."""

    def __init__(self, number=errno.EPIPE):
        super().__init__()
        self.number = number

    def write(self, text):
        if self.getvalue():
            raise OSError(self.number, os.strerror(self.number))
        return super().write(text)


def test_progress_continues_without_a_reader(monkeypatch):
    stream = Broken()
    monkeypatch.setattr(sys, "stdout", stream)
    bar = RunProgress(20, shown=True)
    for round in range(1, 21):
        bar.on_event(RoundDone(round, client_updates=round, seconds=float(round)))
    bar.on_event(Warned("careful"))
    assert stream.getvalue().startswith("round 1/20")


def test_streams_are_restored_even_if_closed(monkeypatch):
    stream = io.StringIO()
    monkeypatch.setattr(sys, "stdout", stream)
    monkeypatch.setattr(sys, "stderr", None)
    with ignore_broken_pipes():
        assert isinstance(sys.stdout, BrokenPipeSafeStream)
        print("a")
        stream.close()
        print("b")
    assert sys.stdout is stream

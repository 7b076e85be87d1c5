"""One module times, starts processes and measures memory for all benchmarks; ``raysim bench`` reaches them."""

import os
import re
from unittest import mock

import pytest
import torch

from raysim._report.events import RoundDone
from raysim._tools.bench import decoder_model_timing, large_models, timing_helpers
from raysim._tools.cli.describe_doctor_bench import BENCHMARKS
from tests.support.commands import call
from tests.support.processes import alive, until

on_linux = pytest.mark.skipif(not timing_helpers.HAS_COUNTERS, reason="needs Linux's counters of memory")


def test_rounds_are_compared_in_pairs_after_the_warm_up():
    timer = timing_helpers.RoundTimer(iter([1, 3, 20, 8]).__next__, lambda: 1, warm=1)
    for total in (100, 101, 103, 107):
        timer(mock.Mock(RoundDone, seconds=total))
        timer(object())
    assert timer.seconds == [100, 1, 2, 4]
    assert (timer.median(), timer.reference_median()) == (2, 8)
    assert (timer.speedup(), timer.speedup(1)) == (3, 0.5)


TWO_PROCESSES = """
import mmap, os, time
file = os.memfd_create("shared")
os.ftruncate(file, 60_000_000)
shared = mmap.mmap(file, 0)
child = os.fork()
private = b"x" * 60_000_000
shared[:] = private
time.sleep(2)  # descendants are looked for once a second
if child:
    os.wait()
    print("{}", flush=True)
"""


@pytest.mark.slow
@on_linux
@pytest.mark.skipif(
    not hasattr(os, "memfd_create"), reason="this build of Python has no shared memory without names"
)
def test_the_peak_has_all_processes_and_their_shared_memory_once(monkeypatch):
    monkeypatch.setattr(timing_helpers, "SAMPLES_PER_SECOND", 10)
    measured = timing_helpers.run_python(["-c", TWO_PROCESSES], with_memory=True)
    assert measured.result() == {}
    assert 180e6 < measured.peak.total < 230e6
    assert 60e6 < measured.peak.ray < 80e6


@pytest.mark.slow
def test_a_limit_ends_all_processes_and_keeps_their_results():
    program = (
        "import json, os, time; pid = os.fork(); pid and print(json.dumps({'pid': pid})); time.sleep(60)"
    )
    measured = timing_helpers.run_python(["-Suc", program], limit=2)
    assert measured.exit_code is None
    [row] = measured.rows()
    until(lambda: not alive(row["pid"]), seconds=20)


def test_a_call_returns_its_result_or_its_error():
    assert timing_helpers.call_in_process("json", "loads", '{"it\'s": 1}')[0] == {"it's": 1}
    with pytest.raises(RuntimeError, match="JSONDecodeError"):
        timing_helpers.call_in_process("json", "loads", "")


@pytest.mark.slow
@pytest.mark.parametrize("name", BENCHMARKS)
def test_a_benchmark_has_its_own_options(name, capsys):
    assert call("bench", name, "--help") == 0
    assert f"raysim bench {name} [-h]" in capsys.readouterr().out
    assert call("bench", name, "--unknown") == 2
    assert call("bench", "--json", "b.json", name) != 0
    assert "after its name" in capsys.readouterr().err


@pytest.mark.parametrize("words", [(), ("mlp",), ("drawn", "7")])
def test_other_words_get_the_names_of_the_benchmarks(words, capsys):
    assert call("bench", *words) == 2
    assert "networks, gpu, large or decoder" in " ".join(capsys.readouterr().err.split())


def in_this_process(module, monkeypatch):
    def called(name, function, *arguments):
        assert name == module.__name__
        return getattr(module, function)(*arguments), timing_helpers.ProcessMemory(2 * 10**9)

    monkeypatch.setattr(module, "call_in_process", called)


@on_linux
def test_the_table_of_large_models(monkeypatch, capsys):
    in_this_process(large_models, monkeypatch)
    monkeypatch.setattr(large_models, "WIDTHS", (4, 4, 3))
    assert call("bench", "large", "perceptron", "--ways", "hand", "0", "--rounds=2", "--form", "loop") == 0
    table = capsys.readouterr().out
    assert "| perceptron | loop by hand |  | 2.00 |" in table
    assert "| perceptron | raysim, in process | loop | 2.00 |" in table


def test_the_table_of_the_decoder(monkeypatch, capsys):
    in_this_process(decoder_model_timing, monkeypatch)
    model = decoder_model_timing.Decoder(width=8, depth=1, hidden=8)
    for name, value in {"MODEL": model, "VOCABULARY": 9, "LENGTH": 8, "SHARD": 99}.items():
        monkeypatch.setattr(decoder_model_timing, name, value)
    with torch.random.fork_rng(devices=[]):
        assert call("bench", "decoder", "alone", "--shards", "2", "--rounds", "2", "--no-folder") == 0
    assert re.findall(r"\| alone \| 198 \| (\w+) \|", capsys.readouterr().out) == ["hand", "raysim"]

"""The user's code in every kind of process: it is the job's version, and behaves as in plain Python."""

import gzip

import pytest

from tests.actors.snapshot.scripts import python

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
START = """
import logging, os, pathlib, sys
import numpy as np, pytest
import raysim as rs
from raysim._actors.cluster import placement_groups
from raysim._jobs import hardware_choice, local_time_and_memory
import mine

def write(rows, late):
    x = np.random.default_rng(0).normal(size=(rows, 2)).astype("f")
    y = np.arange(rows) % 2
    np.savez("rows.npz", x_train=x, y_train=y, x_test=-x, y_test=y)
    pathlib.Path("project/late.py").write_text(f"C = {late}")

def edit_at_start(*arguments, choose=hardware_choice._with_limit):
    write(30, 0)
    return choose(*arguments)

def require(table, seen=11111):
    assert set(table.train_seen.dropna()) == {seen} and set(table.train_rows.dropna()) == {20}, table.T

def sweep(rates, **options):
    write(20, 1000)
    return rs.tuning.sweep(sim, {"local.train.lr": rates}, fresh=True, **options)

def require_short(text):
    assert 'mine.py", line' in text, text
    assert "a bad rate" in text
    assert text.count("Traceback") == text.count("File ") == 1, text

if sys.argv[1] != "local":
    placement_groups.connect(rs.Placement())
hardware_choice._with_limit = edit_at_start
logging.basicConfig(level=logging.INFO)
mine.SCALE, mine.config.OPTIONS["a"], mine.config.Defaults.b, os.environ["MY_SETTING"] = 1, 10, 100, "10000"
write(20, 1000)
sim = rs.Simulation(
    data=rs.data.Npz("rows.npz"), partition=rs.partitions.IID(clients=1), model=rs.models.Linear(),
    local=rs.Local(train=mine.train, batch_size=8), rounds=2, evaluation=rs.Evaluation(validation=0),
)
"""
WAYS = {
    "local": """
rs._core.user_code.import_paths.is_command = lambda: True  # a program's open files would keep the job in its process
hardware_choice.usable_cores = lambda: 2
hardware_choice.estimate_local_capacity = lambda *_: local_time_and_memory.LocalCapacity(seconds=100, processes=1)
found = sweep([0.1, 2])
require(found.trials())
require_short(found.failed[0].error)
with pytest.raises(SystemExit, match="my reason"):
    sweep([3, 2])
""",
    "actors": """
sim = sim.replaced({"placement.actors": 1})
require(sim.run(None).metrics)
assert "trained" in "".join(file.read_text() for file in pathlib.Path().glob("log-*.txt"))
mine.SCALE = 0
del os.environ["MY_SETTING"]
require(sim.run(None).metrics, 1110)
with pytest.raises(SystemExit, match="my reason"):
    sim.replaced({"local.train.lr": 3}).run(None)
""",
    "workers": """
sim = sim.replaced({"placement.address": "auto"})
variants = {"a": sim, "b": sim.replaced({"local.train.lr": 2}), "c": sim.replaced({"local.train.lr": 3})}
lines = []
with pytest.raises(SystemExit, match="my reason"):
    rs.Study("s", variants, seeds=1, concurrent=1).run("out", tell=lines.append)
require(rs.Result.read("out/a-0").metrics)
require_short("".join(lines))
""",
}


@pytest.mark.parametrize("way", WAYS)
def test_other_processes_are_like_the_script(way, tmp_path):
    (tmp_path / "script.py").write_text(START + WAYS[way])
    done = python(tmp_path, "script.py", way)
    assert done.returncode == 0, done.stderr[-5000:]
    logs = [file for file in tmp_path.glob("log-*.txt") if file.read_text()]
    calls = sum(file.read_text().count("trained") for file in logs)
    assert done.stdout.count("trained\n") == done.stderr.count("logged") == calls >= 2
    for file in logs:
        assert file.with_suffix(".exit").exists()
        assert gzip.decompress(file.with_suffix(".gz").read_bytes()) == file.read_bytes()
    for text in ("unclosed", "cannot be sent", "changed during", "lost", "Traceback"):
        assert text not in done.stderr


def test_the_command_flushes_files_and_shows_a_short_error(tmp_path):
    (tmp_path / "rule.py").write_text(
        "import torch, raysim as rs\nLOG = open('log', 'w')\nclass Mine(rs.rules.Averaging):\n"
        "    def round(self, server, clients):\n        LOG.write('called')\n        1 / 0\n"
    )
    (tmp_path / "e.yaml").write_text(
        "data: Digits\npartition: {name: IID, clients: 2}\nmodel: Linear\nrounds: 1\nrule: 'rule:Mine'\n"
        "local: {optimizer: {name: SGD, lr: 0.1}, steps: 1}\n"
    )
    done = python(tmp_path, "-m", "raysim", "run", "e.yaml")
    assert done.returncode == 1
    assert done.stderr.count('File "') == done.stderr.count('rule.py", line 6') == 1, done.stderr
    assert "called" in (tmp_path / "log").read_text()

"""Figures in the page: what there is of a folder, what is drawn, and what is refused."""

import asyncio
import importlib
import json
import os
import subprocess
import sys
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace
from xml.etree import ElementTree

import pandas as pd
import pytest
import torch
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

import raysim as rs
from raysim._core.plugin import ConfigError
from raysim._tools.web import draw_figures, figure_routes
from raysim._tools.web.helper_process import HelperProcess
from raysim._tools.web.index.run_index import RunIndex
from raysim._tools.web.server_state import SITE, ServerState
from tests.support.experiments import digits
from tests.tuning.fakes import EXPERIMENT, laws
from tests.tuning.parts import LR, tiny

pytestmark = pytest.mark.slow

HOSTILE = "<img src=x onerror=alert(1)>--><svg onload=alert(2)>&lt;]]>\"' $\\foo$ $x"
TEXT = """
partition: {name: IID, clients: 4}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1}
rounds: 1
"""
SHAPES = {"svg", "defs", "style", "g", "path", "use", "clipPath", "rect", "image"}


class Here:
    """Stands for the process beside the server: calls functions in this one, with the same JSON."""

    def __init__(self):
        self.calls = []

    async def call(self, function, *arguments, seconds):
        self.calls.append(function.rpartition(":")[2])
        module, _, name = function.partition(":")
        found = getattr(importlib.import_module(module), name)
        try:
            return json.loads(json.dumps(await asyncio.to_thread(found, *arguments)))
        except ValueError as error:
            raise ConfigError(str(error)) from None

    async def close(self):
        pass


@pytest.fixture
def here(monkeypatch):
    monkeypatch.setattr(figure_routes, "HelperProcess", Here)


@asynccontextmanager
async def served(root):
    """A browser that asks a server for answers: status, kind of content and text."""
    app = web.Application()
    app[SITE] = ServerState(root, RunIndex(root))
    app.cleanup_ctx.append(figure_routes.draw)
    app.add_routes(figure_routes.ROUTES)
    async with TestClient(TestServer(app, host="127.0.0.1")) as browser:

        async def ask(address, **query):
            answer = await browser.get(f"/api/{address}", params=query)
            return answer.status, answer.content_type, (await answer.read()).decode(errors="replace")

        ask.app = app
        yield ask


def asked(root, *questions):
    """The answers to several questions, one after the other."""

    async def ask_all():
        async with served(root) as ask:
            return [await ask(address, **query) for address, query in questions]

    return asyncio.run(ask_all())


def kinds_of(root, path):
    [(status, _, text)] = asked(root, ("pictures", {"path": path}))
    assert status == 200
    assert all(entry["title"] for entry in json.loads(text))
    return [entry["kind"] for entry in json.loads(text)]


def drawn(answer):
    """The elements of a picture that is SVG and holds nothing that could run, or lead elsewhere."""
    status, kind, text = answer
    assert (status, kind) == (200, "image/svg+xml"), text
    elements = list(ElementTree.fromstring(text).iter())
    assert {e.tag.rpartition("}")[2] for e in elements} <= SHAPES
    for element in elements:
        for name, value in element.attrib.items():
            assert not name.lower().startswith("on")
            assert "href" not in name or value.startswith(("#", "data:image/png;base64,"))
    return elements


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    """Runs with everything that can be drawn, and with next to nothing."""
    root = tmp_path_factory.mktemp("served").resolve()
    devices = rs.Devices(step_seconds=0.1, speed=rs.devices.LogNormal(), up=1e6)
    gossip = rs.rules.Gossip(topology=rs.topologies.Ring())
    evaluation = rs.Evaluation(test=0.3)
    fields = {
        "rule": gossip,
        "cohort": None,
        "devices": devices,
        "evaluation": evaluation,
        "record": "clients",
    }
    digits(rounds=1, **fields).run(root / HOSTILE)
    digits(rounds=1).run(root / "plain")
    return root


def test_kinds_of_figures(root):
    assert kinds_of(root, "plain") == ["partition"]
    assert kinds_of(root, HOSTILE) == ["partition", "topology", "devices", "clock", "clients", "round"]
    assert kinds_of(root, "") == kinds_of(root, "nothing") == []
    assert kinds_of(f"file://{root}", "plain") == ["partition"]
    assert asked(root, ("pictures", {"path": "../x"}))[0][0] == 400


def test_all_figures_of_a_run_with_a_hostile_name(root, here):
    kinds = kinds_of(root, HOSTILE)
    for answer in asked(root, *[("picture", {"path": HOSTILE, "kind": kind}) for kind in kinds]):
        assert len(drawn(answer)) > 100
    for answer in asked(f"file://{root}", *[("picture", {"path": "plain", "kind": "partition"})]):
        drawn(answer)


def test_the_metric_of_results_per_client(root, here):
    ask = lambda **more: ("picture", {"path": HOSTILE, "kind": "clients", **more})
    usual, accuracy, other, url = [
        *asked(root, ask(), ask(metric="accuracy"), ask(metric="f1")),
        *asked(f"file://{root}", ask()),
    ]
    assert usual == accuracy == url
    assert other[0] == 422
    assert "No client's f1 was measured" in other[2]


def test_unknown_figures_are_refused_with_the_known_ones(root, here):
    for kind in ("topology", "clients", "sweep", "nonsense", ""):
        [(status, _, text)] = asked(root, ("picture", {"path": "plain", "kind": kind}))
        assert status == 404
        assert "Known: partition" in text


def test_links_in_a_runs_folder_are_not_followed(root, tmp_path):
    (tmp_path / "run").mkdir()
    for name in ("experiment.yaml", "clients.parquet", "regimes.png", "regimes.csv", "regimes.json"):
        (tmp_path / "run" / name).symlink_to(root / "plain" / "experiment.yaml")
    assert kinds_of(tmp_path.resolve(), "run") == []


# ---- code of somebody's own ---

MODULE = """
from pathlib import Path
Path({ran!r}).write_text("ran")
from raysim.models import Linear
from raysim.data import Digits
class Net(Linear): pass
class Mine(Digits): pass
"""


@pytest.fixture
def own(root, tmp_path):
    """A served folder where an experiment names a module that leaves a file when it runs; and that file."""
    (tmp_path / "mine_to_draw.py").write_text(MODULE.format(ran=str(tmp_path / "ran")))
    text = (root / HOSTILE / "experiment.yaml").read_text()
    for name, old, new in (("model", "name: MLP", "Net"), ("data", "name: Digits", "Mine")):
        (tmp_path / name).mkdir()
        assert old in text
        changed = text.replace(old, f"name: mine_to_draw:{new}")
        head = f"# Own code: {name} = mine_to_draw.{new} code:00\n# Imported from: {tmp_path}\n"
        (tmp_path / name / "experiment.yaml").write_text(head + changed)
    return tmp_path.resolve(), tmp_path / "ran"


def test_drawing_runs_no_code_of_the_user(own, here):
    served, ran = own
    kinds = kinds_of(served, "data")
    for answer in asked(served, *[("picture", {"path": "data", "kind": kind}) for kind in kinds]):
        assert answer[0] == 422
        assert "is code, which the page does not run. Draw this in a terminal: raysim plot --" in answer[2]
    assert kinds == ["partition", "topology", "devices", "clock"]
    assert not ran.exists()


def test_figures_that_do_not_need_the_users_code(own, here):
    served, ran = own
    ask = lambda kind: ("picture", {"path": "model", "kind": kind})
    partition, topology, devices, clock = asked(
        served, *map(ask, ("partition", "topology", "devices", "clock"))
    )
    for answer in (partition, topology, devices):
        drawn(answer)
    assert clock[0] == 422
    assert f"raysim plot --clock {served}/model" in clock[2]
    assert not ran.exists()


def test_figures_of_a_run_with_a_network_from_a_notebook(tmp_path, here):
    network = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))
    digits(model=network, rounds=1, devices=rs.Devices()).run(tmp_path / "run")
    assert (tmp_path / "run/experiment.yaml").read_text().count("exists in Python only")
    ask = lambda kind: ("picture", {"path": "run", "kind": kind})
    partition, devices, clock = asked(tmp_path.resolve(), *map(ask, ("partition", "devices", "clock")))
    drawn(partition)
    drawn(devices)
    assert clock[0] == 422
    assert "exists in Python only" in clock[2]


# ---- data that load themselves ---


@pytest.mark.parametrize(
    "data",
    [
        "{name: CIFAR10, root: ROOT/fetched, download: true}",
        "{name: MNIST, root: ROOT/fetched, download: true}",
        "{name: OnDisk, x_train: ROOT/x.parquet, y_train: ROOT/x.parquet, x_test: ROOT/x.parquet, "
        "y_test: ROOT/x.parquet, x: [x], y: y}",
        "{name: HuggingFace, hub: nobody/nothing, x: x, y: y}",
    ],
)
def test_drawing_neither_writes_nor_downloads_files(data, tmp_path, here, monkeypatch):
    monkeypatch.setenv("RAYSIM_DATA_CACHE", str(tmp_path / "copies"))
    allowed = []

    def look_up(host, port, *_, **__):
        """Raises Python's audit event as the real one does, but a download could not leave this process."""
        sys.audit("socket.getaddrinfo", host, port, 0, 0, 0)
        allowed.append(host)
        raise OSError("no network")

    monkeypatch.setattr("socket.getaddrinfo", look_up)
    pd.DataFrame({"x": [0.0, 1.0] * 20, "y": [0, 1] * 20}).to_parquet(tmp_path / "x.parquet")
    (tmp_path / "run").mkdir()
    text = f"{TEXT}data: {data.replace('ROOT', str(tmp_path))}\n"
    (tmp_path / "run" / "experiment.yaml").write_text(text)
    before = sorted(tmp_path.rglob("*"))
    [(status, _, said)] = asked(tmp_path.resolve(), ("picture", {"path": "run", "kind": "partition"}))
    assert status == 422
    assert "write or download files. Draw this in a terminal: raysim plot" in said
    assert sorted(tmp_path.rglob("*")) == before
    assert not allowed


# ---- sweeps and probes ---


def test_the_figures_of_a_sweep(tmp_path, here):
    over = {LR: [0.01, 0.1, 1e20], "local.steps": [1, 2], "local.batch_size": [4, 8]}
    rs.tuning.sweep(tiny(rounds=1), over, folder=tmp_path / "s")
    rs.tuning.sweep(tiny(rounds=1), {LR: [0.01, 0.1]}, folder=tmp_path / "few")
    root = tmp_path.resolve()
    assert kinds_of(root, "s") == ["sweep", "parallel"]
    assert kinds_of(root, "few") == ["sweep"]
    for figure in asked(root, *[("picture", {"path": "s", "kind": kind}) for kind in ("sweep", "parallel")]):
        drawn(figure)


def test_the_figure_of_a_probe_of_regimes(tmp_path, monkeypatch):
    laws(monkeypatch, lambda s: 20 * (1 + 8 / s.local.batch_size) / s.local.optimizer.lr**0.1)
    rs.tuning.Regimes.from_yaml(EXPERIMENT, ["regimes.values=[1,4,16]"]).run(None, tmp_path / "p")
    root = tmp_path.resolve()
    assert kinds_of(root, "p") == ["regimes"]
    [picture] = asked(root, ("picture", {"path": "p", "kind": "regimes"}))
    assert picture[:2] == (200, "image/png")


# ---- one after the other, and kept ---


def test_figures_are_cached_until_their_files_change(root, here, tmp_path):
    run = tmp_path / "run"
    run.mkdir()
    (run / "experiment.yaml").write_text((root / "plain/experiment.yaml").read_text())

    async def look():
        async with served(tmp_path.resolve()) as ask:
            question = {"path": "run", "kind": "partition"}
            several = await asyncio.gather(*[ask("picture", **question) for _ in range(5)])
            assert len(set(several)) == 1
            (run / "metrics.jsonl").write_text("a run that goes on writes there")
            assert await ask("picture", **question) == several[0]
            assert ask.app[figure_routes.DRAWINGS].process.calls == ["draw"]
            text = (run / "experiment.yaml").read_text()
            (run / "experiment.yaml").write_text(text.replace("clients: 30", "clients: 20"))
            assert await ask("picture", **question) != several[0]
            assert ask.app[figure_routes.DRAWINGS].process.calls == ["draw"] * 2

    asyncio.run(look())


def echo(word):
    """Stands for a picture."""
    if word == "no":
        raise ValueError("refused")
    return word


def test_the_cache_of_figures_is_limited(here, monkeypatch):
    monkeypatch.setattr(figure_routes, "KEPT", (3, 100))

    async def look():
        drawings = figure_routes.CachedFigureRenderer()
        calls = drawings.process.calls
        ask = lambda word, files=None, wanted=True: drawings.ask(
            echo, word, files=files or {}, wanted=lambda: wanted
        )
        for _ in range(2):
            with pytest.raises(ConfigError, match="refused"):
                await ask("no")
        assert len(calls) == 1
        later = time.monotonic() + 2 * figure_routes.REFUSED
        monkeypatch.setattr(figure_routes, "time", SimpleNamespace(monotonic=lambda: later))
        with pytest.raises(ConfigError, match="refused"):
            await ask("no")
        assert len(calls) == 2
        for word in "abcabcd":
            assert await ask(word, {"file": 1}) == word
        assert len(calls) == 2 + 4
        await ask("b", {"file": 1})
        assert len(calls) == 6
        await ask("a", {"file": 1})  # the oldest had to go
        assert len(calls) == 7
        await ask("x" * 99, {"file": 1})
        await ask("a", {"file": 1})
        assert len(calls) == 9
        with pytest.raises(ConfigError, match="cancelled"):
            await ask("e", wanted=False)
        assert len(calls) == 9

    asyncio.run(look())


def test_a_slow_figure_is_given_up_and_the_next_one_drawn(root, monkeypatch):
    monkeypatch.setattr(figure_routes, "PATIENCE", 0.05)
    monkeypatch.setattr(figure_routes, "REFUSED", 0.0)
    question = ("picture", {"path": "plain", "kind": "partition"})

    async def look():
        async with served(root) as ask:
            status, _, text = await ask(question[0], **question[1])
            assert status == 422
            assert "too long" in text
            monkeypatch.setattr(figure_routes, "PATIENCE", 100.0)
            drawn(await ask(question[0], **question[1]))

    asyncio.run(look())


def test_figures_get_their_share_of_a_busy_machine():
    async def niceness(process):
        try:
            return await process.call("os:nice", 0)
        finally:
            await process.close()

    assert asyncio.run(niceness(HelperProcess())) == os.nice(0)


def test_the_server_does_not_import_torch_or_matplotlib():
    heavy = "{'torch', 'pandas', 'matplotlib', 'ray'}"
    code = f"import sys, raysim._tools.web.figure_routes; print({heavy} & set(sys.modules) or 'none')"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "none"


def test_very_large_figures_are_rasterised(monkeypatch):
    from raysim._report.notebook_figure import Figure

    figure = Figure()
    figure.subplots().plot(range(3000), "o")
    shapes = draw_figures._render_compact_svg(figure)
    monkeypatch.setattr(draw_figures, "LARGEST", 50_000)
    assert shapes.count("<use") > 3000
    pixels = draw_figures._render_compact_svg(figure)
    assert pixels.count("<image") == 1
    assert len(pixels) < len(shapes) / 4

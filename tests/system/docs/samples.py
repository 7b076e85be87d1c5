"""Small files of each kind for the examples of several pages, and experiments made from a page's YAML."""

import itertools
import json

import numpy as np
from PIL import Image

import raysim as rs
from raysim._experiment import config
from tests.system.docs import DOCS, blocks


def write_femnist(folder, writers=40, each=10):
    """LEAF's files: digits that are columns of ink, black on white."""
    drawing = lambda label: [0.0 if i % 28 // 2 == label % 14 else 1.0 for i in range(784)]
    labels = [(7 * i) % 62 for i in range(writers * each)]
    users = [f"f{w:04}" for w in range(writers)]
    data = {
        user: {"x": [drawing(label) for label in mine], "y": mine}
        for user, mine in zip(users, np.reshape(labels, (writers, each)).tolist(), strict=True)
    }
    for part in ("train", "test"):
        inner = folder / "leaf/data/femnist/data" / part
        inner.mkdir(parents=True)
        tree = {"users": users, "num_samples": [each] * writers, "user_data": data}
        (inner / "all_data_0.json").write_text(json.dumps(tree))


def write_photos(folder):
    """Two people's pictures of light and dark things."""
    for part, person, kind, i in itertools.product(
        ("train", "test"), ("ann", "bo"), ("dark", "light"), range(6)
    ):
        inner = folder / "photos" / part / person / kind
        inner.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (80, 60), (20 * i + 130 * (kind == "light"),) * 3).save(inner / f"{i}.png")


def write_play(folder):
    """A hundred and twenty speakers who count."""
    speech = "one two three four five six seven eight nine ten " * 8
    (folder / "tinyshakespeare.txt").write_text("\n\n".join(f"SPEAKER {i}:\n{speech}" for i in range(120)))


def page_text(page):
    return (DOCS / f"{page}.md").read_text(encoding="utf-8")


def with_fragments(page, simulation, word=""):
    """The experiment with the fields of each of the page's YAML blocks that has this word."""
    found = [block.code for block in blocks(page_text(page), "yaml") if word in block.code and not block.file]
    assert found
    return [simulation.replaced(config.read(code)) for code in found]


def learns(simulation: rs.Simulation):
    """Run an experiment, assert that its loss falls, and return the result."""
    result = simulation.run(None)
    assert result.status == "finished"
    assert result.metrics["loss"].iloc[-1] < result.metrics["loss"].iloc[0]
    return result

"""The law of pairs: beside any other option of a study, each option changes what it changes alone, or is refused.

Options go through the command. Only the last step of drawing is replaced, by a list of what the figure holds.
"""

import contextlib
import functools
import io
import itertools
import re
import sys
import tempfile
from pathlib import Path
from unittest import mock

import pytest

import raysim as rs
from raysim._jobs.study.study_tables import StudyTables
from raysim._report.notebook_figure import Figure
from raysim._tools.cli import app

TEXT = """
data: Digits
partition: {name: Dirichlet, clients: 4, alpha: 1.0}
model: Linear
local: {optimizer: {name: SGD, lr: 2.5}, steps: 3, batch_size: 8}
evaluation: {validation: 0.1}
rounds: 6
study: {seeds: 2, variants: {a: {}, b: {local.steps: 6}}}
"""
TRAINING = {
    "conditions": "study.conditions={few: {cohort: 2}, all: {}}",
    "axes": "study.conditions={size: {few: {cohort: 2}, all: {}}, skew: {low: {partition.alpha: 3}}}",
    "additions": "study.conditions={plain: {}, flipped: {uplink: [{name: SignFlip, hostile: 0.25}, ...]}}",
    "compressed": "study.variants.b.uplink=[..., {name: TopK, fraction: 0.5}]",
    "tune": "study.tune={search: random, over: {local.optimizer.lr: [1.5, 3.0]}}",
    "budget": "study.budget={client_updates: 10}",
    "target": "study.target={accuracy: 0.3}",
    "window": "study.at={last: 2}",
    "best": "study.at=best",
}
OPTIONS = TRAINING | {
    "seeds": "--seeds=3",
    "ablations": "study.ablations={of: b, variants: {small: {local.batch_size: 2}}}",
    "sensitivity": "study.sensitivity={of: a, over: {local.batch_size: [4]}}",
    "baseline": "study.baseline=b",
    "columns": "study.columns=[bits_down]",
    "transpose": "study.transpose=true",
    "plot": "study.plot={metric: accuracy, against: client_updates}",
    "metric": "--metric=train_loss",
    "against": "--against=bits_down",
    "ylim": "--ylim=0.1,50",
    "xscale": "--xscale=log",
    "labels": "--label=A --label=B",
    "title": "--title=T",
    "width": "--width=4in",
    "paper": "--out=OUT/",
}
REPLACE = [
    {"conditions", "axes", "additions"},
    {"window", "best"},
    {"plot", "metric"},
]  # values of one option
PAIRS = [
    pair for pair in itertools.combinations(OPTIONS, 2) if not any(set(pair) <= each for each in REPLACE)
]


def list_content(figure, file, **_):
    content = [round(figure.get_figwidth(), 2), figure.get_suptitle()]
    content += [text.get_text() for legend in figure.legends for text in legend.get_texts()]
    for panel in figure.axes:
        content += [panel.get_xlabel(), panel.get_ylabel(), panel.get_ylim(), panel.get_xscale()]
        content += [
            *(line.get_xydata().tolist() for line in panel.lines),
            *(t.get_text() for t in panel.texts),
        ]
    (file.write if hasattr(file, "write") else Path(file).write_bytes)(repr(content).encode())


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    folder = tmp_path_factory.mktemp("options")
    (folder / "s.yaml").write_text(TEXT)
    return folder


@functools.cache
def outcome(root, *names):
    """The cells of the tables and the content of the figures, without titles, notes and times; None if refused."""
    words = [word for name in names for word in re.split(" (?=--)", OPTIONS[name])]
    runs = root / "-".join(["runs", *(name for name in names if name in TRAINING)])
    out = Path(tempfile.mkdtemp(dir=root))
    words = [word.replace("OUT", str(out)) for word in ("--out=OUT/figure.pdf", *words)]
    with (
        contextlib.redirect_stdout(io.StringIO()) as printed,
        mock.patch.object(Figure, "savefig", list_content),
        mock.patch.dict("os.environ", COLUMNS="400"),
    ):
        try:
            app(
                ["compare", str(root / "s.yaml"), *words, "--details", "--folder", str(runs)],
                standalone_mode=False,
            )
        except rs.ConfigError as error:
            print(names, "refused:", error, file=sys.stderr)
            return None
    text = "".join(file.read_text() for file in sorted(out.glob("*.md"))) or printed.getvalue()
    rows = [
        re.sub(r"[\d.]+ m?s\b| ", "", line) for line in text.splitlines() if line.startswith(("|", "│", "┃"))
    ]
    return {"tables": rows, "figures": [file.read_bytes() for file in sorted(out.glob("*.pdf"))]}


def dropped(root, *pair):
    both = outcome(root, *pair)
    for option, other in itertools.permutations(pair) if both else ():
        parts = [part for part in both if outcome(root, option)[part] != outcome(root)[part]]
        assert parts, f"{option} changes nothing by itself"
        yield from (f"{option} in {part}" for part in parts if both[part] == outcome(root, other)[part])


@pytest.mark.sample(6)
@pytest.mark.parametrize("pair", PAIRS, ids="-".join)
def test_no_option_is_dropped(pair, root):
    assert not list(dropped(root, *pair))


def test_a_planted_fault_is_found(tmp_path, monkeypatch):
    (tmp_path / "s.yaml").write_text(TEXT)
    monkeypatch.setattr(StudyTables, "_two_way_columns", StudyTables.metrics)
    assert list(dropped(tmp_path, "conditions", "columns")) == ["columns in tables"]

"""The law of pairs: beside another option of a study, each option changes what it changes alone.

Options go through the command. Only the last step of drawing is replaced, by a list of what the figure holds.
"""

import contextlib
import functools
import io
import itertools
import re
import tempfile
from pathlib import Path
from unittest import mock

import pytest
from matplotlib.figure import Figure

from tests.support.commands import call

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
PAIRS = [
    ("conditions", "ablations"),
    ("conditions", "baseline"),
    ("conditions", "title"),
    ("axes", "transpose"),
    ("axes", "window"),
    ("axes", "xscale"),
    ("axes", "metric"),
    ("additions", "compressed"),
    ("tune", "best"),
    ("tune", "sensitivity"),
    ("tune", "seeds"),
    ("budget", "ablations"),
    ("budget", "target"),
    ("target", "window"),
    ("target", "columns"),
    ("plot", "against"),
    ("plot", "ylim"),
    ("transpose", "paper"),
    ("width", "paper"),
    ("labels", "paper"),
]
REFUSED = {
    ("conditions", "ylim"): "drawn as heat maps",
    ("conditions", "labels"): "drawn as heat maps",
    ("target", "best"): "may end a run before its study.target",
}
"""The pairs that a study refuses, with words of its message."""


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
    """The cells of the tables and the content of the figures, without titles, notes and times; or the refusal."""
    words = [word for name in names for word in re.split(" (?=--)", OPTIONS[name])]
    runs = root / "-".join(["runs", *(name for name in names if name in TRAINING)])
    out = Path(tempfile.mkdtemp(dir=root))
    words = [word.replace("OUT", str(out)) for word in ("--out=OUT/figure.pdf", *words)]
    with (
        contextlib.redirect_stdout(io.StringIO()) as printed,
        contextlib.redirect_stderr(io.StringIO()) as error,
        mock.patch.object(Figure, "savefig", list_content),
        mock.patch.dict("os.environ", COLUMNS="400"),
    ):
        if call("compare", str(root / "s.yaml"), *words, "--details", "--folder", str(runs)):
            return {"refused": error.getvalue()}
    text = "".join(file.read_text() for file in sorted(out.glob("*.md"))) or printed.getvalue()
    rows = [
        re.sub(r"[\d.]+ m?s\b| ", "", line) for line in text.splitlines() if line.startswith(("|", "│", "┃"))
    ]
    return {"tables": rows, "figures": [file.read_bytes() for file in sorted(out.glob("*.pdf"))]}


def test_the_pairs_cover_every_option():
    assert set(itertools.chain(*PAIRS)) == set(OPTIONS)


@pytest.mark.slow
@pytest.mark.parametrize("pair", PAIRS, ids="-".join)
def test_no_option_is_dropped(pair, root):
    both = outcome(root, *pair)
    assert "refused" not in both | outcome(root, pair[0]) | outcome(root, pair[1])
    for option, other in itertools.permutations(pair):
        parts = [part for part in both if outcome(root, option)[part] != outcome(root)[part]]
        assert parts, f"{option} changes nothing by itself"
        assert [part for part in parts if both[part] == outcome(root, other)[part]] == [], option


@pytest.mark.slow
@pytest.mark.parametrize("pair", REFUSED, ids="-".join)
def test_options_that_exclude_each_other_are_refused(pair, root):
    assert REFUSED[pair] in outcome(root, *pair)["refused"]

"""raysim new proposes a language model for documents and tokens, and never in place of a table's task."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim._tools.new_experiment.proposing import propose
from raysim.data.tokens import tokenizing
from tests.data.tiny_tokenizer import TEXTS, lines, tiny_tokenizer, tokens_in, tokens_of, written
from tests.support.commands import call
from tests.tools.new_experiment.data_folders import new

pytestmark = pytest.mark.filterwarnings("ignore:.*after the last whole window")


@pytest.fixture(autouse=True)
def tiny(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tokenizing, "USUAL", "tiny")
    return tiny_tokenizer()


def frame(**columns):
    return pd.DataFrame({"id": [f"doc{i}" for i in range(len(TEXTS))], **columns})


DOCUMENTS = {
    "docs.jsonl": lambda: written("docs.jsonl", lines()),
    "docs.ndjson": lambda: written("docs.ndjson", lines(key="story")),
    "docs.parquet": lambda: frame(content=TEXTS, source="web").to_parquet("docs.parquet"),
    "docs": lambda: [written(f"docs/{i:02}.txt", text) for i, text in enumerate(TEXTS)],
}


@pytest.mark.slow
@pytest.mark.parametrize("name", DOCUMENTS)
def test_documents_without_labels(name, tiny):
    DOCUMENTS[name]()
    assert new(name).data.load().outputs == len(tiny)
    assert tokens_in("docs_tokens") == tokens_of(tiny)


@pytest.mark.slow
def test_the_commands_lead_to_a_run(tiny):
    assert call("tokenize", written("a.jsonl", lines(key="body")), "--text", "body") == 0
    loss = new("tokens", "--clients", "2").run(None).metrics["loss"]
    assert loss.iloc[-1] < np.log(len(tiny))


@pytest.mark.slow
def test_a_tokenizer_asks_for_a_language_model(tiny):
    frame(text=TEXTS, label=[0, 1] * 30).to_parquet("a.parquet")
    new("a.parquet", "--tokenizer", "tiny")
    assert tokens_in("a_tokens") == tokens_of(tiny)
    np.array(tokens_of(tiny), np.uint16).tofile("b.bin")
    assert new("b.bin", "--tokenizer", "tiny").data.vocabulary == len(tiny)


def test_labels_are_not_dropped_silently():
    frame(text=TEXTS, label="same").to_parquet("a.parquet")
    with pytest.raises(rs.DataError, match="seems to be the target"):
        propose(Path("a.parquet"), Path())
    assert not [*Path().glob("*_tokens")]

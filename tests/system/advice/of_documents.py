"""Advice on documents, and on tokens for a language model."""

from pathlib import Path

import numpy as np
import pandas as pd

from raysim._tools.new_experiment.proposing import propose
from raysim.data import Corpus
from raysim.data.tokens.tokenizing import tokenize
from tests.data.tiny_tokenizer import TEXTS, lines, tiny_tokenizer, tokens_in, tokens_of, written
from tests.support.commands import call
from tests.system.advice.cases import HEARD, advised, follows, said
from tests.system.advice.of_tables import new_says
from tests.tools.new_experiment.data_folders import new


@follows("not a text. Correct it", "Name the one with the documents")
def _():
    tiny = tiny_tokenizer()
    written("a.jsonl", lines(key="body").replace("{", '{"id": 1, '))
    for column in ("text", "id"):
        said(lambda column=column: tokenize(["a.jsonl"], Path("tokens"), "tiny", column))
    assert call("tokenize", "a.jsonl", "--tokenizer", "tiny", "--text", "body") == 0
    assert tokens_in("tokens") == tokens_of(tiny)


@follows("A language model predicts the next token", "Leave out --tokenizer")
def _():
    tiny = tiny_tokenizer()
    new_says(written("a.jsonl", lines(TEXTS * 5)), tokenizer="tiny", clients="author")
    assert new("a.jsonl", "--tokenizer", "tiny", "--clients", "2").partition.clients == 2
    new_says("a_tokens", tokenizer="tiny")
    assert new("a_tokens").data.load().outputs == len(tiny)


@follows("the target is a guess")
def _():
    tiny = tiny_tokenizer()
    pd.DataFrame({"text": TEXTS, "source": ["web", "books"] * 30}).to_parquet("a.parquet")
    HEARD.append(dict(propose(Path("a.parquet"), Path(), encoder="tiny").chosen)["check"])
    new("a.parquet", "--tokenizer", "tiny")
    assert tokens_in("a_tokens") == tokens_of(tiny)


@follows("Nothing records the vocabulary")
def _():
    np.arange(1000, dtype=np.uint16).tofile("a.bin")
    assert advised(Corpus("a.bin", length=9), vocabulary=50_257).load().x_train[:1].tolist() == [[*range(9)]]

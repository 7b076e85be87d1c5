"""Documents in every form give the tokens that transformers gives, also after an interruption."""

import bz2
import fcntl
import gzip
import itertools
import json
import lzma
import os
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

import raysim as rs
from raysim.data import Corpus
from raysim.data.tokens import read_documents, tokenizing
from raysim.data.tokens.token_folder import Record
from raysim.data.tokens.tokenizing import tokenize
from tests.data.tiny_tokenizer import TEXTS, lines, tiny_tokenizer, tokens_in, tokens_of, written

OUT = Path("out")
CLEAN = lines().encode()


@pytest.fixture(autouse=True)
def tiny(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tokenizing, "SHARD", 100)
    monkeypatch.setattr(tokenizing, "_BATCH", 700)
    return tiny_tokenizer()


def zstd(content):
    return pa.compress(content, "zstd", asbytes=True)


def files(folder):
    return {str(f.relative_to(folder)): f.read_bytes() for f in Path(folder).rglob("*") if f.is_file()}


PARQUET = pd.DataFrame({"id": range(len(TEXTS)), "text": TEXTS}).to_parquet(row_group_size=7)
BACKENDS = {
    "a.jsonl": CLEAN,
    "windows.jsonl": b"\xef\xbb\xbf" + CLEAN.replace(b"\n", b"\r\n\r\n").rstrip(),
    "marked.jsonl": lines().encode("utf-8-sig"),
    "c4.json.gz": gzip.compress(CLEAN),
    "frames.jsonl.zst": zstd(CLEAN[:999]) + zstd(CLEAN[999:]),
    "a.ndjson.bz2": bz2.compress(CLEAN),
    "a.JSONL.xz": lzma.compress(CLEAN),
    "lines.txt": CLEAN,
    "no_ending": CLEAN,
    "a.parquet": PARQUET,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BACKENDS)
def test_every_form_gives_the_tokens_of_transformers(name, tiny):
    record = tokenize([written(name, BACKENDS[name])], OUT, "tiny")
    assert tokens_in(OUT) == tokens_of(tiny)
    assert record.documents == len(TEXTS)


@pytest.mark.parametrize("style", ["bytes", "marks"])
def test_a_long_text_is_cut_without_a_trace(style, monkeypatch):
    monkeypatch.setattr(tokenizing, "_PIECE", 90)
    monkeypatch.setattr(read_documents, "_BLOCK", 101)
    tokenizer, text = tiny_tokenizer("own", style), "\n".join(TEXTS)
    record = tokenize([written("a.txt", "\ufeff" + text.replace("\n", "\r\n"))], OUT, "own")
    assert record.pieces > 20
    assert tokens_in(OUT) == tokens_of(tokenizer, [text])


def test_a_text_without_spaces_loses_nothing(tiny, monkeypatch):
    monkeypatch.setattr(tokenizing, "_PIECE", 7)
    tokenize([written("a.txt", "question日本" * 50)], OUT, "tiny")
    assert tiny.decode(tokens_in(OUT)[:-1]) == "question日本" * 50


def test_a_folder_is_read_in_order_and_held_out_files_stay_apart(tiny):
    written("docs/b/1.jsonl", lines(TEXTS[1:40]))
    written("docs/a.txt", TEXTS[0])
    written("docs/validation.jsonl.gz", gzip.compress(lines(TEXTS[40:]).encode()))
    for name in ("README.md", ".hidden.txt", "dataset_info.json"):
        written(f"docs/{name}", '{"about": "them"}')
    for _ in range(2):  # its own shards are no documents
        with pytest.warns(UserWarning, match=r"^1 files are left out.*dataset_info"):
            tokenize(["docs"], Path("docs/out"), "tiny")
    assert tokens_in("docs/out") == tokens_of(tiny, TEXTS[:40])
    loaded = Corpus("docs/out", length=3).load()
    assert loaded.outputs == len(tiny)
    assert loaded.x_test[0].tolist() == tokens_of(tiny, TEXTS[40:])[:3]


def test_rows_without_text_are_counted_and_half_a_character_is_replaced(tiny):
    content = '{"id": 1}\n' + lines([None, "", " \n", *TEXTS]) + '{"text": "be \\ud83d"}'
    with pytest.warns(UserWarning, match="4 rows have no text"):
        tokenize([written("a.jsonl", content)], OUT, "tiny")
    assert tokens_in(OUT) == tokens_of(tiny, [*TEXTS, "be \ufffd"])


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("a.jsonl", CLEAN + b'{"text": "cut', "line 61, is not a whole JSON object"),
        ("a.jsonl", CLEAN + b'{"text": "caf\xe9"}', "line 61 is not utf-8"),
        ("a.jsonl", lines([["a", "list"]]), "line 1: 'text' is .* not a text"),
        ("a.jsonl", lines(key="body"), "no column 'text', but 'body'"),
        ("a.jsonl", gzip.compress(CLEAN, mtime=0), "compressed"),
        ("a.jsonl", "", "no text"),
        ("a.jsonl.gz", gzip.compress(CLEAN)[:-30], "cannot be read"),
        ("a.jsonl.zst", zstd(CLEAN)[:-30], "cannot be read"),
        ("a.parquet", PARQUET[:-30], "cannot be read"),
        ("a.json", json.dumps([{"text": text} for text in TEXTS]), "Each line must be one"),
        ("a.txt", b"one\ntwo caf\xe9", "line 2 is not utf-8"),
        ("a.csv", "a,b\n" + "1,2.5\n" * 20, "Save its texts"),
    ],
    ids=itertools.count(),
)
def test_bad_input_is_refused_with_its_cause(name, content, cause):
    with pytest.raises(rs.DataError, match=cause):
        tokenize([written(name, content)], OUT, "tiny")


@pytest.mark.slow
def test_a_large_vocabulary_without_an_end_and_with_truncation():
    from tokenizers import Tokenizer, models, pre_tokenizers

    backend = Tokenizer(models.WordLevel({f"w{i}": i for i in range(66_000)}, "w0"))
    backend.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    backend.enable_truncation(2)
    backend.enable_padding(length=9, pad_token="w0")
    backend.save("large.json")
    with pytest.warns(UserWarning, match="added as token 66000"):
        tokenize([written("a.jsonl", lines(["w65999 w1 w65536"] * 20))], OUT, "large.json")
    loaded = Corpus("out", length=4).load()
    assert (loaded.outputs, loaded.x_test[0].tolist()) == (66_001, [65_999, 1, 65_536, 66_000])


def test_much_unknown_text_is_reported():
    tiny_tokenizer("own", "marks")
    with pytest.warns(UserWarning, match="cannot read"):
        tokenize([written("a.txt", "Привет мир")], OUT, "own")


def interrupted(monkeypatch, at=3):
    """Stop before a record is written, when the shards are ahead of it."""
    calls, write = itertools.count(), Record.write

    def dying(record, folder):
        if next(calls) == at:
            raise KeyboardInterrupt
        write(record, folder)

    with monkeypatch.context() as patch:
        patch.setattr(Record, "write", dying)
        with pytest.raises(KeyboardInterrupt):
            tokenize([written("a.jsonl", lines(key="body"))], OUT, "tiny", "body")


@pytest.mark.parametrize("at", [1, 3])
def test_continuing_gives_the_same_bytes(at, monkeypatch):
    interrupted(monkeypatch, at)
    with pytest.raises(rs.DataError, match="only a part"):
        Corpus("out", 300, 4).load()
    tokenize(["a.jsonl"], Path("unbroken"), "tiny", "body")
    monkeypatch.setattr(tokenizing, "_BATCH", 300)
    for _ in range(2):
        tokenize(["a.jsonl"], OUT)
        assert files(OUT) == files("unbroken")


def test_what_was_not_yet_recorded_may_change(tiny, monkeypatch):
    interrupted(monkeypatch)
    fewer = TEXTS[: Record.of(OUT).documents + 1]
    tokenize([written("a.jsonl", lines(fewer, "body"))], OUT)
    assert tokens_in(OUT) == tokens_of(tiny, fewer)


def test_other_inputs_are_refused_and_nothing_is_lost(monkeypatch):
    interrupted(monkeypatch)
    before = files(OUT)
    tiny_tokenizer("own", "marks")
    with pytest.raises(rs.DataError, match="another tokenizer"):
        tokenize(["a.jsonl"], OUT, "own")
    with pytest.raises(rs.DataError, match="have changed"):
        tokenize([written("b.jsonl", lines(key="body").replace("to", "ot", 1))], OUT)
    descriptor = os.open(OUT, os.O_RDONLY)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    with pytest.raises(rs.ConfigError, match="Another process"):
        tokenize(["a.jsonl"], OUT)
    os.close(descriptor)
    with pytest.raises(rs.ConfigError, match="exists"):
        tokenize(["a.jsonl"], Path("own"), "tiny", "body")
    assert files(OUT) == before
    tokenize(["a.jsonl"], OUT)
    with pytest.raises(rs.DataError, match="other documents"):
        tokenize(["a.jsonl", "b.jsonl"], OUT)


def test_corpus_notices_a_lost_shard_and_two_tokenizers():
    tiny_tokenizer("own", "marks")
    tokenize([written("a.jsonl", CLEAN)], OUT, "tiny")
    tokenize(["a.jsonl"], Path("other"), "own")
    with pytest.raises(rs.DataError, match="different tokenizers"):
        Corpus("out", length=3, test="other").load()
    (OUT / "train-00001.npy").unlink()
    with pytest.raises(rs.DataError, match=r"train-00001\.npy is missing.*a pattern"):
        Corpus("out", length=3).load()
    assert Corpus("out/train-*.npy", length=3).load().x_train[:1].tolist() == [
        np.load(OUT / "train-00000.npy")[:3].tolist()
    ]
    with pytest.raises(rs.DataError, match="is missing"):
        tokenize(["a.jsonl"], OUT)

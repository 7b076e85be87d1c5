"""Headings are not taken for speakers, nor structured files for prose or tokens."""

import bz2
import gzip
import lzma
import pickle

import numpy as np
import pytest

import raysim as rs
from raysim.data import Corpus, Table, Text
from tests.data.common.rows_with_unused_inputs import rows

PAGE = "The river ran past old mills, and under low bridges.\nAt last it met a grey sea.\n" * 3 + "\n"
BOOKS = {
    "headings at the end": f"{PAGE * 9}Notes:\n{PAGE}References:\n{PAGE}",
    "in another language": f"{PAGE}Anmerkungen:\n{PAGE}Quellen:\n{PAGE}",
    "chapters": "".join(f"Chapter {n}:\n{PAGE}Notes:\n{PAGE}" for n in ("I", "II", "3")),
    "a manual": f"A manual\n\nTo install it, type:\nmake\n{PAGE}Options:\n\n{PAGE}",
    "an interview at the end": PAGE * 9 + f"Q:\n{PAGE}A:\n{PAGE}" * 2,
}


@pytest.mark.parametrize("name", BOOKS)
def test_a_book_is_read_whole(name, tmp_path):
    (tmp_path / "book.txt").write_text(BOOKS[name])
    data = Text(tmp_path / "book.txt", length=1).load()
    assert data.groups is None
    assert "".join(data.notes["tokens"][i] for [i] in [*data.x_train, *data.x_test]) == BOOKS[name][:-1]


def test_speakers_that_speak_once_and_speakers_on_request(tmp_path):
    file = tmp_path / "book.txt"
    file.write_text(f"Letters\n\nann:\n{PAGE}bob:\n{PAGE}")
    assert set(Text(file, 4).load().groups) == {0, 1}
    file.write_text(BOOKS["an interview at the end"])
    with pytest.warns(UserWarning, match="before the first speaker"):
        assert set(Text(file, 4, speakers=True).load().groups) == {0, 1}
    with pytest.raises(rs.DataError, match=r"Text\.speakers=false"):
        Text(file, 260, speakers=True).load()
    assert Text(file, 260, speakers=False).load().groups is None
    file.write_text(PAGE)
    with pytest.raises(rs.DataError, match=r"leave Text\.speakers out"):
        Text(file, 4, speakers=True).load()
    assert Text(file, 4).load().groups is None


ROWS = rows(40)
TABLES = {
    "commas": ROWS.to_csv(index=False).encode(),
    "spaces": ROWS.to_csv(index=False, sep=" ").encode(),
    "JSON": ROWS.to_json(orient="records", indent=1).encode(),
    "JSON Lines": ROWS.to_json(orient="records", lines=True).encode(),
}


@pytest.mark.parametrize("name", TABLES)
def test_tables_are_sent_to_their_reader(name, tmp_path):
    file = tmp_path / "data.txt"
    file.write_bytes(TABLES[name] + b"\n" * (len(TABLES[name]) % 2))
    (tmp_path / "data.gz").write_bytes(gzip.compress(TABLES[name]))
    for data in (Text(file, 8), Text(tmp_path / "data.gz", 8), Corpus(file, 256, 8, dtype="uint8")):
        with pytest.warns(UserWarning, match="use Table"):
            data.load()
        assert len(Table(data.path, "y").load().y_train) == 32
    with pytest.raises(rs.DataError, match="use Table"):
        Corpus(file, 65536, 8).load()


def test_markup_and_tokens_are_no_prose(tmp_path):
    (tmp_path / "a.txt").write_text(f'<?xml version="1.0"?>\n<book><p>{PAGE}</p></book>')
    with pytest.warns(UserWarning, match=r"XML\. For a language model"):
        Text(tmp_path / "a.txt", 4).load()
    (np.arange(400, dtype="<u2") % 65 + 1).tofile(tmp_path / "a.bin")
    with pytest.raises(rs.DataError, match="use Corpus"):
        Text(tmp_path / "a.bin", 4).load()
    assert Corpus(tmp_path / "a.bin", 66, 4).load().x_train[:1].tolist() == [[1, 2, 3, 4]]


@pytest.mark.parametrize("pack", [bz2.compress, lzma.compress, pickle.dumps])
def test_containers_are_no_tokens(pack, tmp_path):
    (tmp_path / "a.bin").write_bytes(pack(PAGE.encode()))
    with pytest.raises(rs.DataError, match=r"looks like .* with np\.save"):
        Corpus(tmp_path / "a.bin", 256, 4, dtype="uint8").load()
    np.save(tmp_path / "a.npy", np.frombuffer(PAGE.encode(), np.uint8))
    assert bytes(Corpus(tmp_path / "a.npy", 256, 4).load().x_train[:1][0].tolist()) == PAGE.encode()[:4]

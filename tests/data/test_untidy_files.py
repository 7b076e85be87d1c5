"""Files that are not tables, as other programs save them: the clean file's result, or a message with the cause."""

import json
import unicodedata

import h5py
import numpy as np
import pytest

import raysim as rs
from raysim._experiment.experiment_file import read_file
from raysim.data.tokenizers import Bytes
from raysim.data.tokens.read_documents import DocumentFile, DocumentReader
from raysim.topologies.edge_files import edges_in_file
from tests.data.data_content import content

SAVED = {
    "byte order mark": lambda text: text.encode("utf-8-sig"),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "empty line first": lambda text: f"\n{text}".encode(),
    "empty lines last": lambda text: f"{text}\n\n".encode(),
    "no last line feed": lambda text: text.rstrip("\n").encode(),
    "more empty lines": lambda text: text.replace("\n\n", "\n\n\n").encode(),
    "spaces in empty lines": lambda text: text.replace("\n\n", "\n  \n").encode(),
    "spaces after colons": lambda text: text.replace(":\n", ": \n").encode(),
}


def text(folder, saved):
    (folder / "play.txt").write_bytes(saved)
    return content(rs.data.Text(folder / "play.txt", length=4).load())


def leaf(folder, saved):
    for part in ("train", "test"):
        (folder / part).mkdir(exist_ok=True)
        (folder / part / "all.json").write_bytes(saved)
        (folder / part / "._all.json").write_bytes(b"\0\5\26\7")  # from macOS
    return content(rs.data.Leaf("shakespeare", folder).load())


def experiment(folder, saved):
    (folder / "experiment.yaml").write_bytes(saved)
    return read_file(folder / "experiment.yaml")


PLAY = "".join(f"{who}:\nto be or not\nto be a café\n\n" for who in ("ANN", "ZOÉ", "ZOÉ", "ANN"))[:-1]
USERS = {
    "users": ["zoé", "ann"],
    "user_data": {who: {"x": ["café", "to b"], "y": ["s", "e"]} for who in ("zoé", "ann")},
}
DOORS = {
    text: PLAY,
    leaf: json.dumps(USERS, ensure_ascii=False, indent=1),
    experiment: "name: café\ndata: Digits\n\npartition:\n  name: IID\n  clients: 4\nmodel: MLP\nrounds: 2\n"
    "local:\n  optimizer: {name: SGD, lr: 0.1}\n  steps: 1\n",
}


@pytest.mark.parametrize("form", SAVED)
@pytest.mark.parametrize("door", DOORS)
def test_any_form_gives_the_clean_files_result(door, form, tmp_path):
    assert door(tmp_path, SAVED[form](DOORS[door])) == door(tmp_path, DOORS[door].encode())


def documents(folder, saved, kind="text"):
    (folder / "documents").write_bytes(saved)
    return ["".join(each) for each in DocumentReader().documents(DocumentFile(folder / "documents", kind))]


def json_documents(folder, saved):
    return documents(folder, saved, "JSON Lines")


def edges(folder, saved):
    (folder / "edges.txt").write_bytes(saved)
    return repr(edges_in_file(str(folder / "edges.txt")))


DECODED = DOORS | {
    documents: PLAY,
    json_documents: '{"text": "tea"}\n{"text": "café"}\n',
    edges: "ann bob\nbob zoé\n",
}


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-le", "utf-32"])
@pytest.mark.parametrize("door", DECODED)
def test_another_encoding_is_refused_and_the_cure_works(door, encoding, tmp_path):
    written = DECODED[door]
    line = written.partition("é")[0].count("\n") + 1 if encoding == "cp1252" else 1
    with pytest.raises(
        (rs.DataError, rs.ConfigError), match=f"line {line} .*{encoding}.*Save the file as UTF-8"
    ):
        door(tmp_path, written.encode(encoding))
    assert door(tmp_path, written.encode("utf-8-sig")) == door(tmp_path, written.encode())


@pytest.mark.parametrize(
    "name", ["ZOÉ ", "\tZOÉ", "\ufeffZOÉ", "ZOÉ\xa0", unicodedata.normalize("NFD", "ZOÉ")]
)
def test_spellings_of_a_name_are_one_speaker(name, tmp_path):
    found = []
    for play in (PLAY, PLAY.replace("ZOÉ", name, 1)):
        (tmp_path / "play.txt").write_bytes(play.encode())
        found.append(content(rs.data.Text(tmp_path / "play.txt", 4, tokenizer=Bytes()).load()))
    assert found[0] == found[1]
    assert set(found[0][0][-1]) == {0, 1}


def test_users_of_leaf_may_be_numbers(tmp_path):
    saved = DOORS[leaf].replace("zoé", "1").replace("ann", "2")
    numbers = json.dumps(json.loads(saved) | {"users": [1, 2]})
    assert leaf(tmp_path, numbers.encode()) == leaf(tmp_path, saved.encode())


# ---- text in binary files --------------------------------------------------------------------------------------------

SPEECHES = ["to be or not to be a café", "être ou ne pas être 😀"]


def tff(folder, column):
    for part in ("train", "test"):
        (folder / f"._my_training_{part}.h5").write_bytes(b"\0\5\26\7")  # from macOS
        with h5py.File(folder / f"my_training_{part}.h5", "w") as file:
            for client in ("ann", "zoé"):
                file.create_dataset(f"examples/{client}/snippets", **column)
    return content(rs.data.TFF(folder, length=4).load())


@pytest.mark.parametrize(
    "dtype", [h5py.string_dtype("ascii"), "S40", h5py.string_dtype("utf-8", 40)], ids=repr
)
def test_hdf5_has_utf_8_in_any_kind_of_string(dtype, tmp_path):
    clean = tff(tmp_path, {"data": SPEECHES})
    assert {"é", "😀"} <= set(clean[2]["tokens"])
    assert tff(tmp_path, {"data": np.array([speech.encode() for speech in SPEECHES], dtype)}) == clean
    with pytest.raises(rs.DataError, match="snippets of the client ann is not UTF-8"):
        tff(tmp_path, {"data": np.array([SPEECHES[0].encode("cp1252")], dtype)})


X, Y, WHO = np.arange(24, dtype=np.float32).reshape(8, 3), np.arange(8) % 2, np.array(["ann", "zoé"] * 4)
ARRAYS = {"x_train": X, "y_train": Y, "x_test": X, "y_test": Y, "groups": WHO}
CHANGED = {
    "Fortran's order": {"x_train": np.asfortranarray(X)},
    "big-endian": {"x_train": X.astype(">f4"), "y_train": Y.astype(">i8"), "groups": WHO.astype(">U3")},
    "other widths": {"x_train": X.astype(np.float64), "y_train": Y.astype(np.uint8)},
    "names as bytes": {"groups": np.char.encode(WHO, "utf-8")},
    "names spelled in two ways": {
        "groups": np.array([*WHO[:6], "ann ", unicodedata.normalize("NFD", "zoé")])
    },
    "notes beside the arrays": {"notes": {"by": "me"}},
}


def npz(folder, arrays):
    np.savez_compressed(folder / "data.npz", **arrays)
    return content(rs.data.Npz(folder / "data.npz").load())


@pytest.mark.filterwarnings("ignore:.* bytes are left out. \\d+ in notes")  # they are large beside 8 rows
@pytest.mark.parametrize("change", CHANGED)
def test_any_form_of_an_archive_gives_the_clean_ones_result(change, tmp_path):
    assert npz(tmp_path, ARRAYS | CHANGED[change]) == npz(tmp_path, ARRAYS)


def test_an_archive_that_is_damaged_anywhere_is_refused_or_unchanged(tmp_path):
    clean, file = npz(tmp_path, ARRAYS), tmp_path / "data.npz"
    whole, refused = file.read_bytes(), 0
    for at in range(0, whole.index(b"PK\1\2"), 7):
        file.write_bytes(whole[:at] + bytes([whole[at] ^ 0xFF]) + whole[at + 1 :])
        try:
            assert content(rs.data.Npz(file).load()) == clean
        except rs.DataError:
            refused += 1
    assert refused > 50

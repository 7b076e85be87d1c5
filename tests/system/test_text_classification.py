"""From a table with free text to predictions outside raysim, with a tiny encoder in a folder."""

import copy
import json
import pickle
import shlex
import shutil
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
import transformers
from torch import nn
from typer.testing import CliRunner

import raysim as rs
from raysim._clients.neural_network.pack_multiple_inputs import unpack
from raysim._experiment.experiment_file import read_file
from raysim._tools.cli import app
from raysim._tools.new_experiment import propose_for_text_columns
from raysim.data.tokenizers import Bytes, Characters, Pretrained, Words
from raysim.models import LoRA, TextEncoder
from tests.system.copied_parts import copied
from tests.system.text_classifiers import (
    MOOD,
    TEXTS,
    N,
    reviews,
    rng,
    write_encoder,
)

NEW = ["great film", 'awful, "so"\nawful', "None", "fine " + "so " * 80, "unheard of"]


@pytest.fixture(scope="module")
def encoder(tmp_path_factory):
    return write_encoder(tmp_path_factory.mktemp("encoder"))


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def command(line):
    done = CliRunner().invoke(app, shlex.split(line))
    return done.exit_code, " ".join(f"{done.output} {done.exception or ''}".split())


def table(encoder, frame=None, **fields):
    usual = {
        "y": "label",
        "clients": "user",
        "text": "text",
        "tokenizer": Pretrained(folder=encoder),
        "length": 24,
    }
    return rs.data.Table(reviews() if frame is None else frame, **(usual | fields))


def experiment(data, **fields):
    usual = {
        "partition": rs.partitions.ByGroup(),
        "model": LoRA(TextEncoder(), rank=2, targets=("*.layer*",), trained=("*classifier.*",)),
        "local": rs.Local(optimizer=rs.optimizers.Adam(lr=0.02), steps=2, batch_size=8),
        "rounds": 2,
    }
    return rs.Simulation(data=data, **(usual | fields))


def outside(folder, new, **options):
    pipeline = transformers.pipeline("text-classification", str(folder), device="cpu")
    return pd.DataFrame(pipeline(new, truncation=True, **options))


# ---- the whole way ---------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_from_a_csv_file_to_a_pipeline(encoder):
    reviews().to_csv("reviews.csv", index=False)
    code, said = command(f"new reviews.csv --encoder {encoder}")
    assert code == 0, said
    assert "3 classes (bad, good, so-so)" in said
    assert "4, one for each value of user" in said
    changes = ["rule.server.lr=0.03", "rounds=20", "evaluate_every=20"]
    result = read_file(Path("reviews.yaml"), changes).run("run")
    assert result.metrics["accuracy"].iloc[-1] > 0.9
    Path("reviews.csv").unlink()

    pd.DataFrame({"id": range(6), "Text": [*NEW, " "]}).to_csv("new.csv", index=False)
    code, said = command("predict run new.csv --out out.csv")
    assert code == 0, said
    ours = pd.read_csv("out.csv", keep_default_na=False)
    assert ours["Text"].tolist() == [*NEW, " "]
    assert ours.iloc[5, 2:].tolist() == ["", ""]

    rs.Result.read("run").save("classifier")
    theirs = outside("classifier", NEW)
    assert theirs["label"].tolist() == ours["predicted label"][:5].tolist()
    np.testing.assert_allclose(
        theirs["score"], ours["predicted label, probability"][:5].astype(float), atol=1e-5
    )
    assert encoder not in "".join(file.read_text() for file in Path("classifier").glob("*.json"))


@pytest.mark.slow
@pytest.mark.parametrize(("family", "adapters"), [("Bert", False), ("DistilBert", True), ("Roberta", True)])
def test_saved_numbers_are_in_the_unit_of_the_column(family, adapters, tmp_path):
    data = table(write_encoder(tmp_path / "e", family), reviews(label=100.5 + 20 * MOOD), standardize_y=True)
    result = experiment(data, rounds=1, **({} if adapters else {"model": TextEncoder()})).run(None)
    result.save("saved")
    ours = result.predict(pd.DataFrame({"text": NEW}))["predicted label"]
    assert ours.between(50, 200).all()
    np.testing.assert_allclose(outside("saved", NEW, function_to_apply="none")["score"], ours, rtol=1e-5)


@pytest.mark.slow
def test_copies_of_the_models_save_the_same_folder(encoder):
    original = experiment(table(encoder), rounds=1)
    original.run(None).save("original")
    original.replaced(model=copied(original.model)).run(None).save("copy")
    assert Path("copy/model.safetensors").read_bytes() == Path("original/model.safetensors").read_bytes()


@pytest.mark.slow
def test_texts_of_a_hugging_face_data_set(encoder):
    import datasets

    rows = datasets.Dataset.from_pandas(reviews())
    data = rs.data.HuggingFace(
        dataset=rows,
        x="text",
        y="label",
        clients="user",
        test=0.2,
        tokenizer=Pretrained(folder=encoder),
        length=24,
    )
    experiment(data, rounds=1).run(None).save("saved")
    assert [*json.loads(Path("saved/config.json").read_text())["id2label"].values()] == [
        "bad",
        "good",
        "so-so",
    ]


@pytest.mark.slow
def test_predictions_with_a_clients_own_head(encoder):
    reviews(user=[7 + i % 4 for i in range(N)]).to_csv("reviews.csv", index=False)
    result = experiment(table(encoder, "reviews.csv", length=60), keep=("classifier.*",)).run("run")
    for given, client in (("8", "8"), ("2", 2), ("server", "server")):
        assert command(f"predict run reviews.csv --client {given} --out {given}.csv")[0] == 0
        wanted = result.predict("reviews.csv", client).iloc[:, -1]
        np.testing.assert_allclose(pd.read_csv(f"{given}.csv").iloc[:, -1], wanted, atol=1e-6)
    assert Path("8.csv").read_text() != Path("2.csv").read_text()
    assert "no client 'ann'" in command("predict run reviews.csv --client ann")[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "file", ["net.safetensors", "net.pt2", pytest.param("net.onnx", marks=pytest.mark.slow)]
)
def test_files_hold_the_network_too(encoder, file):
    experiment(table(encoder), rounds=1).run(None).save(file)  # which reads it back
    assert Path(file).exists()


# ---- training --------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked"])
def test_a_round_is_that_of_plain_transformers(encoder, form):
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=None)
    sim = experiment(
        table(encoder), model=TextEncoder(), local=local, rounds=1, execution=rs.Execution(form=form)
    )
    data, shards = sim.load()
    start, mean = sim.initial_model(data).state_dict(), 0
    ends = np.cumsum(shards.sizes_N)
    for a, b in zip(ends - shards.sizes_N, ends, strict=True):
        plain = transformers.AutoModelForSequenceClassification.from_pretrained(encoder, num_labels=3)
        plain.load_state_dict(start)
        optimizer = torch.optim.SGD(plain.parameters(), lr=0.1)
        for _ in range(2):
            optimizer.zero_grad()
            x, y = torch.from_numpy(data.x_train[a:b]), torch.from_numpy(data.y_train[a:b])
            plain(**unpack(x, data.inputs), labels=y).loss.backward()
            optimizer.step()
        mean += nn.utils.parameters_to_vector(plain.parameters()).detach() * float((b - a) / ends[-1])
    torch.testing.assert_close(sim.run(None).x_P, mean, atol=1e-5, rtol=0)


@pytest.mark.slow
def test_most_padding_is_skipped(encoder):
    data = table(encoder, length=60).load()
    network, computed = TextEncoder().build(data), []
    network.bert.embeddings.register_forward_hook(lambda _, __, out: computed.append(out.shape[:2].numel()))
    inputs = unpack(torch.from_numpy(data.x_train), data.inputs)
    network(**inputs)
    assert sum(computed) < 1.3 * inputs["attention_mask"].sum() < 0.6 * inputs["attention_mask"].numel()


@pytest.mark.slow
def test_copies_use_their_own_weights(encoder):
    data = table(encoder).load()
    network, inputs = TextEncoder().build(data), unpack(torch.from_numpy(data.x_test), data.inputs)
    copies, wanted = [copy.deepcopy(network), pickle.loads(pickle.dumps(network))], network(**inputs).logits
    nn.init.zeros_(network.classifier.weight)
    for other in copies:
        torch.testing.assert_close(other(**inputs).logits, wanted)


@pytest.mark.slow
def test_dropout_is_off_unless_it_is_asked_for(encoder):
    sim = experiment(table(encoder), rounds=1)
    without, dropped = (sim.replaced({"model.model.dropout": p}).run(None).x_P for p in (0.0, 0.2))
    assert not torch.allclose(without, dropped, atol=1e-4)


# ---- the table -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ending", ["csv", "xlsx", "jsonl", "parquet"])
def test_texts_are_read_as_written_and_joined(ending):
    frame = reviews(
        text=["None", "NA", "007", 'a  "b",\nc', None, *TEXTS[5:]], title=[None, "é", *[""] * 2, *"t" * 116]
    )
    frame["part"] = ["train"] * 100 + ["test"] * 20
    options = {"orient": "records", "lines": True} if ending == "jsonl" else {"index": False}
    getattr(frame, "to_" + {"xlsx": "excel", "jsonl": "json"}.get(ending, ending))(f"t.{ending}", **options)
    data = rs.data.Table(
        f"t.{ending}", "label", test="part", text=("title", "text"), tokenizer=Bytes(), length=12
    ).load()
    read = [bytes(row.tolist()).rstrip(b"\0").decode() for row in data.x_train[:5]]
    assert read == ["None", "é\nNA", "007", 'a  "b",\nc', "t"]
    assert data.notes["texts"]["cut"] == N - 5


@pytest.mark.slow
def test_rows_without_text_are_missing(encoder):
    frame = reviews(text=[" ", None, *TEXTS[2:]])
    with pytest.raises(rs.DataError, match=r"'text': the value is missing, and 1 more.*'drop'"):
        table(encoder, frame).load()
    notes = table(encoder, frame, missing="drop").load().notes
    assert notes["rows"]["training"] + notes["rows"]["test"] == N - 2


class Bag(nn.Module):
    def __init__(self):
        super().__init__()
        self.scores = nn.Embedding(256, 3)

    def forward(self, input_ids, attention_mask=None):
        scores = self.scores(input_ids)
        return (scores if attention_mask is None else scores * attention_mask[..., None]).sum(1) / 10


@pytest.mark.slow
@pytest.mark.parametrize("tokenizer", [Words(), Words(mask=True), Characters(), Bytes()])
def test_new_rows_for_a_network_of_ones_own(tokenizer):
    frame = reviews(part=["train"] * 100 + ["test"] * 20)
    sim = experiment(
        rs.data.Table(frame, "label", "user", test="part", text="text", tokenizer=tokenizer, length=40),
        model=Bag,
    )
    result, data = sim.run(None), sim.data.load()
    x = torch.from_numpy(data.x_test)
    out = result.model()(**unpack(x, data.inputs)) if data.inputs else result.model()(x)
    got = result.predict(frame[100:])["predicted label, probability"]
    np.testing.assert_allclose(got, out.softmax(1).max(1).values.detach(), atol=1e-6)
    with pytest.raises(rs.ConfigError, match="TextEncoder, or adapters"):
        result.save("folder")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"tokenizer": None}, "needs a tokenizer"),
        ({"text": ()}, "Table.tokenizer is for a text"),
        ({"text": (), "tokenizer": None}, "Table.length is for a text"),
        ({"text": "label"}, "the column to predict"),
        ({"text": "txt"}, "Did you mean 'text'"),
        ({"features": ("user",)}, "reads the text alone"),
        ({"standardize": "none"}, "reads the text alone"),
        ({"tokenizer": Words()}, "takes its network from their tokenizer"),
        ({"length": 65}, "cannot read texts of 65 tokens"),
    ],
)
def test_refusals(encoder, fields, words):
    with pytest.raises((rs.ConfigError, rs.DataError), match=words):
        experiment(table(encoder, **fields)).run(None)


@pytest.mark.slow
def test_a_folder_without_network_and_a_tokenizer_without_mask(encoder):
    transformers.AutoTokenizer.from_pretrained(encoder).save_pretrained("half")
    with pytest.raises(rs.DataError, match=r"network .*half.* cannot be loaded"):
        experiment(table("half")).run(None)
    with pytest.raises(rs.ConfigError, match="which tokens are padding"):
        experiment(table(encoder, tokenizer=Pretrained(folder=encoder, mask=False))).run(None)


@pytest.mark.slow
def test_another_language_than_the_tokenizers_is_reported(encoder):
    with pytest.warns(UserWarning, match="cannot read 60 %"):
        table(encoder, reviews(text=["очень хороший фильм"] * N)).load()


# ---- raysim new ------------------------------------------------------------------------------------------------------

TITLES = [f"the film {i}" for i in range(N)]
VOTES = rng.integers(0, 50, N)
PROPOSED = {
    "labels as numbers": (reviews(label=MOOD % 2), "", {"target": "classes"}, "2 classes (0, 1)"),
    "a number to predict": (
        reviews(label=None, rating=MOOD + 0.5),
        "",
        {"standardize_y": True},
        "regression",
    ),
    "no user": (reviews(user=None), "", {"clients": None}, "split at random"),
    "other columns": (reviews(votes=VOTES), "", {"text": "text"}, "votes: the encoder reads text alone"),
    "two texts": (reviews(title=TITLES), "", {"text": ("title", "text")}, "inputs title, text"),
    "one of two": (reviews(title=TITLES), "--text Title", {"text": "title"}, "text: free text; --text"),
    "empty texts": (reviews(text=[None, " ", *TEXTS[2:]]), "", {"missing": "drop"}, "2 of 120 rows"),
    "a long text": (reviews(text=["so " * 5000, *TEXTS[1:]]), "", {"length": 48}, "cuts 1 of 120"),
    "a text that is a number": (reviews(text=["10", *TEXTS[1:]]), "", {"text": "text"}, "120 rows"),
    "a remark": (reviews(text=None, notes=TEXTS, votes=VOTES), "", {"text": ()}, "notes: free text; --text"),
    "no text": (reviews(votes=VOTES), "--text none", {"features": ("votes",)}, "text: free text; --text"),
    "Chinese": (
        reviews(text=None, 评论=[f"这部电影真的非常好看{chr(0x4E00 + i)}" for i in range(N)]),
        "",
        {"text": "评论"},
        "do not look English",
    ),
}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:The tokenizer cannot read")
@pytest.mark.parametrize("name", PROPOSED)
def test_proposals(name, encoder, monkeypatch):
    frame, options, fields, words = PROPOSED[name]
    monkeypatch.setattr(propose_for_text_columns, "ENGLISH", encoder)
    monkeypatch.setattr(
        propose_for_text_columns, "MULTILINGUAL", str(shutil.copytree(encoder, "multilingual"))
    )
    frame.to_csv("t.csv", index=False)
    code, said = command(f"new t.csv {options}")
    assert code == 0, said
    assert words in said
    data = read_file(Path("t.yaml")).data
    assert {field: getattr(data, field) for field in fields} == fields


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ("--encoder ./nowhere", "No tokenizer at"),
        ("--text txt", "Did you mean 'text'"),
        ("--text label --target label", "both name"),
        ("--text none", "no column from which to predict"),
    ],
)
def test_refused_proposals(options, words):
    reviews().to_csv("t.csv", index=False)
    code, said = command(f"new t.csv {options}")
    assert code != 0
    assert words in said
    assert not Path("t.yaml").exists()


def test_without_transformers(monkeypatch):
    reviews().to_csv("t.csv", index=False)
    monkeypatch.setitem(sys.modules, "transformers", None)
    assert "pip install transformers" in command("new t.csv")[1]


@pytest.mark.slow
def test_a_sweep_notices_other_weights_in_the_encoders_folder(encoder):
    folder = str(shutil.copytree(encoder, "encoder"))
    sweep = lambda **how: rs.tuning.sweep(experiment(table(folder)), {"rounds": [1]}, folder="s", **how)
    first = sweep().table()
    assert sweep(resume=True).table().equals(first)
    network = transformers.AutoModel.from_pretrained(folder)
    with torch.no_grad():
        network.embeddings.word_embeddings.weight.neg_()
    network.save_pretrained(folder)
    with pytest.warns(UserWarning, match="repeats 1 run.*of model have changed"):
        assert sweep(resume=True).table()["loss"][0] != first["loss"][0]

"""Tokenizers by words, characters and bytes, and pretrained ones."""

import pytest
import tokenizers
from tokenizers import Tokenizer, models
from transformers import PreTrainedTokenizerFast

import raysim as rs
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim.data import HuggingFace
from raysim.data.tokenizers import Bytes, Characters, Pretrained, Words
from tests.data.small_tokenizers import small

TEXTS = ["the cat the dog", "the café"]


def test_words_by_frequency():
    vocabulary = Words(size=6).fit(TEXTS)
    assert vocabulary.words == ["<pad>", "<unknown>", "<end>", "the", "café", "cat"]
    assert [list(t) for t in vocabulary.joined(["cat dog"])] == [[5, 1, 2]]
    assert [list(t) for t in vocabulary.single(["the cat the", ""], 2)] == [[3, 5], []]


def test_characters_and_bytes():
    vocabulary = Characters().fit(TEXTS)
    (tokens,) = vocabulary.single(["thé cat!"], 99)
    assert [vocabulary.words[i] for i in tokens] == [*"thé cat", "<unknown>"]
    (tokens,) = Bytes().fit(TEXTS).joined(["café"])
    assert bytes(tokens.tolist()).decode() == "café\n"


@pytest.mark.parametrize("place", ["object", "fast", "folder", "file"])
def test_pretrained(place, tmp_path):
    fast = PreTrainedTokenizerFast(tokenizer_object=small(), pad_token="[PAD]", sep_token="[SEP]")
    fast.save_pretrained(tmp_path)
    tokenizer = {
        "object": lambda: HuggingFace("x", x="x", tokenizer=small()).tokenizer,
        "fast": lambda: HuggingFace("x", x="x", tokenizer=fast).tokenizer,
        "folder": lambda: Pretrained(folder=tmp_path),
        "file": lambda: Pretrained(folder=tmp_path / "tokenizer.json"),
    }[place]()
    vocabulary = tokenizer.fit([])
    assert vocabulary.size == 7
    assert [t.tolist() for t in vocabulary.single(["the cat the dog", "dog"], 4)] == [[1, 4, 5, 2], [1, 6, 2]]
    end = [2] if place in ("fast", "folder") else []  # a bare tokenizer does not say which token ends a text
    assert [t.tolist() for t in vocabulary.joined(["the bird"])] == [[4, 3, *end]]


def test_tokenizers_in_yaml():
    text = """
data: {name: HuggingFace, folder: some/texts, x: text, y: mood, test: 0.2, tokenizer: {name: Words, size: 500}}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 1}
"""
    sim = rs.Simulation.from_yaml(text)
    assert sim.data.tokenizer == Words(size=500)
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    named = rs.Simulation.from_yaml(text.replace("{name: Words, size: 500}", "{name: Pretrained, hub: gpt2}"))
    assert named.data.tokenizer == Pretrained("gpt2")


def test_invalid_tokenizers(tmp_path):
    with pytest.raises(ConfigError, match="hub, folder, tokenizer"):
        Pretrained()
    with pytest.raises(ConfigError, match=r"Pretrained\.tokenizer"):
        Pretrained(tokenizer="x").fit([])
    with pytest.raises(DataError, match="save_pretrained"):
        Pretrained(folder=tmp_path / "none").fit([])
    (tmp_path / "tokenizer.json").write_text("{")
    with pytest.raises(DataError, match=r"tokenizer\.json"):
        Pretrained(folder=tmp_path / "tokenizer.json").fit([])
    with pytest.raises(ConfigError, match=r"Words\.pattern"):
        Words(pattern="(")
    with pytest.raises(ConfigError, match=r"Words\.pattern"):
        Words(pattern="(a)")


LINES = ["to be or not to be, that is the café"] * 20


@pytest.mark.parametrize(
    "kind", tokenizers.implementations.BaseTokenizer.__subclasses__(), ids=lambda kind: kind.__name__
)
def test_every_class_of_tokenizers_gives_its_own_tokens(kind, tmp_path):
    theirs = type("Own", (kind,), {})()
    theirs.train_from_iterator(LINES, vocab_size=300, show_progress=False)
    right = theirs.encode(LINES[0], add_special_tokens=False).ids
    theirs.enable_truncation(3)  # settings that are left over from other work
    theirs.enable_padding(length=40, pad_token=theirs.id_to_token(0))
    (tmp_path / "tokenizer.json").write_text(theirs.to_str(), "utf-8-sig")
    for tokenizer in (theirs, Pretrained(folder=tmp_path / "tokenizer.json")):
        vocabulary = rs.data.Text("text.txt", tokenizer=tokenizer).tokenizer.fit(LINES)
        assert vocabulary.joined(LINES[:1])[0].tolist() == right
        assert vocabulary.size == theirs.get_vocab_size()
    assert theirs.truncation["max_length"] == 3


def test_tokenizers_with_gaps_without_tokens_or_without_an_unknown_word():
    gaps = Pretrained(tokenizer=Tokenizer(models.WordLevel({"the": 0, "cat": 7}, unk_token="?"))).fit(TEXTS)
    assert gaps.size == 8
    with pytest.raises(DataError, match="unk_token"):
        gaps.joined(["dog"])
    with pytest.raises(DataError, match="Train it first"):
        Pretrained(tokenizer=tokenizers.ByteLevelBPETokenizer()).fit(TEXTS)

"""A saved language model gives transformers the scores and the tokens of the run."""

import shutil
import warnings
from dataclasses import dataclass
from pathlib import Path

import pytest
import torch

import raysim as rs
from raysim.data import Corpus, Text
from raysim.data.tokenizers import Bytes, Characters, Pretrained, Words
from raysim.data.tokens.tokenizing import tokenize
from raysim.models import Decoder
from tests.data.tiny_tokenizer import TEXTS, lines, tiny_tokenizer, written

pytestmark = pytest.mark.slow

PROSE = " ".join(TEXTS)
SMALL = {"vocab_size": 300, "hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def corpus(style="bytes"):
    tiny_tokenizer(style=style)
    tokenize([written("a.jsonl", lines())], Path("tokens"), "tiny")
    return Corpus("tokens", length=8)


def trained(data, model=None, folder=None):
    local = rs.Local(rs.optimizers.Adam(0.1), steps=1, batch_size=2)
    model = Decoder(8, 1) if model is None else model
    return rs.Simulation(data=data, partition=rs.partitions.IID(1), model=model, local=local, rounds=1).run(
        folder
    )


def loaded(result, folder="model-0.1b"):
    """Save, and require the same scores, also beyond the length of a window."""
    from transformers import AutoModelForCausalLM, AutoTokenizer

    with warnings.catch_warnings(record=True) as caught:
        warnings.filterwarnings("always", ".*has its own folder")
        result.save(folder)
    network, tokens = AutoModelForCausalLM.from_pretrained(folder), torch.arange(24).view(2, 12) % 7
    own = result.model()(tokens)
    torch.testing.assert_close(network(tokens).logits, getattr(own, "logits", own), atol=1e-4, rtol=1e-4)
    return network, AutoTokenizer.from_pretrained(f"{folder}/tokenizer" if caught else folder)


@pytest.mark.parametrize("model", [Decoder(24, 2, heads=2, hidden=10, tied=True), Decoder(2, 1)], ids=str)
def test_a_stored_decoder_generates_as_a_llama(model):
    data = corpus("marks")
    trained(data, model, "run")
    network, tokenizer = loaded(rs.Result.read("run"))
    prompt = tokenizer(TEXTS[0], return_tensors="pt")
    assert prompt["input_ids"][0, :3].tolist() == data.load().x_train[0][:3].tolist()  # without <s>
    assert network.generation_config.eos_token_id == tokenizer.eos_token_id == 2
    assert network.config.max_position_embeddings == 8
    assert network.generate(**prompt, max_new_tokens=1).shape[1] == prompt["input_ids"].shape[1] + 1


@pytest.mark.parametrize("kind", ["gpt2", "qwen2"])
def test_a_model_of_transformers_gets_the_tokenizer_of_the_run(kind):
    """By the kind of model, AutoTokenizer may choose a class that splits texts in its own way."""
    from transformers import AutoConfig, AutoModelForCausalLM

    data = corpus("marks")
    config = AutoConfig.for_model(kind, **SMALL, intermediate_size=16, num_key_value_heads=2)
    network = AutoModelForCausalLM.from_config(config)
    before = network.config.eos_token_id
    saved, tokenizer = loaded(trained(data, network))
    assert tokenizer(TEXTS[0])["input_ids"][:3] == data.load().x_train[0][:3].tolist()
    assert (saved.generation_config.eos_token_id, network.config.eos_token_id) == (2, before)


def test_a_pretrained_network_keeps_the_token_before_a_prompt():
    from transformers import LlamaConfig, LlamaForCausalLM

    LlamaForCausalLM(LlamaConfig(**SMALL, intermediate_size=16)).save_pretrained("base")
    _, tokenizer = loaded(trained(corpus("marks"), LlamaForCausalLM.from_pretrained("base")))
    assert tokenizer("to be")["input_ids"][0] == 1


@pytest.mark.parametrize(
    "ours",
    [None, Characters(), Bytes(), Words(8), Words(pattern=r"[\w']+|[.,]"), Pretrained(folder="tiny")],
    ids=str,
)
def test_the_vocabulary_of_a_text_is_saved(ours):
    tiny_tokenizer()
    data = Text(written("a.txt", PROSE), length=8, tokenizer=ours)
    _, tokenizer = loaded(trained(data))
    tokens, windows = tokenizer(PROSE)["input_ids"], data.load().x_train.ravel().tolist()
    assert tokens[: len(windows)] == windows
    assert isinstance(ours, Words) or tokenizer.decode(tokens) == PROSE


@dataclass(frozen=True)
class Shouted(Bytes):
    def fit(self, texts):
        plain = super().fit(texts)
        return plain._replace(joined=lambda texts: plain.joined([text.upper() for text in texts]))


def test_a_tokenizer_that_would_be_wrong_is_left_out():
    with pytest.warns(UserWarning, match="no tokenizer. transformers splits texts in another way"):
        trained(Text(written("a.txt", PROSE), length=8, tokenizer=Shouted())).save("own")
    result = trained(corpus(), folder="run")
    tiny_tokenizer("tokens/tokenizer", "marks")
    with pytest.warns(UserWarning, match="no tokenizer. .* other tokens than during the run"):
        result.save("changed")
    shutil.rmtree("tokens")
    with pytest.warns(UserWarning, match="no tokenizer"):
        rs.Result.read("run").save("gone")
    assert not [*Path().glob("*/tokenizer.json")][1:]  # only the tiny one


class Wrapped(torch.nn.Module):
    def __init__(self, factor):
        from transformers import LlamaConfig, LlamaForCausalLM

        super().__init__()
        self.inner, self.factor = LlamaForCausalLM(LlamaConfig(**SMALL, intermediate_size=16)), factor

    def forward(self, tokens):
        return self.factor * self.inner(tokens).logits


def test_what_transformers_would_compute_differently_is_refused():
    data = corpus()
    loaded(trained(data, Wrapped(1)))
    for model, cause in ((Wrapped(2), "different logits"), (rs.models.CharGRU(), "Simulation.model")):
        with pytest.raises(rs.ConfigError, match=cause):
            trained(data, model).save("refused")
    assert not Path("refused").exists()

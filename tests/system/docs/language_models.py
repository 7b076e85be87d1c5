"""docs/language_models.md: both methods see the same tokens; data-parallel training sends ten times, in 16 bits."""

import shlex

from tests.data.tiny_tokenizer import TEXTS, lines, tiny_tokenizer, written
from tests.support.commands import call
from tests.system.docs import commands
from tests.system.docs.samples import page_text, write_play


def prepare(folder):
    """Also run the commands from documents to a trained model, with a small tokenizer under GPT-2's name."""
    write_play(folder)
    written("plays.jsonl", lines(TEXTS * 5))
    tiny_tokenizer("openai-community/gpt2")
    section = page_text("language_models").partition("## From documents")[2]
    for line, more in zip(commands(section), ([], [], ["rounds=1", "local.steps=1"]), strict=False):
        assert call(*shlex.split(line)[1:], *more) == 0


def check(page, folder):
    diloco, parallel = (page[name].run(None).metrics.iloc[-1] for name in ("diloco", "parallel"))
    assert diloco.tokens_seen == parallel.tokens_seen == 4 * 20 * 4 * 32
    assert parallel.bits_up == 10 * diloco.bits_up * 16 / 32
    assert parallel.sim_seconds_at_10Mbit > 4.5 * diloco.sim_seconds_at_10Mbit

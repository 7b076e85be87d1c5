"""docs/models.md: each network and loss trains, and the rules that refuse batch normalisation are those listed."""

import re

import torch
from torch import nn

import raysim as rs
from raysim._experiment import config
from tests.system.docs import blocks, whole_text
from tests.system.docs.samples import learns, page_text, write_photos, write_play


def prepare(folder):
    exec(blocks(page_text("data"), "python")[0].code, {})  # writes sales.csv, as the page says
    write_photos(folder)
    write_play(folder)


def check(page, folder):
    assert isinstance(page["trained"], nn.Sequential)
    assert not page["trained"].training
    dozen = rs.Local(rs.optimizers.SGD(lr=0.01), epochs=1, batch_size=16)  # of pictures: smaller steps
    learns(page["photos"].replaced(rounds=2, local=dozen))
    fragments = [block.code for block in blocks(whole_text("models.md"), "yaml") if "my_model:" in block.code]
    assert len(fragments) == 3
    for fragment in fragments:
        own = page["sim"].replaced(rounds=2).replaced(config.read(fragment))
        assert config.own_parts(own)
        learns(own)
    check_batch_normalisation()
    check_personal_layers(page["personal"], page["third"])
    check_adapters(page["plays"])
    assert list(page["predicted"]["predicted churned"]) == ["no", "yes"]
    assert {"model.onnx", "predict.py"} <= {file.name for file in (folder / "churn").iterdir()}


def check_batch_normalisation():
    listed = re.search(
        r"raise an error for shared running statistics:\*\*(.*?)\.", page_text("models"), re.S
    )[1]
    rules = [getattr(rs.rules, name) for name in rs.rules.__all__]
    refusing = {rule.__name__ for rule in rules if isinstance(rule, type) and not rule.averages}
    assert set(re.findall(r"`(\w+)`", listed)) == refusing


def check_personal_layers(result, third):
    server = result.model(client="server")
    assert torch.equal(third[0].weight, server[0].weight)
    assert not torch.equal(third[3].weight, server[3].weight)
    assert result.totals["bits_up"] == 10 * 10 * 32 * sum(p.numel() for p in server[0].parameters())


def check_adapters(plays):
    result = learns(plays.replaced(rounds=2))
    adapters = 2 * 4 * (64 + 3 * 64)  # of two layers, rank 4, from 64 numbers to queries, keys and values
    assert len(result.x_P) == adapters
    assert result.totals["bits_up"] == 2 * 10 * 32 * adapters

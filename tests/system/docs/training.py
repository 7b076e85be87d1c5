"""docs/training.md: its rules and settings train, its metrics are measured, and its bits and budget hold."""

from raysim._experiment import config
from tests.system.docs import blocks, whole_text
from tests.system.docs.samples import learns


def check(page, folder):
    for name in ("fedprox", "scaffold", "fedadam", "gossip"):
        learns(page[name].replaced(rounds=3))
    brief = page["sim"].replaced(rounds=3)
    fragments = [config.read(block.code) for block in blocks(whole_text("training.md"), "yaml")]
    ends = [learns(brief.replaced(fields)).metrics.iloc[-1] for fields in fragments]
    (measured,) = (end for end, fields in zip(ends, fragments, strict=True) if "probes" in fields)
    assert 0 < measured["macro_f1"] < 1
    assert measured["drift"] > 0

    last = page["result"].metrics.iloc[-1]
    assert last["client_accuracy_worst"] < last["client_accuracy_mean"]
    assert {"val_accuracy", "client_loss", "client_accuracy_std", "unseen_loss", "server_loss"} <= set(
        last.index
    )
    assert page["short"].totals["round"] == 5
    assert page["short"].reason

    further = page["tested"].metrics.iloc[-1]
    assert further["noisy_accuracy"] < further["accuracy"] != further["loops_accuracy"]
    check_compression(page)


def check_compression(page):
    plain = page["sim"].run(None).totals
    assert plain["bits_up"] == 300 * 4810 * 32 == 46_176_000
    assert page["sparse"].totals["bits_up"] == 300 * 48 * (32 + 13) == 648_000
    brief = page["sim"].replaced(rounds=3)
    fragments = [block.code for block in blocks(whole_text("training.md"), "yaml")]
    (by_layer,) = (brief.replaced(config.read(code)) for code in fragments if "ByLayer" in code)
    assert learns(by_layer).totals["bits_up"] == 30 * (4736 * (4 + 1) + 74 * 16)
    (downlink,) = (brief.replaced(config.read(code)) for code in fragments if "downlink" in code)
    assert learns(downlink).totals["bits_down"] == 30 * 4810 * (32 + 2 * 9)
    for name in ("loco", "denser", "demo"):
        learns(page[name].replaced(rounds=5))

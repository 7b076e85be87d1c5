"""docs/training.md: its rules and settings train, its metric is measured, and its budget holds."""

from tests.docs.samples import learns, with_fragments


def check(page, folder):
    for name in ("fedadam", "gossip"):
        learns(page[name].replaced(rounds=3))
    brief = page["sim"].replaced(rounds=3)
    _, measured, _ = (learns(each).metrics.iloc[-1] for each in with_fragments("training", brief))
    assert measured["top2"] > measured["accuracy"]
    assert "drift" in brief.replaced({"probes": ["Drift"]}).run(None).metrics

    last = page["result"].metrics.iloc[-1]
    assert last["client_accuracy_worst"] < last["client_accuracy_mean"]
    assert {"val_accuracy", "client_loss", "client_accuracy_std", "unseen_loss", "server_loss"} <= set(
        last.index
    )
    assert page["short"].totals["round"] == 5
    assert page["short"].reason

"""docs/own_training.md: each way trains."""

from tests.system.docs.samples import learns


def check(page, folder):
    assert page["result"].metrics["accuracy"].iloc[-1] > 0.6
    assert {"train_loss", "local_steps"} <= set(page["result"].metrics)
    for name in ("radam", "remembering", "given"):
        learns(page[name].replaced(rounds=3))

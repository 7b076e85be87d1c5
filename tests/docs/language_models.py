"""docs/language_models.md: both methods see the same tokens, and data-parallel training sends ten times as much."""

from tests.docs.samples import write_play

prepare = write_play


def check(page, folder):
    diloco, parallel = (page[name].run(None).metrics.iloc[-1] for name in ("diloco", "parallel"))
    assert diloco.tokens_seen == parallel.tokens_seen == 4 * 20 * 4 * 32
    assert parallel.bits_up == 10 * diloco.bits_up
    assert parallel.sim_seconds_at_10Mbit > 9 * diloco.sim_seconds_at_10Mbit

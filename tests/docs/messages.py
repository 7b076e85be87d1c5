"""docs/messages.md: the bits that it prints."""

from raysim import spec
from tests.docs import blocks, whole_text
from tests.docs.samples import learns


def check(page, folder):
    plain = page["plain"].totals
    assert plain["bits_up"] == 400 * 4810 * 32 == 61_568_000
    assert page["sparse"].totals["bits_up"] == 400 * 48 * (32 + 13) == 864_000
    fragments = [spec.read(block.code) for block in blocks(whole_text("messages.md"), "yaml")]
    _, by_layer, downlink, _ = (learns(page["sim"].replaced(fields)) for fields in fragments)
    assert by_layer.totals["bits_up"] == 400 * (4736 * (4 + 1) + 74 * 16)
    assert downlink.totals["bits_down"] == 100 * 4810 * (32 + 19 * 9) > plain["bits_down"]

    for name in ("loco", "denser", "demo"):
        learns(page[name].replaced(rounds=5))

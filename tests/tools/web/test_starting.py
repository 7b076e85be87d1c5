"""Runs that are started and stopped in the browser."""

import pytest

from tests.tools.web.browser import until
from tests.tools.web.page_content import cells

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

EXPERIMENT = """name: typed
data: Digits
partition: {name: IID, clients: 4}
model: {name: MLP, hidden: [4]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 4}
rounds: 3
"""


def test_a_run_is_typed_corrected_started_and_stopped(served):
    page = served("#tab=start").page
    editor, start = page.get_by_label("experiment as YAML"), page.get_by_role("button", name="start")
    editor.fill(EXPERIMENT.replace("lr: 0.1", "rate: 0.1"))
    page.get_by_text("local.optimizer: SGD has no field 'rate'").wait_for()
    assert page.locator(".numbers .wrong").inner_text() == "5"
    assert start.is_disabled()

    editor.fill(EXPERIMENT)
    page.get_by_text("4 clients, 3 rounds, Averaging").wait_for()
    start.click()
    until(page, lambda: "finished" in cells(page, "typed-1")[2])
    assert cells(page, "typed-1")[3] == "3 / 3"

    page.get_by_role("link", name="new run").click()
    editor.fill(EXPERIMENT.replace("rounds: 3", "rounds: 1000000"))
    page.get_by_text("4 clients, 1000000 rounds, Averaging").or_(
        page.get_by_text("1,000,000 rounds")
    ).wait_for()
    start.click()
    until(page, lambda: cells(page, "typed-2")[2:3] == ["running"])
    page.get_by_role("button", name="stop").click()
    until(page, lambda: "stopped" in cells(page, "typed-2")[2])

"""The page as people use it: typing key by key while runs train, pressing twice, and on a screen of pixel ratio 2."""

import contextlib
import itertools
import struct
import threading
from pathlib import Path
from xml.etree import ElementTree

import pytest

from raysim._tools.web.page_server import Server
from tests.tools.web.browser import Watched, until
from tests.tools.web.fake_cluster import ADDRESS
from tests.tools.web.made_jobs import write_progress, write_study
from tests.tools.web.made_runs import MadeRun, falling, row, with_fields
from tests.tools.web.page_content import cells, drawn, saved

pytestmark = [pytest.mark.slow, pytest.mark.external]

EXPERIMENT = """name: typed
data: Digits
partition: {name: IID, clients: 4}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 4}
rounds: 1000000
"""
RECORD_CANVAS = """
  window.painted = {fonts: new Set(), dashes: new Set()};
  const {fillText, stroke} = CanvasRenderingContext2D.prototype;
  CanvasRenderingContext2D.prototype.fillText = function (...values) {
    painted.fonts.add(parseFloat(this.font));
    fillText.apply(this, values);
  };
  CanvasRenderingContext2D.prototype.stroke = function (...values) {
    this.getLineDash().forEach((length) => painted.dashes.add(length));
    stroke.apply(this, values);
  };
"""
TEXT_BOXES = "texts => texts.map((text) => text.getBoundingClientRect().toJSON())"


@contextlib.contextmanager
def growing(run):
    """Add rounds to a run all the time."""
    done = threading.Event()

    def train():
        while not done.wait(0.05):
            run.add([row(run.digest.rows, 0.5)])

    thread = threading.Thread(target=train)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def type_across_updates(page, box, text):
    """Type at a usual pace while updates arrive, and return what the box then holds."""
    rows = "import('./assets/runs.js').then(({runs}) => runs.get('live').rows)"
    before = page.evaluate(rows)
    box.press_sequentially(text, delay=90)
    assert page.evaluate(rows) > before
    page.wait_for_timeout(600)
    return box.input_value()


def test_text_boxes_keep_what_is_typed_while_a_run_trains(tmp_path, served):
    MadeRun(tmp_path / "other", with_fields(rule="FedProx")).add(falling(3)).end()
    with growing(MadeRun(tmp_path / "live")):
        watched = served()
        page = watched.page
        page.get_by_text("2 runs").wait_for()
        box, text = page.get_by_label("filter runs"), "local.optimizer.lr>0.001 rule=Averaging"
        assert type_across_updates(page, box, text) == text
        until(page, lambda: watched.names() == ["live"])
        box.press("Home")
        assert type_across_updates(page, box, "status=running seed=0 ") == f"status=running seed=0 {text}"

        page.get_by_role("link", name="new run").click()
        editor, text = page.get_by_label("experiment as YAML"), "data: Digits\nmodel: Linear\nrounds: 3"
        editor.clear()
        assert type_across_updates(page, editor, text) == text


def test_a_run_starts_once_is_drawn_beside_ticked_ones_and_stops_once(tmp_path, served):
    MadeRun(tmp_path / "earlier").add(falling(3)).end()
    page = served("#ticked=earlier").page
    asked = []
    page.on("request", lambda request: asked.append(request.url.rpartition("/")[2]))
    page.get_by_role("link", name="new run").click()
    editor = page.get_by_label("experiment as YAML")
    editor.fill(EXPERIMENT)
    page.get_by_text("4 clients").wait_for()
    for _ in range(2):
        page.keyboard.press("Control+Enter")
    try:
        until(page, lambda: cells(page, "typed-1")[2:3] == ["running"])
        page.locator(".plot").first.scroll_into_view_if_needed()
        until(page, lambda: sorted(drawn(page)) == ["earlier", "typed-1"])
    finally:
        page.get_by_role("button", name="stop").dblclick()
    until(page, lambda: "stopped" in cells(page, "typed-1")[2])
    assert (asked.count("start"), asked.count("stop")) == (1, 1)


def test_a_double_click_acts_on_the_cluster_once(fake, tmp_path, browser):
    fake.put("digits-1")
    with (
        contextlib.closing(Server(tmp_path, port=0, address=ADDRESS)) as server,
        contextlib.closing(Watched(browser, server.url)) as watched,
    ):
        page = watched.open("#tab=cluster")
        asked = []
        page.on("request", lambda request: asked.append(request.method))
        page.get_by_role("button", name="stop").dblclick()
        until(page, lambda: fake.stopped)
        assert asked.count("POST") == 1


def test_labels_and_dashes_have_the_same_size_at_any_pixel_ratio(tmp_path, served):
    write_study(tmp_path / "s")
    for view in ("#folder=s", "#job=s"):
        sizes = []
        for ratio in (1, 2):
            page = served(view, device_scale_factor=ratio).page
            page.add_init_script(RECORD_CANVAS)
            page.reload()
            until(page, lambda page=page: page.evaluate("painted.fonts.size && painted.dashes.size"))
            painted = page.evaluate("[Math.min(...painted.fonts), Math.min(...painted.dashes)]")
            sizes.append([size / ratio for size in painted])
        assert sizes[0] == sizes[1]
        assert sizes[0][0] >= 10


@pytest.mark.parametrize(
    "stem", ["a", "FedProx with momentum and clipping, Dirichlet 0.1, lr=0.03", "W" * 120]
)
def test_no_texts_of_a_saved_figure_overlap_or_leave_it(tmp_path, served, stem):
    names = [f"{stem} {i}" for i in range(24)]
    for i, name in enumerate(names):
        MadeRun(tmp_path / name).add(falling(20, 0.01 * (i + 1))).end()
    watched = served()
    page = watched.page
    page.get_by_text("24 runs").wait_for()
    page.get_by_label("tick all of this page").check()
    page.locator(".plot").first.scroll_into_view_if_needed()
    until(page, lambda: sorted(drawn(page)) == sorted(names))
    picture = watched.context.new_page()
    picture.set_content(f'<body style="margin: 0">{saved(page, "svg")}')
    boxes, whole = picture.locator("text").evaluate_all(TEXT_BOXES), picture.locator("svg").bounding_box()
    assert len(boxes) > len(names)
    for box in boxes:
        assert 0 <= box["left"] < box["right"] <= whole["width"]
        assert 0 <= box["top"] < box["bottom"] <= whole["height"]
    for a, b in itertools.combinations(boxes, 2):
        assert min(a["right"], b["right"]) <= max(a["left"], b["left"]) or (
            min(a["bottom"], b["bottom"]) <= max(a["top"], b["top"])
        )
    with page.expect_download() as download:
        page.get_by_role("button", name="png").first.click()
    size = struct.unpack(">II", Path(download.value.path()).read_bytes()[16:24])
    assert size == (2 * whole["width"], 2 * whole["height"])


def test_a_saved_figure_of_a_study_names_its_axes_once_in_its_title(tmp_path, served):
    write_study(tmp_path, conditions=("",))
    page = served().page
    title = ElementTree.fromstring(saved(page, "svg")).find("{*}text").text
    assert title == "loss against rounds"


def test_the_bar_of_a_study_is_never_full_before_its_end(tmp_path, served):
    write_progress(tmp_path, "running", ended=2, total=4, share=0.5)
    page = served().page
    position = lambda: page.locator("progress").evaluate("bar => bar.position")
    until(page, lambda: position() == 0.5)
    write_progress(tmp_path, "running", ended=4, total=4, share=1.0)  # as after a look
    page.get_by_text("more runs may follow").wait_for()
    assert position() == -1  # it moves, without a length
    write_progress(tmp_path, "finished", ended=4, total=4, share=1.0)
    page.get_by_text("more runs may follow").wait_for(state="detached")

"""In a notebook runs show their progress, results show themselves, interrupting keeps what there is; examples hold."""

import re

import pytest

from tests.support.notebooks import NOTEBOOKS, ROOT, Kernel

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("unchanged_product")]

SMALL = "from tests.support.experiments import digits"

CLAIMS = {
    "first_steps": """
assert result.metrics["accuracy"].iloc[-1] > 0.9
assert (network(torch.from_numpy(digits.x_test)).argmax(1).numpy() == digits.y_test).mean() > 0.9
after_8 = {name: sum(run["loss"].iloc[2] for run in runs) for name, runs in study.runs.items()}
assert after_8["alike"] < 0.9 * after_8["different"]
assert abs(study.table()["accuracy"].diff().iloc[1]) < 0.03
""",
    "choosing_a_learning_rate": """
assert sweep.best().local.optimizer.lr == 0.3
best_of = {steps: rows["local.optimizer.lr"].iloc[0] for steps, rows in grid.table().groupby("local.steps", sort=False)}
assert best_of[1] == 1.0 and best_of[16] == 0.3
assert grid.table()["val_loss"].iloc[0] * 5 < grid.table().query("`local.optimizer.lr` == 1")["val_loss"].max()
""",
    "a_new_rule": """
assert (unlimited.x_P - known.x_P).abs().max() < 1e-6
final = study.table()["accuracy"]
assert final["FedAvg, attacked"] < 0.5 < 0.9 < final["capped, attacked"]
assert abs(final["FedAvg"] - final["capped"]) < 0.02
""",
    "a_papers_claim": """
left = {name: runs[0]["loss"].iloc[-1] - least for name, runs in study.runs.items()}
drift = [left[f"FedAvg, learning rate {lr}"] for lr in (0.2, 0.1, 0.05)]
assert drift[0] > 2 * drift[1] > 4 * drift[2] > 1e-4
assert abs(left["SCAFFOLD, learning rate 0.2"]) < 1e-7
""",
}
"""What each notebook says of its numbers, as code that runs after its last cell."""


@pytest.fixture(scope="module")
def kernel():
    """One for all tests: it takes longer to start than they take."""
    made = Kernel()
    yield made
    made.close()


def test_every_notebook_has_its_claims():
    assert {path.stem for path in NOTEBOOKS} == set(CLAIMS)


def test_the_links_of_notebooks_lead_to_files():
    pattern = re.compile(r"\]\(([\w./]+\.(?:md|ipynb))")
    links = [
        path.parent / link for path in NOTEBOOKS for link in pattern.findall(path.read_text(encoding="utf-8"))
    ]
    assert links
    assert [link for link in links if not link.exists()] == []


@pytest.mark.parametrize("path", NOTEBOOKS, ids=lambda path: path.stem)
def test_a_notebook_runs_and_what_it_says_holds(kernel, path, tmp_path):
    notebook = kernel.execute(path, tmp_path, CLAIMS[path.stem])
    text = str([cell.get("outputs") for cell in notebook.cells])
    assert "Warning" not in text
    assert str(ROOT) not in path.read_text()
    assert path.stat().st_size < 250_000


def test_interrupting_a_cell_stops_after_the_round_and_keeps_the_result(kernel):
    """The bar is one output that changes in its place; the cell goes on after the run."""
    text = lambda content: content.get("data", {}).get("text/plain", "")
    under_way = lambda content: "client updates/s" in text(content)
    code = f"{SMALL}\nresult = digits(rounds=100_000).run(None, progress=True)\nprint(result.status, '!')"
    found = kernel.run(code, under_way)
    kinds = [kind for kind, _ in found]
    assert kinds.count("display_data") == 1
    assert "error" not in kinds
    bars = [content for kind, content in found if kind in ("display_data", "update_display_data")]
    assert len({content["transient"]["display_id"] for content in bars}) == 1
    assert '<progress value="0" max="100000"' in bars[0]["data"]["text/html"]
    printed = "".join(content["text"] for kind, content in found if kind == "stream")
    assert printed.endswith("stopped !\n")
    assert "\x1b" not in printed
    [(_, last)] = [item for item in kernel.run("result") if item[0] == "execute_result"]
    assert "stopped after round" in text(last)
    assert "<img" in last["data"]["text/html"]


def test_figures_are_shown_without_pyplot(kernel):
    found = kernel.run(f"{SMALL}\ndigits(rounds=1).run(None).plot()")
    [shown] = [content["data"] for kind, content in found if kind == "execute_result"]
    assert "image/png" in shown


def test_a_study_shows_its_progress_unasked_until_it_is_interrupted(kernel):
    code = f"""{SMALL}
import raysim as rs
rs.Study("s", {{"<b>a": digits(rounds=2), "b": digits(rounds=10**6)}}, concurrent=1).run(None)
"""
    found = kernel.run(code, interrupt=lambda content: "1 of 2 runs" in str(content))
    kinds = [kind for kind, _ in found]
    assert (kinds.count("display_data"), kinds.count("stream")) == (1, 0)
    last = [content for kind, content in found if kind == "update_display_data"][-1]["data"]
    assert last["text/plain"].startswith("1 of 2 runs, stopped")
    assert "&lt;b&gt;a" in last["text/html"]


def test_a_sweep_is_one_output(kernel):
    code = f"""{SMALL}
import raysim as rs
rs.tuning.sweep(digits(rounds=2), {{"local.optimizer.lr": [0.1, 0.2]}}, folder=None, progress=True);
"""
    found = kernel.run(code)
    kinds = [kind for kind, _ in found]
    assert kinds.count("display_data") == 1
    last = [content for kind, content in found if kind == "update_display_data"][-1]
    assert last["data"]["text/plain"].startswith("2 of 2 runs")

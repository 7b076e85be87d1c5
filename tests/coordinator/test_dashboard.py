"""The dashboard draws what raysim and Ray export, and Prometheus finds them."""

import json
import re
from pathlib import Path

import pytest
import yaml

from raysim._coordinator.listeners import ray_metrics

CLUSTER = Path(__file__).parents[2] / "cluster"


def dashboard():
    return json.loads((CLUSTER / "grafana.json").read_text())


def queries():
    return [target["expr"] for panel in dashboard()["panels"] for target in panel.get("targets", [])]


def metrics(*texts):
    """Names of Ray's and raysim's metrics there."""
    return {name for text in texts for name in re.findall(r"\bray_\w+", text)}


def names():
    """All that the dashboard asks for, to draw it or to know the runs."""
    variables = [variable["query"] for variable in dashboard()["templating"]["list"]]
    return metrics(*queries(), *(query["query"] for query in variables if isinstance(query, dict)))


def rays_own():
    """What Ray's own dashboards draw."""
    import ray

    folder = Path(ray.__file__).parent / "dashboard" / "modules" / "metrics" / "dashboards"
    return metrics(*(file.read_text() for file in folder.glob("*.py")))


def test_the_dashboard_draws_what_raysim_exports_and_what_ray_has():
    ours = {name for name in names() if name.startswith("ray_raysim")}
    assert ours == ray_metrics.prometheus_metric_names()  # and nothing that is exported is left out
    assert names() - ours <= rays_own() | {
        "ray_object_store_used_memory"
    }  # which Ray exports, but does not draw


def test_the_dashboard_can_be_imported():
    board = dashboard()
    datasource, run = board["templating"]["list"]
    assert datasource.items() >= {"type": "datasource", "query": "prometheus", "name": "datasource"}.items()
    assert run.items() >= {"type": "query", "name": "run", "multi": True}.items()
    panels = [panel for panel in board["panels"] if panel["type"] != "row"]
    assert len({panel["id"] for panel in board["panels"]}) == len(board["panels"])
    assert {p["datasource"]["uid"] for p in [*panels, run]} == {"${datasource}"}
    cells = [
        (x, y)
        for g in (panel["gridPos"] for panel in board["panels"])
        for x in range(g["x"], g["x"] + g["w"])
        for y in range(g["y"], g["y"] + g["h"])
    ]
    assert len(cells) == len(set(cells))
    assert max(x for x, _ in cells) < 24


@pytest.mark.parametrize("query", queries())
def test_queries_choose_the_run_and_close_what_they_open(query):
    assert all(query.count(a) == query.count(b) for a, b in ("()", "[]", "{}"))
    assert query.count("ray_raysim") == query.count('{run=~"$run"}')
    assert query.count("_total{") == query.count("rate(")


def test_legends_name_labels_that_are_left():
    for panel in dashboard()["panels"]:
        for target in panel.get("targets", []):
            left = ",".join(re.findall(r"by \(([^)]*)\)", target["expr"]))
            named = re.findall(r"{{(\w+)}}", target["legendFormat"])
            assert set(named) <= set(re.split(r",\s*", left)), panel["title"]


def test_prometheus_reads_the_file_that_ray_writes():
    from ray._private.ray_constants import PROMETHEUS_SERVICE_DISCOVERY_FILE

    text = (CLUSTER / "prometheus.yml").read_text()
    assert "prometheus --config.file=cluster/prometheus.yml" in text.splitlines()[0]
    (job,) = yaml.safe_load(text)["scrape_configs"]
    token = (Path("/home/me/raysim/cluster") / job["authorization"]["credentials_file"]).resolve()
    assert token == Path("/home/me/.ray/auth_token")  # where launchers put it
    (files,) = (entry["files"] for entry in job["file_sd_configs"])
    assert files == [f"/tmp/ray/session_latest/{PROMETHEUS_SERVICE_DISCOVERY_FILE}"]

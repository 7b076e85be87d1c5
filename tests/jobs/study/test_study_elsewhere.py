"""Studies whose runs lie behind a URL, or are made by others: read when they have ended, never taken away."""

import shutil
from pathlib import Path

import pandas as pd
import pytest

import raysim as rs
from tests.jobs.study.small import TEXT


@pytest.mark.slow
def test_a_study_behind_a_url_is_that_on_a_disk(finished, tmp_path):
    url = f"file://{tmp_path}/there"
    first = rs.Study.from_yaml(TEXT).read(finished)
    second, told = rs.Study.from_yaml(TEXT).run(url), []
    again = rs.Study.from_yaml(TEXT).run(url, tell=told.append)
    read = rs.Study.from_yaml(TEXT).read(url)
    columns = ["loss", "loss_sd", "bits_up"]
    for other in (second, again, read):
        pd.testing.assert_frame_equal(other.table()[columns], first.table()[columns])
    assert len(told) == 4
    with pytest.raises(rs.ConfigError, match="--fresh removes"):
        rs.Study.from_yaml(TEXT).run(url, fresh=True)


@pytest.mark.slow
def test_a_run_that_a_cluster_may_have_is_not_taken_from_it(copied):
    state = Path("out/slow-1/run.json")
    state.write_text(state.read_text().replace('"finished"', '"running"'))
    with pytest.raises(rs.ConfigError, match=r"slow-1 is running.*--ended"):
        rs.Study.from_yaml(TEXT).run(f"file://{Path('out').absolute()}")


def test_reading_runs_nothing_and_leaves_out_what_has_not_ended(copied):
    two, told = rs.Study.from_yaml(TEXT), []
    said = r"4 of the study's 4 runs in nowhere have not ended"
    with pytest.raises(rs.ConfigError, match=said):
        two.read("nowhere")
    assert not Path("nowhere").exists()
    Path("out/slow-1/run.json").write_text('{"status": "running", "round": 1, "rounds": 3}')
    shutil.rmtree("out/slow-0")
    found = two.read("out", tell=told.append)
    assert list(found.runs) == ["plain"]
    assert [line.partition(": ")[2] for line in told[2:]] == ["left out: not begun", "left out: running"]
    found.figure()


@pytest.mark.slow
def test_conditions_are_compared_before_all_have_ended(tmp_path):
    grid = TEXT + "  conditions: {calm: {}, wild: {local.batch_size: 1}}\n"
    four = rs.Study.from_yaml(grid, ["study.seeds=1"]).run(tmp_path)
    shutil.rmtree(tmp_path / four.experiments()[0][1])
    assert "| calm | – |" in four.read(tmp_path).table("markdown")
    assert [len(panel.lines) for panel in four.plot().axes] == [1, 2]
    assert four.figure().axes[0].texts[0].get_text() == "–"

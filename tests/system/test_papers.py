"""Papers: claims that the manual calls supported hold in short runs with fixed seeds."""

import math
from pathlib import Path

import pandas as pd
import pytest

from raysim._tools.bench import paired_timing
from tests.system.docs.more_papers import answers
from tuning.papers import Results, Size, read_paper_files

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
PAPERS = sorted((ROOT / read_paper_files.FOLDER).glob("*.py"))
PUBLISHED = sorted((ROOT / read_paper_files.PUBLISHED).glob("*.py"))
AT_SCALE = sorted((ROOT / read_paper_files.AT_SCALE).glob("*.py"))
TUNED = [file for file in PAPERS if "Paper.of_studies" in file.read_text(encoding="utf-8")]
NOISY = ("gossip_pga", "stochastic_sign")
"""Papers with a claim that holds in the mean of three short runs, but barely or not in the first."""


@pytest.mark.parametrize("file", sorted({*PAPERS} - {*TUNED}), ids=lambda file: file.stem)
def test_supported_claims_hold_in_short_runs(file, ray_session):
    paper, written = read_paper_files.read(file), answers(file.stem)
    findings = paper.run(Size("short"), seeds=3 if file.stem in NOISY else 1).findings
    supported = [found for found in findings if written[found.claim.text] == "supported"]
    assert supported
    for found in supported:
        assert found.claim.holds(found.value), (found.claim.text, found.measured_text)


@pytest.mark.parametrize("file", TUNED, ids=lambda file: file.stem)
def test_tuned_papers_run_to_their_table_and_figure(file):
    """On digits and with few trials, which decides nothing. A wrong label would otherwise show after an hour."""
    results = read_paper_files.read(file).run(Size("short"), seeds=1)
    assert not any(math.isnan(found.value) for found in results.findings)
    assert all(panel.lines for panel in results.figure().axes)


def test_thousands_of_clients_train_far_faster_than_one_after_the_other():
    """Both on one thread. The usual factor is several times this bound, which leaves room for a busy machine."""
    assert paired_timing.pair("many", rounds=3)["ratio"] > 5


@pytest.mark.parametrize("file", [*PAPERS, *PUBLISHED], ids=lambda file: file.stem)
def test_experiments_of_every_size_can_be_made(file, tmp_path):
    paper = read_paper_files.read(file)
    sizes = [Size(name, tmp_path if file in PUBLISHED else None) for name in ("short", "usual", "full")]
    short, usual, full = ({label.rstrip("0123456789") for label in paper.experiments(size)} for size in sizes)
    assert all((short, usual, full))
    assert file not in TUNED or short == usual == full


@pytest.mark.parametrize("file", PAPERS, ids=lambda file: file.stem)
def test_experiments_at_the_scale_of_the_paper_can_be_made(file, tmp_path, monkeypatch):
    monkeypatch.chdir(ROOT)
    assert read_paper_files.read(read_paper_files.full_scale_paper_file(file.relative_to(ROOT))).experiments(
        Size("full", tmp_path)
    )


@pytest.mark.parametrize("file", [*PUBLISHED, *AT_SCALE], ids=lambda file: file.stem)
def test_claims_find_the_runs_that_they_compare(file, tmp_path):
    """A wrong label would otherwise show after hours of training."""
    paper = read_paper_files.read(file)
    table = pd.DataFrame(dict.fromkeys(("round", "accuracy", "sim_seconds", "bits_up"), (0, 1)))
    table["client_accuracy_mean"] = table["accuracy"]
    table = table.assign(**dict.fromkeys(("loss", "train_loss", "deviation_relative"), (2, 0.5)))
    runs = dict.fromkeys(paper.experiments(Size("full", tmp_path)), table)
    assert all(math.isfinite(claim.value(runs)) for claim in paper.claims)
    assert Results(paper, [runs], [], 1, 0).figure().axes[0].lines

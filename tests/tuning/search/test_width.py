"""The field ``at_once``: the stages that it gives, and that it belongs to the job."""

import pytest

import raysim as rs
from raysim import Placement
from raysim._jobs import idle_worker_advice
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.idle_worker_advice import Width, advise_on_idle_workers
from raysim.tuning import Sweep
from tests.tuning.parts import LR, defined, refused, tiny
from tests.tuning.search.small_study import study, trials
from tuning.search.staged_search import StagedSearch
from tuning.storage.run_records import Run
from tuning.sweeps.running_sweep_state import OpenSweep, group_for_vectorising

pytestmark = pytest.mark.usefixtures("blank_figures")


def sizes_of_stages(over, **options):
    search = StagedSearch(defined(over, search="adaptive", **options))
    sizes = []
    while batch := search.ask():
        sizes.append(len(batch))
        for proposal in batch:
            loss = proposal.values[LR] + 0.1 / proposal.values[LR]
            search.tell([Run(*proposal, "finished", [{"round": 1, "loss": loss}])])
    assert len({point[LR] for point in search.points}) == len(search.points)
    return sizes


@pytest.mark.parametrize(
    ("at_once", "total", "sizes"),
    [
        (None, 10, [4, 3, 3, 6]),
        (1, 6, [4, 1, 1, 6]),
        (8, 20, [8, 8, 4, 8]),
        (64, 128, [64, 64, 12]),
        (9, 2, [2, 4]),
    ],
)
def test_stages_have_the_written_size_and_trials_stay_exact(at_once, total, sizes):
    assert sizes_of_stages([LR], at_once=at_once, trials=total) == sizes


def test_a_wide_search_ends_with_its_list():
    assert sizes_of_stages({LR: [0.1, 0.2, 0.4]}, at_once=12, trials="auto") == [3, 6]


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"at_once": 0}, "sweep.at_once"),
        ({"at_once": 10**9}, "at most 10,000"),
        ({"at_once": 8, "search": "quasi"}, "belongs to search: adaptive"),
    ],
)
def test_wrong_widths_are_refused(options, said):
    with refused(said):
        rs.tuning.sweep(tiny(), [LR], folder=None, **{"search": "adaptive"} | options)


def test_a_run_that_has_ended_moves_no_other_into_another_stack():
    definition = defined([LR], search="adaptive", at_once=6)
    sweep = OpenSweep(definition, runs=[], folder=None, records=None, watch=None)
    keys = sweep.search.due
    assert group_for_vectorising(sweep, keys[1:]) == [keys[1:3], keys[3:]]


@pytest.mark.slow
def test_a_wide_study_resumes_with_the_same_trials(tmp_path):
    tune = {"at_once": 7, "trials": 16}
    whole, count = study(None, tune)
    for _ in range(2):
        with pytest.raises(KeyboardInterrupt):
            study(tmp_path, tune, stop_after=count // 3)
    assert trials(study(tmp_path, tune)[0]).equals(trials(whole))
    stored = Sweep.read(tmp_path / "tuning" / "FedAvgM")
    assert (stored.definition.block.at_once, stored.missing()) == (7, "")


@pytest.mark.slow
def test_a_search_that_is_widened_keeps_its_trials(tmp_path):
    rules = {"FedAvg": rs.rules.FedAvg()}
    with pytest.raises(KeyboardInterrupt):
        study(tmp_path, {"trials": 18}, stop_after=7, rules=rules)
    widened, ran = study(tmp_path, {"trials": 18, "at_once": 6}, rules=rules)
    assert ran == len(widened.tuning.runs) - 7


@pytest.mark.parametrize(
    ("widths", "cores", "concurrent", "advised"),
    [
        ([Width("sweep", 3, 1)], 64, None, 12),
        ([Width("sweep", 3, 1)], 8, None, 8),
        ([Width("sweep", 3, 2), None, Width("sweep", 3, 2)], 32, None, 8),
        ([Width("sweep", 3, 1, trials=16)], 64, None, 5),
        ([Width("sweep", 3, 1, trials=8)], 64, None, None),
        ([Width("sweep", 3, 1)], 4, None, None),
        ([Width("sweep", 3, 1)], 64, 4, None),
        ([Width("sweep", 12, 1)], 64, None, None),
        ([None], 64, None, None),
    ],
)
def test_a_mostly_idle_job_says_what_to_write(widths, cores, concurrent, advised, monkeypatch):
    monkeypatch.setattr(idle_worker_advice, "usable_cores", lambda: cores)
    job = JobWorkload(Placement(), [], runs=9, concurrent=concurrent)
    hardware = Hardware(most=min(9, concurrent or cores), is_local=True)
    lines = advise_on_idle_workers(widths, job, hardware)
    assert [f"sweep.at_once={advised}." in line for line in lines] == [True] * bool(advised)

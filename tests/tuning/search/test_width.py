"""The field ``at_once``: the stages that it gives, and that it belongs to the job."""

import re

import pytest

import raysim as rs
from tests.tuning.hardware import told_before_training
from tests.tuning.parts import LR, interrupt, refused, tiny
from tests.tuning.search.exact import search_on, tried
from tests.tuning.search.small_study import study

pytestmark = pytest.mark.usefixtures("blank_figures")


def sizes_of_stages(over, **options):
    sweep = search_on(lambda point, _: [{"round": 1, "loss": point[LR] + 0.1 / point[LR]}], over, **options)
    assert len({point[LR] for point in tried(sweep)}) == len(tried(sweep))
    return sweep.stage_sizes


@pytest.mark.slow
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


def test_a_run_that_has_ended_moves_no_other_into_another_stack(tmp_path, monkeypatch):
    def stacks_before_interruption(**options):
        with monkeypatch.context() as patch:
            stacks = interrupt(patch, call=2)
            with pytest.raises(KeyboardInterrupt):
                rs.tuning.sweep(tiny(), [LR], search="adaptive", at_once=6, folder=tmp_path, **options)
        return [[run.local.optimizer.lr for run in stack] for stack in stacks]

    first, second = stacks_before_interruption()
    assert len(first) == len(second) == 3
    log = tmp_path / "trials.jsonl"
    log.write_text(log.read_text().splitlines(keepends=True)[0])
    assert stacks_before_interruption(resume=True) == [first[1:], second]


@pytest.mark.slow
def test_a_search_that_is_widened_keeps_its_trials(tmp_path):
    rules = {"FedAvg": rs.rules.FedAvg()}
    with pytest.raises(KeyboardInterrupt):
        study(tmp_path, {"trials": 18}, stop_after=7, rules=rules)
    widened, ran = study(tmp_path, {"trials": 18, "at_once": 6}, rules=rules)
    assert ran == len(widened.tuning.runs) - 7


@pytest.mark.parametrize(
    ("options", "cores", "advised"),
    [
        ({}, 64, ["12"]),
        ({}, 8, ["8"]),
        ({"seeds": 2, "variants": {"a": {}, "b": {"local.steps": 1}}}, 32, ["8"]),
        ({"trials": 16}, 64, ["5"]),
        ({"trials": 8}, 64, []),
        ({}, 4, []),
        ({"concurrent": 4}, 64, []),
        ({"at_once": 12}, 64, []),
        ({"search": "quasi", "trials": 16}, 64, []),
    ],
)
def test_a_mostly_idle_job_says_what_to_write(options, cores, advised):
    options = {"search": "adaptive", "trials": "auto", "folder": None} | options
    told = told_before_training(lambda tell: rs.tuning.sweep(tiny(), [LR], tell=tell, **options), cores)
    assert re.findall(r"sweep\.at_once=(\d+)\.", told) == advised

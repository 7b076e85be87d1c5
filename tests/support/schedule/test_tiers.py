"""By their recorded costs, the tiers keep their budgets. A change draws the tests that are near it."""

import subprocess

import pytest

from tests.support.schedule import changes, tiers
from tests.support.schedule.costs import ONLY, ROOT, Case, Costs, Entry
from tests.support.schedule.recording import add_measurements


@pytest.fixture(scope="module")
def costs():
    return Costs.read()


def test_each_tier_is_within_its_budget(costs):
    rounding = 1e-6
    assert costs.total(tiers.first(costs)) <= tiers.FIRST + rounding
    assert costs.total(tiers.landing(costs, {}, "")) <= tiers.LANDING + rounding
    assert costs.total(costs.cases()) <= tiers.SHARDS


@pytest.mark.parametrize("tier", ["first", "landing"])
def test_tests_that_run_at_any_cost_exist_and_leave_room_for_others(tier, costs):
    names, budget = (tiers.MISSION, tiers.FIRST) if tier == "first" else (tiers.ALWAYS, tiers.LANDING)
    cases = costs.cases()
    assert costs.total(tiers.named(cases, names)) < budget / 3
    for name in (*names, *tiers.PAIRS):
        file, _, test = name.partition("::")
        assert f"def {test}" in (ROOT / file).read_text(encoding="utf-8")
        assert tiers.named(cases, [name])


def test_few_cases_lack_a_record(pytestconfig):
    new = pytestconfig.pluginmanager.get_plugin("selector").new
    files = " ".join(sorted({Case.of(name).file for name in new}))
    assert len(new) <= tiers.MOST_NEW, f'Run: pytest --record-costs -m "" {files}'


def made_up(files, needs=("slow",)):
    """Files with ten tests of a second each."""
    names = [f"{file}.py::test_{number}" for file in range(files) for number in range(10)]
    return Costs({name: Entry(set(needs), {ONLY: 1.0}) for name in names})


def test_a_dear_mission_exceeds_the_budget_instead_of_being_dropped():
    costs = Costs({f"{tiers.MISSION[0]}::test": Entry(seconds={ONLY: tiers.FIRST + 1})})
    assert costs.total(tiers.first(costs)) > tiers.FIRST


def test_a_landing_has_the_changed_file_and_the_others_take_turns():
    costs = made_up(10)
    choose = lambda seed: tiers.landing(costs, {"7.py": changes.NEAR}, str(seed), budget=40)
    landings = list(map(choose, range(30)))
    assert choose(0) == landings[0]
    assert {(len(cases), len(tiers.named(cases, ["7.py"]))) for cases in landings} == {(40, 10)}
    assert set().union(*landings) == set(costs.cases())


def test_a_shared_fixture_is_paid_once():
    costs = made_up(1, ["slow", "0.py@browser"])
    costs["0.py@browser"] = Entry(seconds={ONLY: 20})
    assert [len(tiers.landing(costs, {}, "", budget)) for budget in (20, 24, 30)] == [0, 4, 10]


def test_a_faster_machine_records_the_same_costs():
    costs = made_up(3)
    add_measurements(costs, [*((name, 0.25, []) for name in costs), ("0.py::test_new", 0.5, [])])
    assert costs.pop("0.py::test_new").mean == 2
    assert costs == made_up(3)


def test_companions_changed_with_the_source_in_an_earlier_commit(tmp_path):
    commit = "git add . && git -c user.name=test -c user.email= commit -qm files"
    steps = [
        "git init -q",
        "mkdir raysim",
        "touch raysim/a.py test_x.py",
        commit,
        "touch raysim/b.py test_y.py",
        commit,
    ]
    subprocess.run(" && ".join(steps), shell=True, cwd=tmp_path, check=True)
    assert changes.companions(["raysim/a.py"], "HEAD", tmp_path) == ["test_x.py"]


def test_the_files_near_a_change(tmp_path):
    files = {
        "rules/test_gossip.py": "",
        "rules/test_leader.py": "",
        "tools/web/test_page.py": "",
        "tools/web/test_graphs.py": "from raysim.rules import (\n    leader,\n    gossip,\n)",
        "system/test_pages.py": "",
    }
    for name, text in files.items():
        (tmp_path / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tests" / name).write_text(text)
    near = lambda file: [changes.weights([file], tmp_path).get(f"tests/{name}", 0) for name in files]
    assert near("raysim/rules/gossip.py") == [changes.CLOSE, changes.NEAR, 0, changes.CLOSE, 0]
    assert near("raysim/_tools/web/assets/page.js") == [0, 0, changes.NEAR, changes.NEAR, 0]
    assert near("tests/tools/web/test_page.py") == [0, 0, changes.CLOSE, 0, 0]
    assert near("docs/runs.md") == [0, 0, 0, 0, changes.CLOSE]

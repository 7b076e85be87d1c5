"""A filter on a category acts the same wherever the warning arises, and filters of earlier releases still match."""

import json
import pickle
import re
import warnings
from pathlib import Path

import pytest

import raysim as rs
from raysim._coordinator.listeners.events import EventLog
from raysim._core.files.tables.table_errors import DATES, TableError, TableWarning
from raysim._core.warning_categories import GpuMemoryWarning, WarningRecord
from raysim._report.events import Warned
from tests.tuning.parts import LR, Leaky, training

LEAKY = training(Leaky(lr=0.1), rounds=1)


def require_filters_to_act(work):
    with pytest.warns(rs.PrivacyWarning, match="it leaks") as caught:
        work()
    assert [each.category for each in caught].count(rs.PrivacyWarning) == 1
    warnings.simplefilter("error", rs.PrivacyWarning)
    with pytest.raises(rs.PrivacyWarning, match="it leaks"):
        work()


def test_a_run_keeps_the_category():
    require_filters_to_act(lambda: LEAKY.run(None))


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_actors_keep_the_category():
    with pytest.warns(rs.PrivacyWarning, match="it leaks"):
        LEAKY.replaced({"placement.actors": 1}).run(None)


def sweep(**options):
    return rs.tuning.sweep(LEAKY, {LR: [0.1, 0.2]}, seeds=1, folder=None, **options)


@pytest.mark.slow
@pytest.mark.parametrize("chunk", [1, 2])
def test_a_sweep_keeps_the_category(chunk):
    require_filters_to_act(lambda: sweep(chunk=chunk))


@pytest.mark.slow
def test_a_study_keeps_the_category():
    require_filters_to_act(lambda: rs.Study("s", {"a": LEAKY}, seeds=2).run(None))


def test_a_display_follows_only_filters_on_raysims_categories(capsys):
    warnings.simplefilter("error")
    warnings.simplefilter("ignore", (rs.DataWarning, FutureWarning))
    warnings.filterwarnings("ignore", "another text", rs.PrivacyWarning)
    LEAKY.run(None, progress=True)
    assert "warning: it leaks" in capsys.readouterr().out
    warnings.simplefilter("ignore", rs.RaysimWarning)
    LEAKY.run(None, progress=True)
    assert "it leaks" not in capsys.readouterr().out
    warnings.simplefilter("error", rs.PrivacyWarning)
    with pytest.raises(rs.PrivacyWarning):
        LEAKY.run(None, progress=True)


def test_a_full_gpu_is_a_resource_warning_until_a_run_reports_it():
    assert issubclass(GpuMemoryWarning, ResourceWarning)
    log = EventLog()
    with log.forward_warnings():
        warnings.warn("full", GpuMemoryWarning, stacklevel=1)
    logged = json.loads(json.dumps(dict(log.events[0])))
    assert logged == {"kind": "warning", "text": "full", "category": "PerformanceWarning"}


def test_a_warning_without_a_known_category_is_a_user_warning():
    for record in (
        Warned("old").record,
        WarningRecord("new", "LaterWarning"),
        WarningRecord.of("other", ResourceWarning),
    ):
        with pytest.warns(UserWarning, match=record.text) as caught:
            record.warn()
        assert caught[0].category is UserWarning


def test_faults_of_tables_pass_between_processes():
    assert WarningRecord.of("dates", TableWarning).category == "DataWarning"
    error = pickle.loads(pickle.dumps(TableError("Wrong.", "Or set Table.y.", DATES)))
    assert (str(error), error.message, error.flaw) == ("Wrong. Or set Table.y.", "Wrong.", DATES)


def test_the_manual_lists_every_public_category():
    page = (Path(__file__).parents[2] / "docs/troubleshooting.md").read_text()
    listed = {getattr(rs, name) for name in re.findall(r"^\| `(\w+Warning)`", page, re.MULTILINE)}
    assert listed == set(rs.RaysimWarning.__subclasses__())

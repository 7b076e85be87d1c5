"""A filter on a category acts the same wherever the warning arises, and filters of earlier releases still match."""

import json
import pickle
import re
import warnings
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

import pytest

import raysim as rs
from raysim._clients.hardware import threads
from raysim._coordinator.listeners.events import EventLog
from raysim._core.files.tables.table_errors import DATES, TableError, TableWarning
from raysim._core.warning_categories import GpuMemoryWarning, WarningRecord
from raysim._experiment.component_compatibility import warn_of_unused_fields
from raysim._jobs import hardware_choice, local_time_and_memory
from raysim._jobs.study.keep_test_set_unused import suppress_trial_warnings
from raysim._report.events import Warned
from tests.tuning.parts import LR, Leaky, tiny, training

ON_RAY = pytest.mark.slow
LEAKY = training(Leaky(lr=0.1), rounds=1)


def require_filters_to_act(work):
    with pytest.warns(rs.PrivacyWarning, match="it leaks") as caught:
        work()
    assert [each.category for each in caught].count(rs.PrivacyWarning) == 1
    warnings.simplefilter("error", rs.PrivacyWarning)
    with pytest.raises(rs.PrivacyWarning, match="it leaks"):
        work()


@pytest.mark.parametrize("actors", [0, pytest.param(1, marks=ON_RAY)])
def test_a_run_keeps_the_category(actors, request):
    if actors:
        request.getfixturevalue("ray_session")
    simulation = LEAKY.replaced({"placement.actors": actors})
    require_filters_to_act(lambda: simulation.run(None))


def sweep(**options):
    return rs.tuning.sweep(LEAKY, {LR: [0.1, 0.2]}, seeds=1, folder=None, **options)


@pytest.mark.parametrize("chunk", [1, 2])
def test_a_sweep_keeps_the_category(chunk):
    require_filters_to_act(lambda: sweep(chunk=chunk))


def test_a_study_keeps_the_category():
    require_filters_to_act(lambda: rs.Study("s", {"a": LEAKY}, seeds=2).run(None))


@pytest.mark.slow
def test_local_workers_keep_the_category(monkeypatch, earlier_patches_ignored):
    monkeypatch.setattr(local_time_and_memory, "WORTH", 0)
    for module in (hardware_choice, threads):
        monkeypatch.setattr(module, "usable_cores", mock.Mock(return_value=2))
    lines = []
    warnings.simplefilter("error", rs.PrivacyWarning)
    with pytest.raises(rs.PrivacyWarning, match="it leaks"):
        sweep(chunk=1, concurrent=2, tell=lines.append)
    assert "2 processes" in "\n".join(lines)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # Ray Tune leaves its own files open after an error
def test_ray_tune_keeps_the_category(ray_session):
    require_filters_to_act(lambda: sweep(how="tune", concurrent=1))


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


@dataclass(frozen=True)
class Pulled(rs.parts.Rule):
    pull: float = 1.0
    every: int = 1

    def unused_fields(self, experiment):
        yield "every", "nothing pulls"

    def round(self, server, clients):
        return server


def test_a_search_hides_unused_fields_only_where_it_may_have_switched_them_off():
    switched_off = tiny(rule=Pulled(pull=0.0, every=2))
    with pytest.warns(rs.UnusedFieldWarning):
        warn_of_unused_fields(switched_off)
    with suppress_trial_warnings():  # the suite makes all other warnings errors
        warn_of_unused_fields(switched_off)
        with pytest.raises(rs.UnusedFieldWarning):
            warn_of_unused_fields(tiny(rule=Pulled(every=2)))


def test_the_manual_lists_every_public_category():
    page = (Path(__file__).parents[2] / "docs/troubleshooting.md").read_text()
    listed = {getattr(rs, name) for name in re.findall(r"^\| `(\w+Warning)`", page, re.MULTILINE)}
    assert listed == set(rs.RaysimWarning.__subclasses__())

"""The readers of experiments and of run folders work from their earlier places."""

import json
from importlib import import_module

import pytest

import raysim as rs
from raysim.devices.table_files import read_device_table
from raysim.old_names import OldName
from tests.support.experiments import digits


@pytest.mark.filterwarnings("ignore::raysim.old_names.OldName")  # the module has an old name too
@pytest.mark.parametrize("module", ["raysim.spec", "raysim.spec.reading"])
def test_load_reads_a_text(module):
    with pytest.warns(OldName, match="Simulation.from_yaml"):
        load = import_module(module).load
    assert load(digits().to_yaml(), ["rounds=7"], "named") == digits(rounds=7, name="named")


def test_read_file_reads_a_file(tmp_path):
    (tmp_path / "named.yaml").write_text(digits().to_yaml())
    with pytest.warns(OldName, match="read_file is internal"):
        from raysim.spec.reading import read_file
    assert read_file(tmp_path / "named.yaml") == digits(name="named")


@pytest.mark.filterwarnings("ignore::raysim.old_names.OldName")  # a module warns at its first import only
def test_a_folder_is_read(tmp_path):
    from raysim.runtime.folder import reading, resuming

    digits(rounds=1).run(tmp_path)
    assert reading.read_status(tmp_path)["status"] == "finished"
    assert resuming.experiment(tmp_path, None) == digits(rounds=1)


def test_unused_nested_numbers_leave_decimal_commas_as_the_fourth_release_read_them(tmp_path):
    rows = ({"a": f"{i},5", "more": {"z": 1.125}, "y": i % 2} for i in range(20))
    (tmp_path / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))
    data = rs.data.Table(tmp_path / "rows.jsonl", y="y", features=("a",), standardize="none").load()
    assert sorted([*data.x_train[:, 0], *data.x_test[:, 0]]) == [i + 0.5 for i in range(20)]


def test_row_numbers_with_an_empty_last_column_are_a_warning(tmp_path):
    """The third release read the first cells as an index, and the fourth as clients."""
    (tmp_path / "fleet.csv").write_text("client,latency,note\n0,0,0.5,\n1,1,0.7,\n")
    with pytest.warns(UserWarning, match="row numbers"):
        read_device_table(str(tmp_path / "fleet.csv"))

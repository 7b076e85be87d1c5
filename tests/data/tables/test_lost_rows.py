"""A table loses only the rows that it must, and messages name the files that had them."""

import re

import pytest

import raysim as rs
from tests.data.tables.patient_tables import patients
from tests.system.advice.cases import experiment
from tests.tools.new_experiment.proposals import proposed


@pytest.mark.slow
@pytest.mark.parametrize("needed", ["label", "site"])
@pytest.mark.parametrize("gaps", [range(3), range(15), range(60)], ids=len)
def test_a_missing_target_or_client_costs_only_its_own_rows(needed, gaps, tmp_path):
    frame = patients(dose=gaps, ward=gaps[::2], **{needed: range(5)})
    frame.to_csv(tmp_path / "a.csv", index=False)
    notes = proposed(tmp_path / "a.csv")[1].notes
    assert notes["usage"]["rows"] == {"used": 95, "left out": {"with missing values": 5}}
    assert [each["column"] for each in notes["features"]] == ["dose", "ward"]


def test_filling_treats_every_set_as_if_rows_without_a_target_were_deleted(tmp_path):
    def metrics(train, test):
        test.to_csv(tmp_path / "more.csv", index=False)
        more = rs.Evaluation(test_sets=[rs.TestSet("more", path=tmp_path / "more.csv")])
        data = rs.data.Table(train, "label", test=test, missing="mean")
        return experiment(data, evaluation=more).run(None).metrics[["loss", "more_loss"]]

    frames = [patients(seed, dose=range(3, 30), label=range(5)) for seed in (0, 1)]
    assert metrics(*frames).equals(metrics(*(frame.dropna(subset="label") for frame in frames)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "fields"),
    [
        ({"dose": [0.5, None] * 50}, {"missing": "drop"}),
        ({"label": ["ill", None] * 50, "dose": [0.5, *[None] * 99]}, {"missing": "mean"}),
        ({"site": [f"s{i}" for i in range(100)]}, {"min_rows": 2}),
    ],
    ids=["inputs", "targets", "small clients"],
)
@pytest.mark.parametrize("faulty", ["a", "c", "bc"])
def test_the_warning_names_the_files_that_lost_rows(change, fields, faulty, tmp_path):
    for seed, name in enumerate("abc"):
        frame = patients(seed).assign(**change if name in faulty else {})
        frame.assign(site=frame.site + name).to_csv(tmp_path / f"{name}.csv", index=False)
    with pytest.warns(UserWarning, match="rows are left out") as caught:
        rs.data.Table(tmp_path / "*.csv", "label", "site", **fields).load()
    message = str(caught[0].message)
    assert re.findall(r"(\w)\.csv", message) == list(faulty)
    assert ("'label'" in message) == ("label" in change)


@pytest.mark.parametrize(
    ("change", "fields"), [({"label": "ill"}, {}), ({"dose": None}, {}), ({}, {"min_rows": 500})]
)
def test_a_fault_of_the_whole_table_names_all_files(change, fields, tmp_path):
    for seed, name in enumerate("ab"):
        patients(seed).assign(**change).to_csv(tmp_path / f"{name}.csv", index=False)
    with pytest.raises(rs.DataError, match=r"a\.csv, .*b\.csv"):
        rs.data.Table(tmp_path / "*.csv", "label", "site", **fields).load()

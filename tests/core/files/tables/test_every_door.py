"""However a table is saved, every caller of the reader gives the plain file's result, or names the cause."""

import contextlib
import io
import re
import runpy
import subprocess
import sys
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim._core.files.tables.name_matching import normalise_spaces_and_accents
from raysim._exchange.clock.client_times import ClientTimes
from raysim._tools.cli.predict import predict
from tests.core.files.tables.written_forms import ENCODED, REFUSED, SAME, saved

pytestmark = pytest.mark.slow

NAMES = ["Ann", "Jörg", "Bob", "Cleo"]
AMOUNTS = [1219.5, 3.25, 70.0, 45000.75, 980.5, 2500.0, 12.5, 640.25, 5.5, 1100.0, 87.75, 3000.5]
SALES = pd.DataFrame(
    {"who": NAMES * 3, "age": range(20, 32), "score": np.arange(12) % 5 + 7, "amount": AMOUNTS}
)
DEVICES = pd.DataFrame({"phone": NAMES, "cores": [2, 4, 8, 4], "up (kbit/s)": AMOUNTS[:4]})
SESSIONS = pd.DataFrame({"phone": NAMES * 3, "start": np.arange(12) % 3, "end": AMOUNTS})
LOCAL = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2)


def table(path):
    fields = {"y": "score", "features": ["who", "age", "amount"], "target": "numbers", "standardize_y": True}
    return rs.data.Table(path, **fields)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """A folder with a stored run and its exported program."""
    folder = tmp_path_factory.mktemp("doors")
    model = {"partition": rs.partitions.IID(2), "model": rs.models.Linear(), "local": LOCAL, "rounds": 2}
    rs.Simulation(data=table(written(folder, saved(), SALES)), **model).run(folder / "run").save(
        folder / "out"
    )
    return folder


def written(folder, form, frame):
    ending, content = form(frame)
    path = folder / f"{len(list(folder.iterdir()))}{ending}"
    path.write_bytes(content)
    return path


def training(path, _):
    data = table(path).load()
    return np.concatenate([np.ravel(part) for part in (data.x_train, data.y_train, data.x_test, data.y_test)])


def printed(call):
    with contextlib.redirect_stdout(io.StringIO()) as out:
        call()
    return pd.read_csv(io.StringIO(out.getvalue().replace("\0", "")), dtype=str, keep_default_na=False)


def by_command(path, folder):
    return printed(lambda: predict(str(folder / "run"), str(path)))


def by_script(path, folder):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "argv", ["predict.py", str(path)])
        patch.setattr(sys, "path", [*sys.path])
        return printed(lambda: runpy.run_path(str(folder / "out/predict.py"), run_name="__main__"))


def predictions(path, folder):
    """The command's predictions, after the script has printed the same or refused with the same words."""
    try:
        command = by_command(path, folder)
    except rs.DataError as error:
        with pytest.raises(SystemExit, match=re.escape(str(error))):
            by_script(path, folder)
        raise
    script = by_script(path, folder)
    numbers = [frame.pop("predicted score").astype(float) for frame in (command, script)]
    pd.testing.assert_frame_equal(command, script)
    np.testing.assert_allclose(*numbers, rtol=1e-6)
    return numbers[0]


def links(path, _):
    column = rs.devices.Column(path, "up", clients="phone")
    times = ClientTimes(rs.Devices(up=column), LOCAL, 0, np.ones(4, np.int64))
    assert [*map(normalise_spaces_and_accents, column.names())] == NAMES
    return times.up_N


def sessions(path, _):
    trace, ids = rs.devices.Trace(path, clients="phone"), np.arange(4)
    times = ClientTimes(rs.Devices(availability=trace), LOCAL, 0, np.ones(4, np.int64))
    assert [*map(normalise_spaces_and_accents, trace.names())] == NAMES
    return np.concatenate([times.next(ids, 0), times.left(ids, times.next(ids, 0))])


DOORS = {training: SALES, predictions: SALES.drop(columns="score"), links: DEVICES, sessions: SESSIONS}
every_door = pytest.mark.parametrize("door", DOORS, ids=lambda door: door.__name__)


@pytest.fixture(scope="module")
def plain(folder):
    return {door: door(written(folder, saved(), frame), folder) for door, frame in DOORS.items()}


@pytest.mark.parametrize("name", SAME)
def test_forms_that_give_the_plain_result(name, folder, plain, tmp_path):
    for door, frame in DOORS.items():
        found = door(written(tmp_path, SAME[name], frame), folder)
        np.testing.assert_array_equal(found, plain[door], err_msg=door.__name__)


@every_door
@pytest.mark.filterwarnings("error::UserWarning")
@pytest.mark.parametrize("name", REFUSED)
def test_forms_whose_fault_is_named(name, door, folder, tmp_path):
    form, cause = REFUSED[name]
    path = written(tmp_path, form, DOORS[door])
    with pytest.raises((rs.DataError, rs.ConfigError, UserWarning), match=cause) as said:
        door(path, folder)
    assert door is training or "Table." not in str(said.value)


@every_door
@pytest.mark.parametrize("name", ENCODED)
def test_another_encoding_is_refused_and_the_cures_work(name, door, folder, plain, tmp_path):
    form, encoding, cause = ENCODED[name]
    path = written(tmp_path, form(encoding), DOORS[door])
    with pytest.raises(rs.DataError, match=f"{cause}.*Save the file as UTF-8") as said:
        door(path, folder)
    assert ("Table.encoding" in str(said.value)) == (door is training)
    if door is training:
        named = replace(table(path), encoding=encoding).load()
    path.write_bytes(path.read_bytes().decode(encoding).encode())
    np.testing.assert_array_equal(door(path, folder), plain[door])
    if door is training:
        np.testing.assert_array_equal(named.x_train, table(path).load().x_train)


def test_a_named_encoding_serves_all_files_that_are_not_utf8(tmp_path):
    rows = SALES.assign(who=["Wrocław", "Łódź", "Opole"] * 4)
    polish, utf8 = (written(tmp_path, saved(encoding=each), rows) for each in ("cp1250", "utf-8"))
    data = replace(table(tmp_path / "*.csv"), encoding="cp1250")
    polish = polish.rename(tmp_path / "2.csv")  # the notes describe the first file
    simulation = rs.Simulation(
        data=data, partition=rs.partitions.IID(2), model=rs.models.Linear(), local=LOCAL, rounds=1
    )
    result = simulation.run(tmp_path / "run")
    assert set(result.data_notes["features"][0]["categories"]) == set(rows["who"])
    result.save(tmp_path / "out")
    for path in (polish, utf8):
        assert by_script(path, tmp_path)["who"].tolist() == rows["who"].tolist()
        np.testing.assert_allclose(
            predictions(path, tmp_path), result.predict(rows)["predicted score"], rtol=1e-6
        )


def test_the_script_runs_without_raysim_and_torch(folder, tmp_path):
    frame = SALES[:2].assign(customer=["00123", "NA"], who=["ann", "Jörg"])
    rows = written(tmp_path, saved(sep=";"), frame)
    code = (
        "import runpy, sys; sys.modules.update(raysim=None, torch=None); sys.argv.pop(0); "
        "runpy.run_path(sys.argv[0], run_name='__main__')"
    )
    command = [sys.executable, "-X", "utf8", "-c", code, folder / "out/predict.py", rows]
    done = subprocess.run(command, capture_output=True, encoding="utf-8", cwd=tmp_path, check=False)
    assert done.returncode == 0, done.stderr
    assert "Warning: Column 'who' has 'ann'" in done.stderr
    copied = pd.read_csv(io.StringIO(done.stdout), dtype=str, keep_default_na=False)[frame.columns]
    assert copied.to_numpy().tolist() == frame.astype(str).to_numpy().tolist()

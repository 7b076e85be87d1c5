"""Tables of devices as people have them: names, dates, overlapping sessions, units."""

import re

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim._clients.match_client_names import ClientRoster
from raysim._exchange.clock.base_classes import NEVER, SECOND
from raysim._exchange.clock.client_times import ClientTimes
from tests.support.experiments import digits

d = rs.devices


def table(folder, text, name="table.csv"):
    (folder / name).write_text(text)
    return str(folder / name)


def times(clients, names=None, **devices):
    roster = ClientRoster.from_training_clients(np.ones(clients, bool), names)
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1)
    return ClientTimes(rs.Devices(**devices), local, 0, np.ones(clients, np.int64), roster)


def available(times, second):
    """Which clients are available at this second."""
    ids = np.arange(len(times.sizes_N))
    return (times.next(ids, second * SECOND) == second * SECOND).tolist()


def test_overlapping_sessions_are_joined(tmp_path):
    """A client is available whenever any of its rows says so."""
    rng = np.random.default_rng(0)
    client_n, start_n = rng.integers(0, 5, 60), rng.integers(0, 300, 60)
    end_n = start_n + rng.integers(0, 20, 60)
    rows = "".join(f"{c},{a},{b}\n" for c, a, b in zip(client_n, start_n, end_n, strict=True))
    trace = times(5, availability=d.Trace(table(tmp_path, "client,start,end\n" + rows)))
    for t in range(0, 330, 3):
        there = [bool(((client_n == c) & (start_n <= t) & (t < end_n)).any()) for c in range(5)]
        assert available(trace, t) == there


@pytest.mark.parametrize(
    "text",
    [
        "device,start,end\n{b},10,70\n{a},0,60\n",
        "device,start (min),duration_s\n{b},0.16666666666666666,60\n{a},0,60\n",
        "device,start,end\n{b},1700000010,1700000070\n{a},1700000000,1700000060\n",
        "device,start_ms,end_ms\n{b},1700000010000,1700000070000\n{a},1700000000000,1700000060000\n",
        "device,start,end\n{b},2026-03-01 08:00:10,2026-03-01 08:01:10\n{a},2026-03-01 08:00,2026-03-01 08:01\n",
        "device,start,end\n{b},2026-03-01T09:00:10+01:00,2026-03-01T08:01:10Z\n"
        "{a},2026-03-01T08:00:00Z,2026-03-01T08:01:00Z\n",
    ],
)
@pytest.mark.parametrize(("a", "b"), [("anna", "ben"), ("007", "7")])
def test_names_and_times_in_any_notation(tmp_path, text, a, b):
    there = d.Trace(table(tmp_path, text.format(a=a, b=b)), clients="device")
    ids, seconds = np.arange(2), np.array([0, 65]) * SECOND
    by_row = times(2, availability=there)
    assert [available(by_row, t) for t in (0, 10, 60)] == [[False, True], [True, True], [True, False]]
    by_name = times(2, [a, b], availability=there)
    np.testing.assert_array_equal(by_name.next(ids, seconds), [0, 65 * SECOND])
    np.testing.assert_array_equal(by_name.left(ids, np.array([0, 10]) * SECOND), np.array([60, 70]) * SECOND)


def test_devices_find_the_clients_of_their_names(tmp_path):
    """Rows of others are ignored; names that no client has go by the order of the rows, with a warning."""
    speeds = d.Column(table(tmp_path, "client,speed\ncleo,3\nanna,1\nben,2\n"), "speed")
    assert times(2, ["anna", "ben"], speed=speeds).speed_N.tolist() == [1, 2]
    with pytest.raises(rs.ConfigError, match="'dora'"):
        times(2, ["anna", "dora"], speed=speeds)
    with pytest.warns(UserWarning, match="order"):
        assert times(3, ["x", "y", "z"], speed=speeds).speed_N.tolist() == [3, 1, 2]
    with pytest.raises(rs.ConfigError, match="3 devices"):
        times(4, speed=speeds)


def test_a_run_finds_the_names_in_its_data(tmp_path):
    """A round lasts as long as the slowest client's step."""
    rng, who = np.random.default_rng(0), np.repeat(["anna", "ben"], 20)
    frame = pd.DataFrame({"x": rng.normal(size=40), "y": np.tile(["no", "yes"], 20), "who": who})
    speeds = d.Column(table(tmp_path, "client,speed\nzoe,0.01\nben,0.5\nanna,0.25\n"), "speed")
    fields = {
        "partition": rs.partitions.ByGroup(), "cohort": None, "rounds": 1, "devices": rs.Devices(speed=speeds),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1),
    }  # fmt: skip
    result = digits(data=rs.data.Table(frame, y="y", clients="who"), **fields).run(None)
    assert result.metrics["sim_seconds"].iloc[-1] == 4


@pytest.mark.parametrize("repeat", [False, True])
def test_devices_that_are_never_available(tmp_path, repeat):
    path = table(tmp_path, "client,start,end\n0,0,5\n1,,\n2,2,9\n")
    with pytest.warns(UserWarning, match=r"1 of 3 .*never available"):
        trace = times(3, availability=d.Trace(path, repeat))
    assert trace.next(np.arange(3), 0).tolist() == [0, NEVER, 2 * SECOND]
    named = d.Trace(table(tmp_path, "client,start,end\nanna,1,5\n", "named.csv"), repeat)
    with pytest.warns(UserWarning, match="'dora'"):
        trace = times(2, ["dora", "anna"], availability=named)
    assert trace.next(np.arange(2), 0).tolist() == [NEVER, SECOND]
    with pytest.raises(rs.ConfigError, match="no session"):
        times(1, availability=d.Trace(table(tmp_path, "client,start,end\n0,,\n", "none.csv"), repeat))


@pytest.mark.parametrize(
    ("field", "header", "factor"),
    [
        ("up", "up", 1), ("up", "up_mbps", 1e6), ("up", "up (Mbit/s)", 1e6), ("up", "up_kbit_s", 1e3),
        ("up", "up [MB/s]", 8e6), ("up", "up KiB/s", 8 * 1024), ("up", "up_min", 1),
        ("latency", "latency_ms", 1e-3), ("latency", "latency", 1), ("speed", "speed [GHz]", 1),
        ("speed", "speed_min", 1),
        ("up", "up_ms", None), ("up", "UP_MBPS", None), ("latency", "latency_mbps", None), ("speed", "speed_ms", None),
    ],
)  # fmt: skip
def test_units_in_headers(tmp_path, field, header, factor):
    path = table(tmp_path, f"client,{header}\n1,3\n0,2\n")
    for name in (field, header):
        devices = {field: d.Column(path, name)}
        if factor is None:
            with pytest.raises(rs.ConfigError, match=f"Devices.{field}"):
                times(2, **devices)
        else:
            numbers = getattr(times(2, **devices), f"{field}_N")
            np.testing.assert_allclose(numbers, [2 * factor, 3 * factor], rtol=1e-15)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("0,1700000000000,1700000060000\n", "start_ms"),
        ("0,2026-03-01T08:00:00Z,2026-03-01T09:00:00\n", "time zone"),
        ("0,2026-03-01,60\n", "both"),
        ("0,5,\n", "only one of start and end"),
        ("0,2026-03-01,2026-03-32\n", "no date"),
        ("0,01/02/2026 08:00,02/02/2026 08:00\n", "day or the month first"),
        ("0,13/02/2026 08:00,02/14/2026 08:00\n", "no date"),
        ("0,45365.3333,45365.375\n", "serial dates"),
        ("0,8:00,9:30\n", "hours, minutes and seconds"),
        ("0,0,5\nben,0,5\n", "'ben'"),
    ],
)
def test_times_that_are_unclear(tmp_path, text, said):
    with pytest.raises(rs.ConfigError, match=said):
        times(1, availability=d.Trace(table(tmp_path, "client,start,end\n" + text)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("field", "headers", "factor"),
    [
        (
            "up",
            "Mbps|uploadMbps|up-mbps|mbps_up|upload_mbps_mean|uploadmbps|up.Mbps|up (Mbit/s) mean|up_mbps_min",
            1e6,
        ),
        ("up", "megabits_per_second|uploadMbitPerSec|up_4g_mbps|up_mbps (mean)", 1e6),
        ("up", "upMBps|megabytes per second", 8e6),
        ("up", "uplinkbps|up_5g_bps|upload_mean|bits per second", 1),
        ("latency", "ms|latencyMs|latencyms|rtt-ms|ms_latency|latency_ms_min|latency (ms, median)", 1e-3),
        ("latency", "min_latency|ping", 1),
        ("speed", "steps_per_second|steps/sec|speed (it/s)", 1),
        (
            "up",
            "up_MB|upMb|up_mbit|up_bytes|MB/h|up_100kbps|up (1000 bit/s)|up_M_bps|UPLOADMBPS|UP_BPS",
            "refused",
        ),
        ("speed", "ms_per_step|stepMs", "refused"),
        ("up", "up_baud|up_k|upspeedmbps|Мбит/с|up_bits_per_ms", "warned"),
        ("latency", "latency_jiffies|latency_cs|latency_us_east", "warned"),
    ],
)
def test_no_unit_silently_means_the_base_unit(tmp_path, field, headers, factor):
    for i, header in enumerate(headers.split("|")):
        (tmp_path / f"{i}.csv").write_text(f'client,"{header}"\n0,2\n', encoding="utf-8")
        read = lambda: times(1, **{field: d.Column(tmp_path / f"{i}.csv", header)})  # noqa: B023
        if factor == "refused":
            with pytest.raises(rs.ConfigError, match=re.escape(header)):
                read()
        elif factor == "warned":
            with pytest.warns(UserWarning, match=re.escape(header)):
                read()
        else:
            assert getattr(read(), f"{field}_N")[0] == pytest.approx(2 * factor), header


@pytest.mark.parametrize(
    "form",
    [
        "%d/%m/%Y %H:%M:%S", "%m/%d/%Y %I:%M:%S %p", "%d.%m.%Y %H:%M:%S", "%Y/%m/%d %H:%M:%S", "%d %b %Y %H:%M:%S",
        "%B %d, %Y %I:%M:%S %p", "%d-%b-%y %H:%M:%S", "%m/%d/%y %H:%M:%S", "%a, %d %b %Y %H:%M:%S GMT", "days", "xlsx",
    ],
)  # fmt: skip
def test_dates_in_other_forms(tmp_path, form):
    start = pd.Series(pd.to_datetime(["2026-02-28 12:00:00", "2026-03-01 00:30:15"]))
    frame = pd.DataFrame({"start": start, "end": start + pd.Timedelta(hours=13)}).rename_axis("client")
    path = tmp_path / ("t.xlsx" if form == "xlsx" else "t.csv")
    if form == "xlsx":
        frame.to_excel(path)
    elif form == "days":
        ((frame - pd.Timestamp("1899-12-30")) / pd.Timedelta(days=1)).add_suffix("_days").to_csv(path)
    else:
        frame.to_csv(path, date_format=form)
    trace, ids = times(2, availability=d.Trace(path)), np.arange(2)
    begins = trace.next(ids, 0)
    np.testing.assert_allclose(begins / SECOND, [0, 45_015], atol=1e-5)
    np.testing.assert_allclose(trace.left(ids, begins) / SECOND, [46_800, 91_815], atol=1e-5)


def test_whole_numbers_that_may_be_serial_dates_get_a_warning(tmp_path):
    with pytest.warns(UserWarning, match="serial dates"):
        times(1, availability=d.Trace(table(tmp_path, "client,start,end\n0,45365,45367\n")))


@pytest.mark.parametrize(
    ("text", "said", "cured", "seconds"),
    [
        ("start,end\n0,20260301,20260302", "look like dates", "start,end\n0,2026-03-01,2026-03-02", 86_400),
        ("start,end\n0,20260301,20260302", "look like dates", "start_s,end_s\n0,20260301,20260302", 1),
        ("start_min,end\n0,1,600", "only one of the columns", "start_min,end_min\n0,1,600", 599 * 60),
    ],
)
def test_times_that_are_hardly_seconds_are_refused(tmp_path, text, said, cured, seconds):
    with pytest.raises(rs.ConfigError, match=said):
        times(1, availability=d.Trace(table(tmp_path, f"client,{text}\n")))
    trace = times(1, availability=d.Trace(table(tmp_path, f"client,{cured}\n", "cured.csv")))
    begins = trace.next(np.arange(1), 0)
    assert trace.left(np.arange(1), begins) - begins == pytest.approx(seconds * SECOND)


def test_times_like_a_clock_and_rows_that_end_early(tmp_path):
    with pytest.warns(UserWarning, match="never available"):
        trace = times(
            2, availability=d.Trace(table(tmp_path, "client,start,duration\n0,1:00:30,00:02:00\n1\n"))
        )
    assert trace.next(np.arange(2), 0).tolist() == [3630 * SECOND, NEVER]
    assert trace.left(np.arange(1), np.array([3630 * SECOND])).tolist() == [3750 * SECOND]


@pytest.mark.parametrize(("name", "said"), [("Total", "totals"), ("ANNA", "'ANNA' and 'anna'")])
def test_warnings_of_names_that_may_be_no_device_of_their_own(tmp_path, name, said):
    with pytest.warns(UserWarning, match=said):
        d.Trace(table(tmp_path, f"client,start,end\nanna,0,5\n{name},0,5\n")).names()

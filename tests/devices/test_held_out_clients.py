"""Device tables where some clients are held out: a row for each client that trains, or for each of the partition."""

import numpy as np
import pytest

import raysim as rs
from tests.support.experiments import digits

d = rs.devices
N = 10


def run(folder, rows, there=None, **changes):
    """One step a round of all clients, whose speeds are 1 / (1 + their number)."""
    speeds, sessions = folder / "speed.csv", folder / "there.csv"
    speeds.write_text("client,speed\n" + "".join(f"{i},{1 / (1 + i)!r}\n" for i in range(rows)))
    devices = rs.Devices(speed=d.Column(str(speeds), "speed"))
    if there:
        sessions.write_text("client,start,end\n" + "".join(f"{i},{there(i)},1000\n" for i in range(rows)))
        devices = rs.Devices(availability=d.Trace(str(sessions)))
    fields = {
        "partition": rs.partitions.IID(clients=N),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1, batch_size=8),
        "evaluation": rs.Evaluation(unseen=0.4),
        "cohort": None,
        "rounds": 1,
        "devices": devices,
    }
    return digits(**(fields | changes)).run(None)


def trained(seed):
    """Numbers of the clients that train, by their sizes: client i has 10 + i examples."""
    x = np.zeros((sum(range(10, 10 + N)), 3), np.float32)
    groups = np.repeat(np.arange(N), range(10, 10 + N))
    data = rs.data.Arrays(x_train=x, y_train=groups % 2, x_test=x[:4], y_test=groups[:4] % 2, groups=groups)
    sim = digits(
        data=data,
        partition=rs.partitions.ByGroup(),
        evaluation=rs.Evaluation(unseen=0.4),
        seed=seed,
        cohort=None,
    )
    return sim.load()[1].sizes_N - 10


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_table_of_the_partition_gives_those_who_train_their_own_rows(tmp_path, seed):
    """A round lasts as long as the slowest of them takes."""
    who = trained(seed)
    assert len(who) == 6
    assert run(tmp_path, N, seed=seed).metrics["sim_seconds"].iloc[-1] == pytest.approx(1 + who.max())
    late = run(tmp_path, N, there=lambda i: 10 * i, seed=seed).metrics["sim_seconds"].iloc[-1]
    assert late == pytest.approx(1 + 10 * who.max())


def test_a_table_of_those_who_train_is_taken_in_their_order(tmp_path):
    assert run(tmp_path, 6).metrics["sim_seconds"].iloc[-1] == pytest.approx(6)


@pytest.mark.parametrize("rows", [5, 8, 11])
def test_any_other_number_of_rows_is_refused(tmp_path, rows):
    with pytest.raises(rs.ConfigError, match="client"):
        run(tmp_path, rows)

"""Muon, schedule-free AdamW, SparseLoCo and DeMo give the CPU's numbers on a GPU, with tiles of full size."""

import pytest

import raysim as rs
from tests.rules.sparse_experiments import ONE, adaptive, wide
from tests.support.cases_in_turn import in_turn
from tests.system.gpu.both import agree

R, O, C = rs.rules, rs.optimizers, rs.compressors
MUON = adaptive(O.Muon(0.02, weight_decay=0.1, eps=1e-3))
CASES = {
    "MuLoCo": wide(R.DiLoCo(), MUON),
    "ByLayer on a ring": wide(
        R.DiLoCo(),
        MUON,
        uplink=[C.ByLayer("2.*", C.BlockFloat("e2m1"))],
        devices=rs.Devices(collectives=True),
        rounds=2,
    ),
    "workers that join": wide(R.NoLoCo(), MUON, devices=rs.Devices(collectives=True, dropout=0.3)),
    "compressed MuLoCo": wide(R.DiLoCo(), MUON, uplink=[C.Feedback(C.TileTopK(0.01), decay=0.9)], rounds=2),
    "schedule-free": wide(R.Averaging(), adaptive(O.ScheduleFreeAdamW(0.01, eps=1e-3))),
    "SparseLoCo": wide(R.SparseLoCo(), adaptive(O.AdamW(0.01, eps=1e-3)), record="clients"),
    "DeMo": wide(R.DeMo(weight_decay=0.1), ONE, record="clients"),
}


@pytest.mark.parametrize(("form", "name"), in_turn(["loop", "stacked"], CASES))
def test_methods(name, form):
    agree(CASES[name].replaced({"execution.form": form}), form)

"""Experiments on a ring whose members change."""

import raysim as rs

R, C, D = rs.rules, rs.compressors, rs.devices
RULES = [R.DiLoCo(), R.StreamingDiLoCo(2, 1, 0.5), R.NoLoCo(), R.DESLOC(2, 3)]

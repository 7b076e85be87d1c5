"""An experiment that is large enough for a GPU."""

import raysim as rs

LOCAL = rs.Local(rs.optimizers.SGD(lr=0.1), steps=10, batch_size=32)
LARGE = {"model": rs.models.MLP(hidden=(512, 512)), "local": LOCAL, "cohort": 30, "execution": rs.Execution()}

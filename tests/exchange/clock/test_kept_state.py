"""Optimiser state that clients keep, under a rule that takes one arrival at a time."""

import raysim as rs
from tests.support.experiments import ran
from tests.support.personal_models import few


def test_clients_renew_their_state_when_they_are_done():
    momentum = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1, momentum=0.9), steps=3, keep_state=True)
    tuned = rs.Evaluation(test=0.2, models=["tuned"])  # which trains on with that state
    coordinator, _ = ran(few(rs.rules.FedBuff(buffer=1), rounds=2, local=momentum, evaluation=tuned))
    assert coordinator.worker_group.worker.rows.ids_with_rows().tolist() == [0, 1]  # of five at work

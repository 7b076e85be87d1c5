"""The blocks of the page's experiment are as the page and its picture say."""

import torch

from raysim.parts import Rule


def check(namespace, folder):
    shapes = []

    def watched_update(cohort, x_P):
        rows_CP = cohort.update(x_P)
        shapes.append((len(cohort), *rows_CP.shape))
        return rows_CP

    class FedAvg(Rule):
        def round(self, clients, server):
            return server.at(server.x_P + clients.mean(watched_update, server.x_P))

    sim = namespace["sim"]
    torch.testing.assert_close(sim.replaced(rule=FedAvg()).run(None).x_P, namespace["result"].x_P)
    assert shapes == sim.rounds * 4 * [(25, 25, 4810)]

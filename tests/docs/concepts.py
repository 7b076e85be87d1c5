"""The page's rule is FedAvg, and its blocks are as the page and its picture say."""

import torch


def check(namespace, folder):
    torch.testing.assert_close(namespace["mine"].x_P, namespace["result"].x_P)
    shapes, update = [], namespace["local_update"]

    def watched(cohort, x_P):
        rows_CP = update(cohort, x_P)
        shapes.append((len(cohort), *rows_CP.shape))
        return rows_CP

    namespace["local_update"] = watched
    namespace["sim"].replaced(rule=namespace["FedAvg"](), rounds=1).run(None)
    assert shapes == 4 * [(25, 25, 4810)]

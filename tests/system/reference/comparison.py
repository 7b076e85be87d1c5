"""The experiments that cover all pairs, and their comparison with the plain simulator."""

import math

from tests.system.reference.covering import Covering
from tests.system.reference.features import FEATURES, IMPOSSIBLE, KNOWN

COVERING = Covering(FEATURES, {**IMPOSSIBLE, **KNOWN})
CHOICES = COVERING.choices()


def differences(result, reference):
    """The numbers that differ, first round first."""
    for row, wanted in zip(result.metrics.to_dict("records"), reference.rows, strict=True):
        yield from _differing(f"round {wanted['round']}", row, wanted)
    tables = {} if result.clients.empty else dict(list(result.clients.groupby("round")))
    for round, wanted in enumerate(reference.tables):
        for client, numbers in wanted.items():
            if numbers:
                row = tables[round].set_index("client").loc[client].to_dict()
                yield from _differing(f"round {round}, client {client}", row, numbers)
    model = result.model(client="server").state_dict()
    for name, wanted in reference.network.parts(reference.model()).items():
        error = (model[name].double() - wanted).abs().max().item()
        if not error < 2e-4 * (1 + wanted.abs().max().item()):
            yield f"the final model's {name} is off by {error:.2g}"


def _differing(where, row, wanted):
    for name, value in wanted.items():
        if not math.isclose(row.get(name, math.nan), value, rel_tol=2e-4, abs_tol=2e-4):
            yield f"{where}: {name} is {row.get(name)}, not {value}"

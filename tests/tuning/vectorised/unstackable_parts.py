"""Components that a stack of trials does not know."""

from dataclasses import dataclass

from raysim._exchange.rule import Rule
from raysim.rules import Averaging


@dataclass(frozen=True)
class Guarded(Rule):
    """Its client side branches on a number, which a column cannot."""

    share: float = 0.5
    stacks = True

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(guarded, server.x_P, self.share))


def guarded(cohort, x_P, share):
    return cohort.update(x_P) * (share if share > 0.1 else 0.1)


@dataclass(frozen=True)
class Unknown(Averaging):
    """A user-defined rule that opts out of vectorising."""

    stacks = False

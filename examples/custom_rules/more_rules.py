"""Further rules to copy, which continue docs/rules.md. Each docstring ends with the lines for an experiment's YAML.

    raysim run examples/quickstart.yaml rule=more_rules:Corrected --code examples/custom_rules

Shapes: C clients, D neighbours, P parameters.
"""

from dataclasses import dataclass

import torch
from torch import Tensor

from raysim import parts
from raysim.parts import Clients, Cohort, Rule, Server


class Corrected(Rule):
    """SCAFFOLD: each client keeps an estimate c_i of its gradient, and adds c - c_i to every gradient.

    The server keeps the mean c. Compression changes a message on its way, so a client adds to c_i what the server has
    received. With ``own_CP += change_CP``, c would drift from the mean of the c_i.

        rule: more_rules:Corrected
    """

    rows_sent = 2  # by each client in a round; needed only to plan a privacy budget

    def round(self, clients: Clients, server: Server) -> Server:
        """A client function that returns a tuple gives a tuple of means."""
        c_P = server.state.get("c", torch.zeros_like(server.x_P))  # zeros in the first round
        delta_P, change_P = clients.mean(_corrected_update, server.x_P, c_P, uniform=True)
        return server.at(server.x_P + delta_P, c=c_P + clients.number / clients.total * change_P)


def _corrected_update(cohort: Cohort, x_P: Tensor, c_P: Tensor) -> tuple[Tensor, Tensor]:
    own_CP = cohort.state.rows("c", torch.zeros_like(x_P))  # zeros when a client first takes part
    delta_CP = cohort.update(x_P, term=parts.correction(c_P - own_CP))
    steps_C = torch.as_tensor(cohort.steps_C, device=cohort.device)
    change_CP = -delta_CP / (cohort.lr * steps_C[:, None]) - c_P
    cohort.on_delivery(lambda received: own_CP.add_(received[1]))
    return delta_CP, change_CP


@dataclass(frozen=True)
class FollowTheBest(Rule):
    """Clients keep their models, and each is drawn towards the model with the lowest loss.

    ``clients.best`` collects a score from every client, and fetches the winner's row. ``clients.fetch(name, ids)``
    fetches the rows of any clients. Both count the bits.

        rule: more_rules:FollowTheBest
        cohort: null
    """

    pull: float = 0.1
    own_models = True  # clients go on from their own models
    everyone = True  # all of them take part in every round

    def round(self, clients: Clients, server: Server) -> Server:
        """The global model is the average of the client models, and is used only for evaluation."""
        if server.round == 0:
            clients.run(lambda cohort, x_P: cohort.state.rows("model", x_P), server.x_P)
        ids, rows, _ = clients.best(lambda cohort: cohort.loss(_model(cohort)), "model")
        clients.note("leader", ids[0])
        clients.run(_follow, rows[0], self.pull)
        return server.at(clients.observed_model(_model))


def _model(cohort: Cohort) -> Tensor:
    return cohort.state.rows("model")


def _follow(cohort: Cohort, leader_P: Tensor, pull: float) -> None:
    cohort.train(_model(cohort), term=parts.proximal(pull, leader_P), inplace=True)


@dataclass(frozen=True)
class ClippedGossip(Rule):
    """Gossip in which clients clip each neighbour's pull, which resists attacks.

    ``clients.neighbours`` sends the same messages as ``clients.mix``, but leaves it to the receivers to combine them.

        rule: {name: more_rules:ClippedGossip, topology: Ring}
        cohort: null
    """

    topology: parts.Topology
    radius: float = 0.1
    own_models = True
    everyone = True

    def round(self, clients: Clients, server: Server) -> Server:
        """Train, send the models along the edges, and move towards those that arrive."""
        if server.round == 0:
            clients.run(lambda cohort, x_P: cohort.state.rows("model", x_P), server.x_P)
        clients.run(lambda cohort: cohort.train(_model(cohort), inplace=True))
        sent = clients.neighbours("model", self.topology.mixing(clients.number, server.round))
        return server.at(clients.observed_model(_clipped_mean, sent, self.radius))


def _clipped_mean(cohort: Cohort, sent: parts.Table, radius: float) -> Tensor:
    rows_CDP, weight_CD, _ = cohort.read_neighbours(sent)  # a client's own row comes first
    apart_CDP = rows_CDP - rows_CDP[:, :1]
    share_CD = weight_CD * (radius / cohort.trained(apart_CDP).norm(dim=-1)).clamp(max=1)
    return _model(cohort).add_((share_CD[..., None] * apart_CDP).sum(1))


class EqualLayers(Rule):
    """Clients scale each layer's update to an L2 norm of 0.1.

    ``cohort.split`` gives a view of each parameter, by its name in the network's ``state_dict``.

        rule: more_rules:EqualLayers
    """

    def round(self, clients: Clients, server: Server) -> Server:
        """Average the scaled updates."""
        return server.at(server.x_P + clients.mean(_equal_layers, server.x_P))


def _equal_layers(cohort: Cohort, x_P: Tensor) -> Tensor:
    delta_CP = cohort.update(x_P)
    for layer in cohort.split(delta_CP).values():  # [C, *shape]
        flat = layer.view(len(cohort), -1)
        flat *= 0.1 / flat.norm(dim=1, keepdim=True).clamp(min=1e-12)
    return delta_CP


class Aligned(Rule):
    """Clients first agree on the mean gradient, and then correct their steps by it, as in DANE.

    A rule may call its clients as often as it likes. For exchanges between local steps, and for messages that travel
    while clients compute, see raysim/rules/streaming.py.

        rule: more_rules:Aligned
    """

    exchanges = 2  # so that deadlines, which allow only one, are refused

    def round(self, clients: Clients, server: Server) -> Server:
        """The model counts as one download, since it is the same in both exchanges."""
        mean_P = clients.mean(Cohort.gradient, server.x_P)
        return server.at(server.x_P + clients.mean(_aligned_update, server.x_P, mean_P))


def _aligned_update(cohort: Cohort, x_P: Tensor, mean_P: Tensor) -> Tensor:
    own_CP = cohort.gradient(x_P, again=True)  # clients know it already, so it costs nothing
    return cohort.update(x_P, term=parts.correction(mean_P - own_CP))


class Skipping(Rule):
    """Scaffnew (ProxSkip), which trains for a random number of steps whose mean is ``local.steps``.

    ``fit`` refuses the settings under which a method would be wrong.

        rule: more_rules:Skipping
    """

    def fit(self, clients: int, cohort: int, local: parts.Local) -> None:
        """Refuse ``epochs``."""
        if not local.steps:
            raise parts.ConfigError("Skipping needs local.steps, the mean number of steps.")

    def drawn_steps(self, local: parts.Local, key: Tensor) -> int:
        """Return the steps of all clients in this round."""
        heads = parts.streams.uniform(key, 1000) < 1 / (local.steps or 1)
        return 1 + int(heads.int().argmax())

    def round(self, clients: Clients, server: Server) -> Server:
        """Average the updates, and keep the mean of the clients' sums."""
        mean_P = server.state.get("sum", torch.zeros_like(server.x_P))
        delta_P = clients.mean(_skipping_update, server.x_P, mean_P, uniform=True)
        mean_P = mean_P + clients.number / clients.total / clients.lr * delta_P
        return server.at(server.x_P + delta_P, sum=mean_P)


def _skipping_update(cohort: Cohort, x_P: Tensor, mean_P: Tensor) -> Tensor:
    sum_CP = cohort.state.rows("sum", torch.zeros_like(x_P))
    cohort.on_delivery(lambda received: sum_CP.add_(received[0] / cohort.lr))
    return cohort.update(x_P, term=parts.correction((sum_CP - mean_P) / (cohort.local.steps or 1)))

"""The building blocks of personalised methods, as four short rules. They continue docs/rules.md, and need no Ray.

    python examples/custom_rules/personal_rules.py

Shapes: C clients, N all clients or examples, B examples of a batch, K classes or clusters, D features, P parameters.
"""

import torch
from torch import Tensor
from torch.nn import functional as F

import raysim as rs
from raysim import parts
from raysim.parts import Clients, Cohort, Rule, Server


class NearestMean(Rule):
    """Prototypes: clients leave the head as it was initialised, and predict by their own class means.

    ``cohort.sum`` and ``cohort.label_counts`` compute on a client's data without training. ``predict`` replaces the
    outputs of a client's model in evaluation, in ``result.model(client=3)`` and in a saved program. Distances are not
    calibrated logits, so compare such a rule with others by accuracy, not by loss.
    """

    def round(self, clients: Clients, server: Server) -> Server:
        """Average the updates of the other layers."""
        return server.at(server.x_P + clients.mean(_body_and_means, server.x_P))

    def predict(self, z_BD: Tensor, out_BK: Tensor, server: Server, kept: parts.Kept) -> Tensor:
        """The parameters must have these names. ``kept`` reads the client's entry of ``cohort.state``."""
        shape = (out_BK.shape[1], z_BD.shape[1])
        means_KD = kept("means", z_BD.new_zeros(shape).flatten()).view(shape)
        return -torch.cdist(z_BD, means_KD)


def _by_class(net: parts.Net, x_B: Tensor, y_B: Tensor, classes: int) -> Tensor:
    return F.one_hot(y_B, classes)[:, :, None] * net.features(x_B)[:, None]  # [B, K, D]


def _body_and_means(cohort: Cohort, x_P: Tensor) -> Tensor:
    body = [name for name in cohort.names if name not in cohort.head_names]
    x_CP = cohort.train(x_P, only=body, epochs=2)
    sums_CKD = cohort.sum(_by_class, x_CP, cohort.classes)
    means = (sums_CKD / cohort.label_counts().clamp(min=1)[:, :, None]).flatten(1)
    cohort.state.rows("means", means).copy_(means)
    return x_CP - x_P


class Apart(Rule):
    """Models that stay with the clients: these train alone, and send the server only their label counts.

    ``own_models`` says that the weights are in the rows "model", and ``personal`` reports their metrics by default.
    ``accuracy`` is that of ``server.x_P``, here the untrained network, so read ``client_accuracy``.

    ``own_models`` refuses ``uplink`` and ``downlink``. To compress updates, leave it out and write ``personal_models``.
    A small cohort may lack a label: FD in examples/custom_rules/personal_methods.py then keeps that label's old value.
    """

    personal = own_models = True

    def round(self, clients: Clients, server: Server) -> Server:
        """Messages may have any shape [C, ...]."""
        start = parts.Message(server.x_P, bits=0)  # without this, each round counts a download of the model
        return server.at(server.x_P, counts=clients.sum(_train_own, start))


def _train_own(cohort: Cohort, x_P: Tensor) -> Tensor:
    cohort.train(cohort.state.rows("model", x_P), inplace=True)  # x_P when a client first takes part
    return cohort.label_counts()


class Polished(Rule):
    """Training at the server, which fine-tunes the mean of the clients' models on public examples.

    Each call of ``net`` takes simulated time. Count other work, such as training a head or a generator, with
    ``clients.server_computes``. To keep a network or an optimiser for the next round, put its ``state_dict()`` into
    ``server.at``, and load a deep copy of it. The run then resumes exactly.

    To train on the run's GPU, move the work into a method ``polished(self, side, x_P)``, and call
    ``clients.on_gpu(self.polished, mean_P)``. Networks move their inputs to ``side.device``; you must move the labels.
    """

    needs_public = True
    several_models = True  # the rule, not raysim, sets the running statistics of the global model

    def round(self, clients: Clients, server: Server) -> Server:
        """Average, and then train for one epoch with plain PyTorch."""
        mean_P = server.x_P + clients.mean(Cohort.update, server.x_P)
        net = clients.server_model(mean_P).train()
        optimizer = torch.optim.SGD(net.parameters(), lr=0.05)
        x_N, y_N = clients.public
        for batch in torch.randperm(len(x_N)).split(32):  # torch is seeded for each round
            optimizer.zero_grad()
            F.cross_entropy(net(x_N[batch]), y_N[batch]).backward()
            optimizer.step()
        return server.at(net.row())


class TwoModels(Rule):
    """Clustering: the server keeps two models, one for the even clients and one for the odd ones.

    With a ``Table`` each client downloads one model; pass ``models_KP`` itself to send all. ``loss`` and ``accuracy``
    are those of ``server.x_P``, so read ``client_accuracy_mean``. ``result.server_models("models")`` returns both.
    """

    personal = True
    several_models = True  # each has its own running statistics
    gathers = True  # the server sees single updates

    def round(self, clients: Clients, server: Server) -> Server:
        """Add each cluster's mean update to its model."""
        models_KP = server.state["models"].clone() if "models" in server.state else clients.initial(2)
        cluster_N = torch.arange(clients.total) % 2
        delta_CP = clients.rows(parts.local_update, parts.Table(models_KP, cluster_N.numpy()))
        cluster_C = cluster_N[clients.ids]
        for k in cluster_C.unique():
            models_KP[k] += delta_CP[cluster_C == k].mean(0)
        return server.at(models_KP[0].clone(), models=models_KP)

    def personal_models(self, cohort: Cohort, server: Server) -> Tensor:
        """This may also compute, as with ``cohort.loss``, which takes no simulated time and changes no state."""
        if "models" not in server.state:  # before the first round
            return server.x_P
        return server.state["models"][cohort.ids_C % 2]


if __name__ == "__main__":
    skewed = rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.Dirichlet(clients=8, alpha=0.3),
        model=rs.models.MLP(hidden=(32,)),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=10, batch_size=16),
        evaluation=rs.Evaluation(test=0.2),
        rounds=20,
        evaluate_every=20,
    )
    for experiment in (
        skewed.replaced(rule=NearestMean()),
        skewed.replaced(rule=Apart()),
        skewed.replaced(rule=Polished(), public=0.1, devices=rs.Devices(step_seconds=0.1, server_speed=20)),
        skewed.replaced(rule=TwoModels(), partition=rs.partitions.Rotated(rs.partitions.IID(8), groups=2)),
    ):
        accuracy = experiment.run(folder=None).metrics["client_accuracy"].iloc[-1]
        print(f"{type(experiment.rule).__name__}: client accuracy {accuracy:.1%}")

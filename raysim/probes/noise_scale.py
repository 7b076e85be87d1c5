"""The gradient noise scale: the batch size at which a gradient has as much noise as signal."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Annotated, ClassVar

import numpy as np
import torch
from pydantic import Field
from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._core import streams
from raysim._core.common.safe_norms import norms
from raysim._core.common.token_counts import tokens_per_example
from raysim._core.plugin import Count
from raysim._core.server_state import Server
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.channel.requests_and_replies import Exchange
from raysim._exchange.evaluation.probe_interface import Probe
from raysim._exchange.rule import Rule
from raysim.probes.replay import finite

TRACE, SQUARE, SCALE = "gradient_noise", "gradient_square", "noise_scale"
_USUAL = 32  # examples in a batch if local training has no batches


@dataclass(frozen=True)
class NoiseScale(Probe):
    """The gradient noise scale tr(Σ) / ||G||², which estimates the critical batch size of all clients together.

    G is the gradient of the cohort's training loss at the global model after the round, and Σ the covariance of one
    example's gradient within its client; clients are weighted by their examples. A step on B examples has the variance
    tr(Σ) / B. Below the noise scale, doubling the batch about halves the steps that training needs.

    Each client i draws K batches of b examples with replacement, and takes their gradients g_ik as in a local step,
    with dropout and augmentation, without clipping. With their mean g_i and the client's weight w_i,

        s_i = Σ_k ||g_ik - g_i||² / (K - 1),   tr(Σ) = b Σ_i w_i s_i,   ||G||² = ||Σ_i w_i g_i||² - Σ_i w_i² s_i / K.

    Both are unbiased, and their cost does not grow with the data. Their quotient scatters unless all batches together
    have more examples than the noise scale: use more batches, or divide the means of both over several evaluations.

    Metrics: ``gradient_noise`` = tr(Σ); ``gradient_square`` = ||G||², which may be negative; where it is positive,
    ``noise_scale`` in examples and, if the targets are sequences of tokens, ``noise_scale_tokens``.

    Paper: McCandlish, Kaplan, Amodei, OpenAI Dota Team, An Empirical Model of Large-Batch Training, 2018,
    https://arxiv.org/abs/1812.06162 (their simple noise scale)

    Args:
        batches: batches of the whole cohort in a measurement, at least 2. Each client draws at least two.
        batch_size: examples in a batch, b; None for ``Local.batch_size``, or 32 if that is None.
    """

    after: ClassVar[bool] = True
    any_clients: ClassVar[bool] = True

    batches: Annotated[int, Field(ge=2)] = 32
    batch_size: Count | None = None

    def measure(self, clients: Clients, rule: Rule, server: Server) -> dict[str, float]:
        """Combine the clients' mean gradients and variances."""
        each, weight_C = max(2, -(-self.batches // clients.number)), clients.weights / clients.weights.sum()
        plan, values = replace(clients.plan, weight_C=weight_C), (server.x_P, each, self.batch_size)
        [answer] = clients.exchange(Exchange(_gradients, values, plan, "mean", measure=True))
        variance_C, size, length = (
            answer.reports["variance"],
            *(answer.reports[n][0] for n in ("size", "length")),
        )
        trace = size * (weight_C @ variance_C)
        square = float(norms(answer.parts[0])) ** 2 - (weight_C**2 @ variance_C) / each
        found = {TRACE: trace, SQUARE: square}
        if square > 0:
            found[SCALE] = trace / square
            found |= {f"{SCALE}_tokens": length * trace / square} if length else {}
        return finite(found)


def _gradients(cohort: Cohort, x_P: Tensor, batches: int, size: int | None) -> Tensor:
    """Return each client's mean gradient over batches, [C, P], and report the variance of a batch's gradient."""
    worker, size = cohort.worker, size or cohort.local.batch_size or _USUAL
    at_CP = cohort.layout.whole(x_P, cohort.state).expand(len(cohort), -1).contiguous()
    mean_CP = at_CP.new_zeros(len(cohort), cohort.P)
    squares_C, key_C = mean_CP.new_zeros(len(cohort), dtype=torch.float64), cohort.key("noise scale")
    length = 0
    with torch.no_grad():
        for k in range(1, batches + 1):  # Welford's sums, since a difference of squares would cancel
            batch = _draw_batch(cohort, streams.key(key_C, "batch", k), size)
            _, grad_CP = worker.backend.gradient(at_CP, worker.backend.perturbed(at_CP, batch))
            worker.network.without_statistics(grad_CP)
            apart_CP = cohort.layout.shared(grad_CP).sub_(mean_CP)
            squares_C += norms(apart_CP).double().square() * ((k - 1) / k)
            mean_CP.add_(apart_CP, alpha=1 / k)
            length = tokens_per_example(batch.y_CB[0]) or 0
    cohort.report("variance", squares_C / (batches - 1))
    cohort.report("size", torch.full_like(squares_C, size))
    cohort.report("length", torch.full_like(squares_C, length))
    return mean_CP


def _draw_batch(cohort: Cohort, key_C: Tensor, size: int) -> Batch:
    """Return a training batch of independent examples for each client, without ordering all of its examples."""
    examples, shards = cohort.worker.examples, cohort.worker.examples.shards
    start_C1, size_C1 = (
        torch.from_numpy(value_N[cohort.ids_C]).to(key_C.device).unsqueeze(1)
        for value_N in (shards.start_N, shards.sizes_N)
    )
    if shards.sharing:
        start_C1, size_C1 = 0, shards.sharing.examples
    x_CB, y_CB = examples.at(start_C1 + streams.integers(key_C, np.iinfo(np.int64).max, size) % size_C1)
    if examples.augment:
        x_CB = examples.augment(x_CB, streams.key(key_C, "augment"))
    keyed = (
        cohort.worker.network.needs_rng_keys
        or cohort.worker.network.draws
        or cohort.local.objective is not None
    )
    return Batch(x_CB, y_CB, key_C=streams.key(key_C, "step") if keyed else None, normalises=True)

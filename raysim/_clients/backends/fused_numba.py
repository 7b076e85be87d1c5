"""The backend ``fused``: small networks, client by client, in loops compiled by Numba.

They are graphs of the layers in ``_clients/neural_network/tracing/supported_functions.py``.

A stack of clients passes through memory at every operation, while a single client with its gradient and batch stays in
the core's cache from its first step to its last. Clients share nothing, so any number of threads may train them, with
the same bits.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING

import numpy as np
import torch
from torch import Tensor

from raysim._clients.backends.backend import Backend, mean_loss_report
from raysim._clients.backends.client_loop import Loop
from raysim._clients.backends.fused_any_loss import AnyLoss
from raysim._clients.backends.fused_calls import (
    ExampleArrays,
    KernelSteps,
    StartRowAddresses,
    take_steps,
    tokens_as_floats,
    unpadded_example_counts,
    write_gradients,
)
from raysim._clients.backends.fused_optimizer_arrays import as_linear_sgd_step, has_kernel_formula
from raysim._clients.backends.fused_programs import (
    eval_mode_stages,
    has_kernel_loss,
    network_stage_graph,
    unsupported_reason,
)
from raysim._clients.backends.gradient_accumulation import microbatch_random_key
from raysim._clients.backends.gradient_cache import GradientCache
from raysim._clients.backends.inplace_linear import InPlace
from raysim._clients.batches import Batches, ShardedTrainingSet
from raysim._clients.datasets.examples_on_disk import iter_loaded_examples
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.linear_chain_training import chain_from_stages
from raysim._clients.neural_network.loss_of_probabilities import loss_of_logits
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.neural_network.tracing.layer_descriptions import (
    Embedding,
)
from raysim._clients.neural_network.tracing.trace_forward import NoStages
from raysim._clients.regularisers import Term
from raysim._clients.training.per_trial_hyperparameters import VARIED
from raysim._clients.training.training_inputs_and_result import (
    LocalStep,
    LocalTraining,
    LocalTrainingResult,
    Models,
    weighted_sum,
)
from raysim._core import streams
from raysim._core.losses import CrossEntropy
from raysim._core.optimizer_interface import Objective, Rows
from raysim._core.plugin import ConfigError

if TYPE_CHECKING:
    from raysim._clients.numba_kernels.factored_first_layer import FactoredLayer, SharedSgdStep
    from raysim._clients.numba_kernels.gather_distinct_examples import ClientBatches
    from raysim._clients.numba_kernels.network_program import CompiledNetwork

PADDED = 1.1
"""The largest client's examples over the mean, from which the loops take the gradients of a block."""
_NO_STAGES = (
    "Execution.backend 'fused' cannot train this network: {}. Use 'auto' for the fastest backend that can."
)


class Fused(Backend):
    """Trains in compiled loops. Supports all optimisers that have a formula, with terms, pulls and clipping.

    The loops also take single gradients: for other optimisers, augmented images and rules that request gradients. Plain
    perceptrons take these as in the backend ``inplace``, and networks with an embedding as in ``loop``. Losses other
    than cross-entropy and squared error are left to ``fused_any_loss.py``.
    """

    block_scale = 4  # one client at a time is in the cache, and every block costs some calls
    autocasts = False
    shared_by_trials = True
    fast_features = frozenset({"term", "pull", "clip_norm", "factor_CKG", "accumulate", "frozen"})

    def __init__(self, network: NetworkFunction, objective: Objective | None = None) -> None:
        super().__init__(network, objective)
        try:
            self._graph = network_stage_graph(network)
        except NoStages as error:
            raise ConfigError(_NO_STAGES.format(error)) from None
        # torch's threads keep spinning after each operation and would slow down ours
        torch.set_num_threads(1)
        graph = self._graph
        self._outside = graph if network.chain else eval_mode_stages(network)
        self._has_loss = has_kernel_loss(network)
        alike = (
            self._has_loss
            and self._outside is not None
            and self._outside.nodes == graph.nodes
            and not graph.constants
        )
        chain = network.chain or (chain_from_stages(graph.stages, network.loss) if alike else None)
        self.any_loss = AnyLoss(network, objective)
        self._other = InPlace(network, objective, chain) if chain else Loop(network, objective)
        if not self._has_loss and not chain:
            self._other = self.any_loss
        self._single = (
            self._has_loss and not chain and not any(isinstance(stage, Embedding) for stage in graph.stages)
        )
        self._programs: dict[tuple[bool, frozenset[int]], CompiledNetwork] = {}
        self._kept = GradientCache()

    @classmethod
    def refusal(cls, network: NetworkFunction, device: str) -> str:
        """Refuse a GPU, and layers for which there are no loops."""
        if device != "cpu":
            return "Execution.backend 'fused' runs on CPUs, and this experiment on a GPU. Use 'auto' instead."
        reason = unsupported_reason(network)
        return reason and _NO_STAGES.format(reason)

    def _compiled_program(
        self, training: bool, frozen: Sequence[slice] | None = None
    ) -> CompiledNetwork | None:
        """The compiled stages for a mode; None if the network does something outside training that they cannot."""
        from raysim._clients.numba_kernels.network_program import CompiledNetwork

        graph = self._graph if training else self._outside
        held = frozenset(columns.start for columns in frozen or ())
        few = self.network.few
        if self._has_loss and graph and few is not None and (training, held) not in self._programs:
            self._programs[training, held] = CompiledNetwork(
                graph, few.shape[1:], self.network.statistics, held
            )
        return self._programs.get((training, held))

    # ---- gradients -------------------------------------------------------------------------------------------

    def gradient(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, Tensor]:
        """Return loss and gradient, from the compiled loops where they take single gradients."""
        return self._compiled_gradient(x_CP, batch, self.gradient_buffer) or self._other.gradient(x_CP, batch)

    def value(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Return the loss, computed the same way as in ``gradient``."""
        result = self._compiled_gradient(x_CP, batch, lambda x_CP: x_CP.new_empty(x_CP.shape))
        return result[0] if result else self._other.value(x_CP, batch)

    def outputs(self, x_CP: Tensor, x_CB: Tensor) -> Tensor:
        """Return the outputs, computed by torch instead of the compiled loops."""
        return self._other.outputs(x_CP, x_CB)

    def input_gradient(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Return the gradient with respect to the inputs, computed by torch instead of the compiled loops."""
        return self._other.input_gradient(x_CP, batch)

    def total_gradient(self, x_P: Tensor, batch: Batch, weight_C: Tensor) -> Tensor:
        """Return the weighted sum of gradients, from ``gradient`` where the loops take single ones."""
        return (super() if self._single else self._other).total_gradient(x_P, batch, weight_C)

    def unpadded_gradient(
        self, at: Tensor, examples: ShardedTrainingSet, ids_C: np.ndarray, weight_C: Tensor | None
    ) -> Tensor | None:
        """See ``Backend``. For linear layers with little padding, torch's products are as fast."""
        if examples.shards.sharing:  # equal shares need no padding
            return None
        if weight_C is None and (kept_CP := self._kept.take(examples, ids_C, at)) is not None:
            return kept_CP
        size_C1 = examples.shards.sizes_N[ids_C, None].astype(np.int64)
        pays = self._single or size_C1.max() >= PADDED * size_C1.mean()
        program = (
            self._compiled_program(training=False) if pays and self.network.facts.skips_padding else None
        )
        arrays = program and self._training_set_arrays(examples, program)
        if program is None or arrays is None:
            return None
        place_B = np.arange(size_C1.max())
        index_CB = examples.shards.start_N[ids_C, None] + place_B
        if not examples.in_memory:
            arrays = self._laid_out(*examples.at(torch.from_numpy(index_CB[place_B < size_C1])), program)
            index_CB = size_C1.cumsum(0) - size_C1 + place_B
        if arrays is None:
            return None
        grad_CP = at.new_empty(len(ids_C), self.network.P)
        write_gradients(
            program, KernelSteps.single(arrays, index_CB, size_C1, program.keys(None)), at, grad_CP
        )
        if weight_C is None:
            return grad_CP
        self._kept.keep(examples, ids_C, at, grad_CP)
        return weighted_sum(grad_CP, weight_C)

    def _compiled_gradient(
        self, x_CP: Tensor, batch: Batch, memory: Callable[[Tensor], Tensor]
    ) -> tuple[Tensor, Tensor] | None:
        """Compute loss and gradient; None if the loops cannot take the batch."""
        program = (
            self._compiled_program(batch.key_C is not None) if self._single and batch.y_CB.numel() else None
        )
        if program is None:
            return None
        C, B = batch.y_CB.shape[:2]
        arrays = self._laid_out(batch.x_CB.flatten(0, 1), batch.y_CB.flatten(0, 1), program)
        size_C1 = unpadded_example_counts(batch)
        if arrays is None or size_C1 is None:
            return None
        grad_CP = memory(x_CP)
        key_CKD = program.keys(batch.key_C if batch.key_C is None else batch.key_C[:, None])
        steps = KernelSteps.single(arrays, np.arange(C * B).reshape(C, B), size_C1, key_CKD)
        loss_C = write_gradients(program, steps, x_CP, grad_CP)
        if S := self.network.statistics:  # their values after the batch, not their change
            grad_CP[:, -S:] += x_CP[:, -S:].detach()
        return torch.from_numpy(loss_C), grad_CP

    # ---- local training --------------------------------------------------------------------------------------

    @torch.no_grad()
    def train(self, training: LocalTraining) -> LocalTrainingResult:
        """Train the clients one after another, each through all of its steps."""
        if not self._has_loss:
            return self.any_loss.train(training)
        if not self._supports(training.batches, training.step):
            return (super() if self._single else self._other).train(training)
        if summed := self._try_summed_sgd_step(training) or self._try_factored_training(training):
            return summed
        if not training.change:
            return super().train(training)
        x_CP = training.x_CP
        step = training.step
        state = training.kept
        if state is None:
            numbers_differ = isinstance(step.lr, Tensor) or getattr(step.optimizer, VARIED, ())
            state = step.optimizer.init(x_CP if numbers_differ else x_CP[:1])
        total_C = self._run_training_kernels(
            x_CP, _start_row_addresses(training), state, training.batches, step
        )
        return training.build_result(mean_loss_report(total_C, training.batches))

    def train_steps(
        self, x_CP: Tensor, state: Rows, batches: Batches, step: LocalStep, start_P: Tensor | None
    ) -> Tensor:
        """Run all steps of each client in its row, in place."""
        if not self._supports(batches, step):
            return super().train_steps(x_CP, state, batches, step, start_P)
        return self._run_training_kernels(x_CP, None, state, batches, step)

    def _try_summed_sgd_step(self, training: LocalTraining) -> LocalTrainingResult | None:
        """As ``InPlace.try_summed_sgd_step``. Torch takes a call for each model, so the loops take several models."""
        start = training.start
        batches = training.batches
        other = self._other
        if not isinstance(other, InPlace) or training.step.frozen:
            return None
        if not isinstance(start, Models) or (start.model_C == start.model_C[0]).all():
            return other.try_summed_sgd_step(training)
        alpha = other.single_sgd_step_scale(training)
        if alpha is None or training.weight_C is None:
            return None
        from raysim._clients.numba_kernels.training import TOGETHER, sum_client_gradients

        program = self._compiled_program(batches.keys)
        assert program is not None  # see ``_supports``
        C, P = training.x_CP.shape
        size_C = np.ascontiguousarray(_sizes(batches)[0][:, 0])
        total_P = training.x_CP.new_zeros(P).numpy()  # torch aligns it
        loss_C = np.empty(C, np.float32)
        starts = _start_row_addresses(training)
        given = starts.address_C, np.float32(alpha) * training.weight_C.numpy(), total_P, loss_C
        for clients, arrays, index_KCB in self._example_arrays(batches, program):
            network = program.allocate_for_thread(max(TOGETHER, index_KCB.shape[2]))
            sum_client_gradients(network, tuple(arrays), (index_KCB[0], size_C), *given, clients)
        return LocalTrainingResult({"train_loss": torch.from_numpy(loss_C)}, torch.from_numpy(total_P))

    def factors(self, batches: Batches, step: LocalStep) -> bool:
        """See ``Backend``."""
        return self._supports(batches, step) and self._plan_factored_first_layer(batches, step) is not None

    def _plan_factored_first_layer(
        self, batches: Batches, step: LocalStep
    ) -> tuple[FactoredLayer, ClientBatches, SharedSgdStep] | None:
        """Return the first layer and the training as it takes it, if it can be factored and that pays."""
        from raysim._clients.numba_kernels.gather_distinct_examples import ClientBatches

        if self._first_layer is None or not self.features(step, batches) <= {"term", "factor_CKG"}:
            return None
        linear = as_linear_sgd_step(step)
        if linear is None:
            return None
        size_CK, steps_C = _sizes(batches)
        index_KCB = batches.index_KCB.contiguous().numpy()
        steps = ClientBatches(
            index_KCB, np.ascontiguousarray(size_CK), steps_C, batches.sampling_pool_size_C, batches.trials
        )
        return (self._first_layer, steps, linear) if self._first_layer.is_worth_factoring(steps) else None

    @cached_property
    def _first_layer(self) -> FactoredLayer | None:
        from raysim._clients.numba_kernels.factored_first_layer import FactoredLayer, can_factor_first_layer

        is_allowed = self.network.facts.may_factor and not self.network.statistics
        return FactoredLayer(self._graph) if is_allowed and can_factor_first_layer(self._graph) else None

    def _try_factored_training(self, training: LocalTraining) -> LocalTrainingResult | None:
        """Return the weighted sum of updates from a common start by ``factored_first_layer.py``, or None."""
        batches = training.batches
        start = training.start
        weight_C = training.weight_C
        if weight_C is None or not training.change or training.kept is not None:
            return None
        if isinstance(start, Models) and (start.model_C == start.model_C[0]).all():
            start = start.table.rows[start.model_C[0]]
        if not isinstance(start, Tensor) or start.shape != (self.network.P,) or start.dtype != torch.float32:
            return None
        start_P = start.detach().contiguous()
        found = self._plan_factored_first_layer(batches, training.step)
        if found is None or not _is_proximal(training.step.term, start_P):
            return None
        layer, steps, step = found
        program = self._compiled_program(batches.keys)
        assert program is not None  # see ``_supports``
        if not layer.examples.holds(batches.examples, steps):
            while batches.postponed:  # these jobs need the examples that are there
                batches.postponed.pop()()
            layer.examples.read(batches.examples, steps, self._example_arrays(batches, program))
        key_CKD = program.keys(_step_keys(batches, 1) if program.dropouts else None)
        total_P = torch.empty_like(start_P)
        loss_C = torch.empty_like(weight_C)
        job = partial(layer.sum_updates, start_P.numpy(), step, key_CKD, weight_C, (total_P, loss_C))
        if batches.postponed is None:
            job()
        else:
            batches.postponed.append(job)
        return LocalTrainingResult({"train_loss": loss_C}, total_P)

    def release(self) -> None:
        """Free the memory for gradients, and the copied examples."""
        super().release()
        self.any_loss.release()
        self._kept = GradientCache()
        if layer := vars(self).get("_first_layer"):
            layer.release()

    def _supports(self, batches: Batches, step: LocalStep) -> bool:
        """Return whether the compiled loops can take these steps on these examples."""
        known = self.can_use_fast_path(step, batches)
        known = known and has_kernel_formula(step.optimizer, lr_changes=step.factor_CKG is not None)
        program = self._compiled_program(batches.keys) if known else None
        return program is not None and self._training_set_arrays(batches.examples, program) is not None

    def _training_set_arrays(
        self, examples: ShardedTrainingSet, program: CompiledNetwork
    ) -> ExampleArrays | None:
        """The training set in the loops' layout, made once; None if its types or shapes do not fit them."""
        if getattr(self, "_read", (None,))[0] is not examples:
            x = examples.x
            y = examples.y
            if not examples.in_memory:
                x, y = examples.at(torch.zeros(1, dtype=torch.int64))  # one example shows type and shape
            elif not x.is_floating_point():
                x = tokens_as_floats(x, self._graph)
            self._read = examples, self._laid_out(x, y, program)
        return self._read[1]

    def _laid_out(self, x: Tensor, y: Tensor, program: CompiledNetwork) -> ExampleArrays | None:
        few = self.network.few
        outputs = program.outputs
        if x.dtype != torch.float32 or not x.is_cpu or few is None or x.shape[1:] != few.shape[1:]:
            return None
        x_NI = x.detach().reshape(len(x), -1).contiguous().numpy()
        if isinstance(loss_of_logits(self.network.loss), CrossEntropy):
            fits = y.dim() == 1 and y.dtype == torch.int64 and 0 <= int(y.min()) <= int(y.max()) < outputs
            return ExampleArrays(x_NI, y.contiguous().numpy(), np.empty((0, 0), np.float32)) if fits else None
        y_NO = y.reshape(len(y), -1)
        fits = y.dtype == torch.float32 and y_NO.shape[1] == outputs
        return ExampleArrays(x_NI, np.empty(0, np.int64), y_NO.contiguous().numpy()) if fits else None

    def _run_training_kernels(
        self,
        x_CP: Tensor,
        starts: StartRowAddresses | None,
        state: Rows,
        batches: Batches,
        step: LocalStep,
    ) -> Tensor:
        """Train rows and state in place, and return summed losses, [C].

        If ``starts`` are given, the rows receive the updates instead.
        """
        program = self._compiled_program(batches.keys, step.frozen)
        assert program is not None  # see ``_supports``
        batches_per_step = math.ceil(batches.width / (batches.at_once or batches.width))
        key_CKD = program.keys(_step_keys(batches, batches_per_step) if program.dropouts else None)
        steps = KernelSteps(
            *_sizes(batches),
            key_CKD,
            self._example_arrays(batches, program),
            batches.at_once,
            batches_per_step,
        )
        return take_steps(program, steps, x_CP, starts, state, step)

    def _example_arrays(
        self, batches: Batches, program: CompiledNetwork
    ) -> Iterator[tuple[tuple[int, int], ExampleArrays, np.ndarray]]:
        """Ranges of clients, arrays that hold their examples, and the examples of each step, [K, C, B]."""
        arrays = self._training_set_arrays(batches.examples, program)
        assert arrays is not None
        if batches.examples.in_memory:
            yield (0, len(batches.steps_C)), arrays, batches.index_KCB.contiguous().numpy()
            return
        for clients, x, y, index_KCB in iter_loaded_examples(batches):
            arrays = self._laid_out(x, y, program)
            if arrays is None:
                raise ValueError(
                    f"Labels must be below the network's {program.outputs} outputs, and not negative."
                )
            yield clients, arrays, index_KCB


def _start_row_addresses(training: LocalTraining) -> StartRowAddresses:
    start = training.start
    C, P = training.x_CP.shape
    if isinstance(start, Models):
        return StartRowAddresses.of(start.table.rows, start.model_C, P)
    return StartRowAddresses.of(start, np.arange(C) % (start.numel() // P), P)


def _step_keys(batches: Batches, A: int) -> Tensor:
    """The key of each client's batches, [C, K A], for steps of A batches."""
    key_CK = streams.key(batches.key_C[:, None], "step", torch.arange(batches.steps))
    return torch.stack([microbatch_random_key(key_CK, number) for number in range(A)], 2).flatten(1)


def _is_proximal(term: Term | None, start_P: Tensor) -> bool:
    """Return whether a term has no linear part, or is a multiple of the squared distance from the start."""
    if term is None or term.linear is None:
        return True
    return not isinstance(term.scale, Tensor) and torch.equal(term.linear, start_P * -term.scale)


def _sizes(batches: Batches) -> tuple[np.ndarray, np.ndarray]:
    """Number of examples of each client and step, [C, K] (padding comes last), and each client's steps, [C]."""
    K, C, B = batches.index_KCB.shape
    weight_CKB = batches.weight_CKB
    size_CK = np.full((C, K), B) if weight_CKB is None else np.count_nonzero(weight_CKB.numpy(), -1)
    return size_CK, batches.steps_C.astype(np.int64)

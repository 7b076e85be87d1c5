"""Call a network and its loss as functions of one client's parameters.

A client's *row* ``x_P`` is a flat vector of P numbers. It holds the trainable parameters in the order of
``named_parameters()``, followed by the running statistics of batch normalisation (see ``batch_norm_buffers.py``) and
all other tensors that training changes (``buffers_and_frozen_weights.py``). One ``torch.split`` cuts it into named
tensors: slicing it for each layer would allocate a full-length zero vector per layer in the backward pass.

A *key* is an int64 tensor that determines random numbers, as in JAX. Suffixes give shapes: B or n counts examples,
C clients, and S running statistics.
"""

from __future__ import annotations

import contextlib
import itertools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import asdict, dataclass
from functools import lru_cache
from typing import Any, TypeVar

import torch
from torch import Tensor, nn
from torch.func import functional_call, vmap
from torch.nn import functional as F

from raysim._clients.neural_network.batch_norm_buffers import (
    RunningStatistics,
    reject_unsupported_norms,
    trained_state_tensors,
)
from raysim._clients.neural_network.buffers_and_frozen_weights import (
    UNSET,
    ExtraStateTensors,
    cast_from_float32,
    is_buffer_initialised,
    is_unset_placeholder,
    view_complex_as_real,
)
from raysim._clients.neural_network.checks.explain_layer_errors import ON_TWO_DEVICES
from raysim._clients.neural_network.copy_network import copy_network, move_network, reject_unsupported_layers
from raysim._clients.neural_network.gradient_hooks import names_with_hooks, run_post_accumulate_hooks
from raysim._clients.neural_network.keyed_random_functions import (
    KeyedRandomness,
    replace_dropout,
    use_dropout_key,
)
from raysim._clients.neural_network.layers.clients_as_channels import convolve_channels_last
from raysim._clients.neural_network.layers.cuda_to_cpu import WithoutGpu
from raysim._clients.neural_network.layers.fast_cpu_layers import CpuLayers
from raysim._clients.neural_network.layers.function_overrides import ReplacedFunctions
from raysim._clients.neural_network.layers.recurrent import (
    IN_HALF_ON_CPUS,
    ON_GPUS,
    disable_flatten_parameters,
)
from raysim._clients.neural_network.layers.vmap_attention import disable_hf_mask_skipping
from raysim._clients.neural_network.layers.vmap_replacements import stackable, wrap_in_bfloat16
from raysim._clients.neural_network.linear_chain_training import find_linear_chain
from raysim._clients.neural_network.logits_detection import Scores
from raysim._clients.neural_network.loss_of_probabilities import loss_for_scores, loss_of_logits
from raysim._clients.neural_network.pack_multiple_inputs import network_call_arguments, unpack
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.neural_network.train_eval_modes import layers_kept_in_eval
from raysim._core import streams
from raysim._core.gpu_precision_settings import Strictly
from raysim._core.interfaces import Input, Loss
from raysim._core.losses import (
    HIDDEN,
    CrossEntropy,
    MarkedCrossEntropy,
    WeightedTorchLoss,
    clone_if_loss_may_mutate,
    name_of,
    on_whole_batches,
    require_per_example_loss,
)
from raysim._core.machine.torch_internals import Norm
from raysim._core.plugin import ConfigError

T = TypeVar("T")
HALF = (torch.bfloat16, torch.float16)
"""Precisions in which a network, or a frozen part of it, may compute. Losses are computed in float32."""
EVALUATION = "evaluation"
"""The key for random numbers outside training."""
FEW = 2
"""Number of sample inputs that are used to find the input shape of a network."""
Output = str | int | None
"""Key, attribute or position of the scores in what a network returns; None if it returns only them."""
EvaluationSums = tuple[float, float | None, float, float]
"""Weighted sums of losses and of hits (None if accuracy is undefined), and the sums of the weights of each."""
ClientLoss = Callable[[dict[str, Tensor], Tensor, Tensor, Tensor | None, Tensor | None], Tensor]
"""A function like ``NetworkFunction.loss_at``, for the loss that a rule gives."""


@dataclass(frozen=True)
class NetworkFacts:
    """How to call a network, as found out before the run (see ``trial_training_step.py``).

    Args:
        dropouts: for each dropout layer, the axis of the examples in each of its calls.
        draws: the axis of the examples in each draw of torch's random functions in training.
        evaluation_draws: likewise outside training, where functional dropout may continue.
        writes_inputs: the network changes its inputs in place, so it needs copies.
        channels_last: images may use the memory format channels last on a CPU (see ``CpuLayers``).
        series: the network takes [B, length, features] although the data are images with one channel, [B, 1, ...].
        inputs: inputs that it takes by keyword; () if it takes one tensor.
        output: the key, attribute or position of the scores or predictions in what it returns.
        scores: what these are, if the loss must undo a softmax or a sigmoid.
        on_batches: the loss needs whole batches: it is a function that returns one number, or the network computes
            one that is not the mean of those for single examples.
        replaced: some layers may use faster functions on a CPU (see ``CpuLayers``).
        unused: trainable parameters that got no gradient, as under ``torch.no_grad``.
        switched: layers of trained blocks that came in evaluation mode, and were put into training mode.
        labels: start and end of the columns of the inputs over which its own loss is a mean, leaving out -100; ()
            if all examples weigh alike.
        uncalled: the reason why only the user's functions can call the network; "" if raysim can call it too.
        state: the buffers and frozen parameters that a row also holds in the backend "own". None in the other backends,
            which support fewer layers, and in runs that an earlier release began.
        keeps_form: an earlier release began the run, so it keeps its backend even if the comparison with plain
            PyTorch fails.
        may_factor: the backend "fused" may factor the first layer, which rounds differently; False in runs that began
            without that.
        skips_padding: likewise, whether it may skip padding in full-batch gradients of clients of unequal size.
        sums_updates: likewise, whether it may sum the updates of a user's client function; see
            ``update_sum_fast_path.py``.
    """

    dropouts: tuple[tuple[int, ...], ...] = ()
    draws: tuple[int, ...] = ()
    evaluation_draws: tuple[int, ...] = ()
    writes_inputs: bool = False
    channels_last: bool = True
    series: bool = False
    inputs: tuple[Input, ...] = ()
    output: Output = None
    scores: int = Scores.LOGITS.value
    on_batches: bool = False
    replaced: bool = False
    unused: tuple[str, ...] = ()
    switched: tuple[str, ...] = ()
    labels: tuple[int, ...] = ()
    uncalled: str = ""
    state: ExtraStateTensors | None = None
    keeps_form: bool = False
    may_factor: bool = True
    skips_padding: bool = True
    sums_updates: bool = True

    @property
    def plain(self) -> str:
        """Why the network must train in ordinary module copies; "" if it need not. See ``ExtraStateTensors``."""
        return self.state.plain if self.state else ""

    def to_json(self) -> dict[str, Any]:
        """Return the fields as a dictionary that JSON can store."""
        return asdict(self)

    @classmethod
    def from_json(cls, tree: Mapping[str, Any]) -> NetworkFacts:
        """Read what ``to_json`` returned, where JSON has lists instead of tuples."""
        return cls(
            dropouts=tuple(tuple(axes) for axes in tree["dropouts"]),
            draws=tuple(tree["draws"]),
            evaluation_draws=tuple(tree["evaluation_draws"]),
            writes_inputs=bool(tree["writes_inputs"]),
            channels_last=bool(tree["channels_last"]),
            series=bool(tree["series"]),
            inputs=tuple(Input(name, tuple(shape), dtype) for name, shape, dtype in tree["inputs"]),
            output=tree["output"],
            scores=tree["scores"],
            on_batches=tree["on_batches"],
            state=ExtraStateTensors.from_json(tree["state"]),
            replaced=bool(tree["replaced"]),
            unused=tuple(tree["unused"] or ()),
            switched=tuple(tree["switched"]),
            labels=tuple(tree["labels"] or ()),
            uncalled=tree["uncalled"],
            keeps_form=tree["keeps_form"],
            may_factor=tree["may_factor"],
            skips_padding=tree["skips_padding"],
            sums_updates=tree["sums_updates"],
        )


class NetworkFunction:
    """A network and its loss as functions of one client's parameters, inputs and random key.

    Args:
        module: the network. It is copied (except for the memory of frozen parameters), and the copy's dropout layers
            are replaced by ones that draw from a key.
        loss: the loss function.
        device: where to compute.
        facts: how to call the network.
        inputs: a few inputs of the data, [n, ...], which decide whether the network is a chain of linear layers.

    Raises:
        ConfigError: the network cannot be trained as a function of a flat parameter vector.
    """

    def __init__(
        self,
        module: nn.Module,
        loss: Loss,
        device: torch.device | str = "cpu",
        facts: NetworkFacts | None = None,
        inputs: Tensor | None = None,
    ) -> None:
        facts = facts or NetworkFacts()
        loss = loss_for_scores(loss, Scores(facts.scores))
        if facts.on_batches:
            loss = on_whole_batches(loss)
        self.loss, self.device = loss, torch.device(device)
        self.autocast = False  # whether to compute losses in bfloat16
        # The device type that selects replacement functions under vmap; checks may use another device than the run:
        self.target = self.device.type
        self.module = copy_network(module, share_frozen=True)
        if facts.state is None:
            reject_unsupported_layers(module)
            reject_unsupported_norms(module)
        state = facts.state or ExtraStateTensors()
        for name in state.unfrozen:
            get_parameter_or_buffer(self.module, name).requires_grad_(True)
        if facts.state is not None:
            for layer in self.module.modules():
                if isinstance(layer, (nn.Embedding, nn.EmbeddingBag)):
                    layer.sparse = False  # for the gradients that rules and probes ask for
        disable_flatten_parameters(self.module)
        move_network(self.module, self.device)
        self.strictly = Strictly(self.device)
        self._needs_default_device = False
        self.dropouts = replace_dropout(self.module)
        self.running = RunningStatistics(self.module)
        named = trained_state_tensors(self.module)
        trained = [name for name, t in named.items() if t.requires_grad]
        if not trained:
            raise ConfigError(
                "The model has no trainable parameters. Give it at least one with requires_grad=True."
            )
        self.averaged = state.averaged
        """Names of the last tensors of a row, which have no gradient and are averaged like running statistics."""
        named |= {name: get_parameter_or_buffer(self.module, name) for name in self.averaged}
        kinds = {named[name].dtype for name in trained}
        self.dtype = kinds.pop() if facts.state is not None and len(kinds) == 1 else torch.float32
        """The dtype of floating-point inputs: float32, or the parameters' common dtype if user code trains them."""
        self.names = list(named)
        self.unset = {name: torch.Size(shape) for name, shape in state.unset}
        """The shapes of those averaged buffers that get their first values in training."""
        self.shapes = [self.unset.get(name, view_complex_as_real(t).shape) for name, t in named.items()]
        self.sizes = [shape.numel() for shape in self.shapes]
        self.P = sum(self.sizes)
        ends = itertools.pairwise(itertools.accumulate(self.sizes, initial=0))
        self.columns = {name: slice(a, b) for name, (a, b) in zip(trained, ends, strict=False)}
        """The columns of each trainable parameter."""
        self.unused: Sequence[str] = ()
        """The parameters that got no gradient in the last call of ``gradient``."""
        self.has_had_unused = False  # in any gradient so far
        # The number of columns at the end of a row that hold running statistics:
        self.statistics = sum(self.sizes[len(trained) :])
        self.chain = None if facts.uncalled or facts.inputs else find_linear_chain(self.module, loss, inputs)
        if self.averaged or self.dtype != torch.float32:
            self.chain = None
        self.few = inputs
        self.held = layers_kept_in_eval(self.module)
        self.hooked = names_with_hooks(self.module)
        self._layers = _layers_with_default_train(self.module)
        self.recurrent = any(isinstance(m, (nn.RNNBase, nn.RNNCellBase)) for m in self.module.modules())
        self.tied = _tied_parameter_aliases(self.module, trained)
        self.on_cpu = CpuLayers(self.module, device)
        self.folds = _has_filters_or_norms(self.module)
        """Whether a stack folds clients into channels. Other networks would only pay for the attempt."""
        self.channels_last = False
        """Whether a GPU convolves in the memory format channels last in training."""
        self.parameters = ParameterSwapper(self.module, self.names, self.averaged, list(self.unset))
        self.module.requires_grad_(False)
        self.set_facts(facts)

    def set_facts(self, facts: NetworkFacts) -> None:
        """Set the facts that determine how the network is called, and forget the cached results of checks."""
        self.facts = facts
        self._verdicts: dict[tuple[Any, ...], Any] = {}
        self.on_cpu.channels_last, self.on_cpu.replaced = facts.channels_last, facts.replaced
        for layer, axes in zip(self.dropouts.values(), facts.dropouts, strict=False):
            layer.axes = axes
        self._reused = [layer for layer in self.dropouts.values() if len(layer.axes) > 1]

    def checked_once(self, what: tuple[Any, ...], check: Callable[[], T]) -> T:
        """Return the result of a check, which is not repeated for further trials that share this network."""
        if what not in self._verdicts:
            self._verdicts[what] = check()
        return self._verdicts[what]

    def require_callable_network(self, what: str) -> None:
        """Raise ConfigError if raysim cannot call the network, which ``what`` needs."""
        if self.facts.uncalled:
            raise ConfigError(
                f"{what} needs raysim to call the network, which only your functions do in this run. Leave that "
                f"component out. {self.facts.uncalled}"
            )

    def activations(self, weight: Callable[[nn.Module], int] = lambda layer: 1) -> float:
        """Return the number of activations in all layers for one example; 0 if no inputs were given.

        Args:
            weight: returns the factor by which a layer's activations are counted.
        """
        if self.few is None or self.facts.uncalled:
            return 0
        few = self.few
        length = 1
        if getattr(self.module, "takes_any_length", False):  # a full-length sequence may not fit into memory
            length = few.shape[1]
            few = few[:, :1]
        call = lambda: self.eval_outputs(self.initial(), few.to(self.device, copy=True))
        return length * count_activations(self.module, call, weight) / len(few)

    @property
    def needs_rng_keys(self) -> bool:
        """Whether local steps need random keys, which also mark a batch as one to train on."""
        return self.chain is None

    @property
    def draws(self) -> bool:
        """Whether the network draws random numbers in training, as for dropout."""
        return bool(self.dropouts or self.facts.draws)

    def initial(self) -> Tensor:
        """Return the module's own parameters as a row, [P]."""
        parts = [self.part(name, t) for name, t in self.parameters.named.items()]
        if self.facts.state is not None:  # the user's own code may train in any precision
            parts = [part.float() for part in parts]
        return torch.cat([part.reshape(-1) for part in parts])

    def part(self, name: str, tensor: Tensor) -> Tensor:
        """Return the values that a row stores for a named tensor, not yet cast; ``UNSET`` if it has none yet."""
        shape = self.unset.get(name)
        if shape is None or is_buffer_initialised(tensor, self.parameters.unset[name], shape):
            return view_complex_as_real(tensor.detach())
        return torch.full(shape, UNSET, dtype=torch.float32, device=tensor.device)

    def unflatten_parameters(self, x_P: Tensor) -> dict[str, Tensor]:
        """Return views of a row by parameter name."""
        parts = torch.split(x_P, self.sizes)
        return {n: part.view(s) for n, part, s in zip(self.names, parts, self.shapes, strict=True)}

    @property
    def is_loss_per_token(self) -> bool:
        """Whether a batch's loss is a mean over the labels that are not -100, so that examples differ in weight."""
        return bool(self.facts.labels) or isinstance(loss_of_logits(self.loss), MarkedCrossEntropy)

    def tokens(self, x: Tensor, y: Tensor) -> Tensor:
        """Return how many labels of each example are not -100, if ``is_loss_per_token``: [B] or [C, B]."""
        labels = x[..., slice(*self.facts.labels)] if self.facts.labels else y
        return (labels != HIDDEN).sum(-1)

    def mean(self, loss_B: Tensor, x_B: Tensor, y_B: Tensor, weight_B: Tensor | None = None) -> Tensor:
        """Return a batch's loss from those of its examples, as torch does; arguments as for ``loss_at``."""
        if not self.is_loss_per_token:
            return loss_B.mean() if weight_B is None else (loss_B * weight_B).sum()
        tokens_B = self.tokens(x_B, y_B) * (1.0 if weight_B is None else weight_B)
        return (loss_B * tokens_B).sum() / tokens_B.sum().clamp(min=1e-30)  # all may be padding

    def shares(self, x_B: Tensor, y_B: Tensor, size: int) -> list[float]:
        """Split a step's examples into micro-batches of this size, and return the weight of each in the loss."""
        if not self.is_loss_per_token:
            return [len(y) / len(y_B) for y in y_B.split(size)]
        tokens_B = self.tokens(x_B, y_B).cpu()
        return [int(some.sum()) / int(tokens_B.sum()) for some in tokens_B.split(size)]

    def loss_at(
        self,
        state: dict[str, Tensor],
        x_B: Tensor,
        y_B: Tensor,
        weight_B: Tensor | None,
        key: Tensor | None,
        by_example: bool = False,
    ) -> Tensor:
        """Return one client's loss on a batch.

        Args:
            state: its parameters by name.
            x_B: inputs, [B, ...].
            y_B: labels or targets.
            weight_B: weight of each example; None means 1/B each.
            key: for the network's random numbers in training; None outside training.
            by_example: do not weigh examples by their tokens, since the gradient of each is needed.
        """
        half = torch.autocast(self.device.type, torch.bfloat16) if self.autocast else contextlib.nullcontext()
        real_B = None if weight_B is None or not self.statistics else weight_B > 0
        with half:
            outputs = self._outputs(state, x_B, key, real_B, self.loss.of_batch)
        if self.loss.of_batch:
            if weight_B is not None:
                raise ConfigError(
                    f"{name_of(self.loss)} takes a batch as a whole, but here its examples have weights. Set "
                    "execution.backend to 'loop' or 'auto', which do not pad batches, and leave Local.objective out."
                )
            return self.on_device(
                self.loss.whole_batch, outputs, clone_if_loss_may_mutate(self.loss, y_B)
            ).sum()
        if weight_B is None and self.on_cpu.can_use_mean_cross_entropy(self.loss, outputs, y_B):
            return F.cross_entropy(outputs, y_B)
        loss_B = self.on_device(self.loss.per_example, outputs, clone_if_loss_may_mutate(self.loss, y_B))
        require_per_example_loss(self.loss, loss_B, len(x_B))
        if by_example:
            return loss_B.mean() if weight_B is None else (loss_B * weight_B).sum()
        return self.mean(loss_B, x_B, y_B, weight_B)

    def outputs_of_module(self, module: Callable[..., Any], x_B: Tensor) -> Any:
        """Return the outputs of an ordinary copy of the network, which is called as it is."""
        args, named = network_call_arguments(self.inputs(x_B.clone()))  # it may write to its inputs
        with torch.autocast(self.device.type, torch.bfloat16) if self.autocast else contextlib.nullcontext():
            out = select_logits(module(*args, **named), self.facts.output)
        out = out.float() if isinstance(out, Tensor) and out.dtype in HALF else out
        return out.expand(len(x_B)) if self.loss.of_network else out

    def loss_of(self, module: nn.Module, x_B: Tensor, y_B: Tensor) -> Tensor:
        """Return the mean loss of an ordinary copy of the network on a batch."""
        out = self.outputs_of_module(module, x_B)
        if self.loss.of_batch:
            return self.loss.whole_batch(out, y_B.clone()).sum()
        if type(self.loss) is CrossEntropy and y_B.dim() == 1:
            return F.cross_entropy(out, y_B)
        return self.mean(self.loss.per_example(out, y_B.clone()), x_B, y_B)

    def outputs(
        self, state: dict[str, Tensor], x_B: Tensor, key: Tensor | None, real_B: Tensor | None = None
    ) -> Any:
        """Return the scores or predictions for a batch, or the network's own losses; see ``raw_output``."""
        return self._outputs(state, x_B, key, real_B, self.loss.of_batch and self.module.training)

    def _outputs(
        self, state: dict[str, Tensor], x_B: Tensor, key: Tensor | None, real_B: Tensor | None, whole: bool
    ) -> Any:
        """As ``outputs``; with ``whole``, the network's own loss is that of the batch, repeated for each example."""
        call = lambda x_B, key: select_logits(self.raw_output(state, x_B, key, real_B), self.facts.output)
        if not self.loss.of_network:
            out = call(x_B, key)
        elif whole:
            out = call(x_B, key).expand(len(x_B))
        else:
            out = self._each_loss(call, x_B, key)
        if isinstance(out, Tensor) and out.dtype == self.dtype == torch.float64:
            return out.float()
        return out.float() if isinstance(out, Tensor) and out.dtype in HALF else out

    def _each_loss(
        self, call: Callable[[Tensor, Tensor | None], Any], x_B: Tensor, key: Tensor | None
    ) -> Tensor:
        """Return the loss that the network computes itself for each example, [B], by calling it on each alone.

        Args:
            call: returns the network's loss on a batch, from inputs and key.
            x_B: inputs, [B, ...].
            key: for random numbers in training, which differ between examples; None outside training.
        """
        disable_hf_mask_skipping()
        of_example = lambda x, b: call(
            x.unsqueeze(0), None if key is None else streams.key(key, "example", b)
        )
        with stackable(x_B.device, torch.is_autocast_enabled(x_B.device.type), self.target):
            # Torch's generator may only be needed until the network's draws are known:
            losses = vmap(of_example, randomness="different")
            return losses(x_B, torch.arange(len(x_B), device=x_B.device)).float()

    def raw_output(
        self, state: dict[str, Tensor], x_B: Tensor, key: Tensor | None, real_B: Tensor | None = None
    ) -> Any:
        """Return everything that the network returns for a batch.

        Args:
            state: see ``loss_at``.
            x_B: see ``loss_at``.
            key: see ``loss_at``.
            real_B: which examples are real and count in statistics of the batch; None if all are.
        """
        self.require_callable_network("A rule, selection, attack or probe that computes losses or gradients")
        return self.on_device(self._raw_output, state, x_B, key, real_B)

    def on_device(self, function: Callable[..., T], *args: Any) -> T:
        """Call the network or its loss so that the tensors which they create are on this device.

        On a GPU these are the tensors without a device, and on the CPU those for which they name a GPU.
        """
        if not self._needs_default_device:
            try:
                return function(*args)
            except RuntimeError as error:
                if not (torch.cuda.is_initialized() and ON_TWO_DEVICES.search(str(error))):
                    raise
            self._needs_default_device = (
                True  # only after a failure: it adds a Python call to every operation
            )
        with WithoutGpu() if self.device.type == "cpu" else self.device:
            return function(*args)

    def _raw_output(
        self, state: dict[str, Tensor], x_B: Tensor, key: Tensor | None, real_B: Tensor | None
    ) -> Any:
        self.running.begin(real_B)
        present = state is self.parameters.present
        if present:  # functional_call would take a tenth of a small network's step
            state = {}
        else:
            state = self.parameters.cast_to_network_dtypes(state)
            state = state | {alias: state[name] for alias, name in self.tied.items()}
        if key is not None and not present:
            state = state | {f"{name}.key": key for name in self.dropouts}
        for layer in self._reused:
            layer.use = 0
        if self.facts.writes_inputs:
            x_B = x_B.clone()
        args, named = network_call_arguments(self.inputs(x_B))
        axes = self.facts.draws if self.module.training else self.facts.evaluation_draws
        direct = lambda: self.module(*args, **named)
        call = direct if not state else lambda: call_with_state(self.module, state, args, named)
        with (
            self._recurrent_layer_context(),
            self._memory_format_context(),
            use_dropout_key(self.dropouts.values(), key if present else None),
        ):
            if not axes:
                return call()
            with KeyedRandomness(streams.key(EVALUATION, device=x_B.device) if key is None else key, axes):
                return call()

    def _memory_format_context(self) -> AbstractContextManager[Any]:
        if self.channels_last and self.module.training:
            return ReplacedFunctions({F.conv2d: convolve_channels_last})
        return contextlib.nullcontext()

    def _recurrent_layer_context(self) -> AbstractContextManager[Any]:
        """Return a context in which recurrent layers train on each device, in each mode and precision."""
        if not self.recurrent:
            return contextlib.nullcontext()
        kind = self.device.type
        half = torch.is_autocast_enabled(kind)
        if self.target == "cpu":
            return ReplacedFunctions(IN_HALF_ON_CPUS) if half else contextlib.nullcontext()
        return ReplacedFunctions(
            {f: wrap_in_bfloat16(gpu_f, kind) for f, gpu_f in ON_GPUS.items()} if half else ON_GPUS
        )

    def inputs(self, x_B: Tensor) -> dict[str, Tensor]:
        """Return the network's arguments by keyword; the key "" stands for its first argument."""
        if self.facts.inputs:
            named = unpack(x_B, self.facts.inputs)
        else:
            named = {"": x_B.squeeze(1) if self.facts.series else x_B}
        if self.dtype == torch.float32:
            return named
        return {name: x.to(self.dtype) if x.is_floating_point() else x for name, x in named.items()}

    def train(self, training: bool) -> None:
        """Set training or evaluation mode, except for layers that always stay in evaluation mode."""
        for layer in self._layers:  # every step begins with this, so it must be quick
            vars(layer)["training"] = training
        if not self._layers:
            self.module.train(training)
        for layer in self.held if training else ():
            layer.training = False

    def prepared_for(self, batch: Batch, alone: bool) -> Tensor | None:
        """Set the mode for a batch (training if it has keys), and return the keys if the network draws from them.

        Args:
            batch: the batch that is computed next.
            alone: whether clients pass through the network one by one.
        """
        self.on_cpu.active = alone
        self.train(batch.key_C is not None)
        if batch.normalises:
            self.running.train()
        return batch.key_C if self.draws else None

    def gradient(
        self,
        x_P: Tensor,
        x_B: Tensor,
        y_B: Tensor,
        weight_B: Tensor | None,
        key: Tensor | None,
        grad_P: Tensor,
        loss_at: ClientLoss | None = None,
    ) -> Tensor:
        """Write the gradient of one client's loss to ``grad_P`` and return the loss; arguments as for ``loss_at``.

        The columns of running statistics receive their values after the batch.
        """
        with self.parameters.at(self.unflatten_parameters(x_P.detach()), train=True) as state:
            loss, grads, after_S = self.gradients(state, x_B, y_B, key, weight_B, loss_at)
        if all(g.is_contiguous() for g in grads):
            torch.cat([g.detach().view(-1) for g in grads], out=grad_P)
        else:  # channels last: flattening would copy them once more
            for part, g in zip(self.unflatten_parameters(grad_P).values(), grads, strict=True):
                part.copy_(g.detach())
        if after_S is not None:
            grad_P[-self.statistics :] = after_S
        return loss.detach()

    def gradients(
        self,
        state: dict[str, Tensor],
        x_B: Tensor,
        y_B: Tensor,
        key: Tensor | None,
        weight_B: Tensor | None = None,
        loss_at: ClientLoss | None = None,
    ) -> tuple[Tensor, list[Tensor], Tensor | None]:
        """Return one client's loss, its gradient for each tensor of a row, and the running statistics after the batch.

        Arguments are as for ``loss_at``; ``state`` is what ``parameters.at`` yields for training.
        """
        tensors = list(state.values())[: len(self.columns)]

        def by() -> tuple[Tensor, Sequence[Tensor | None]]:
            loss = (loss_at or self.loss_at)(state, x_B, y_B, weight_B, key)
            if loss_at and not loss.requires_grad:
                raise ConfigError(
                    "The rule's loss has no gradient. Compute it from net, without detach or no_grad."
                )
            grads = torch.autograd.grad(loss, tensors, allow_unused=True)
            return loss, list(map(run_post_accumulate_hooks, tensors, grads)) if self.hooked else grads

        with torch.enable_grad():
            loss, found = self.strictly(by)
        self.unused = [name for name, g in zip(self.columns, found, strict=False) if g is None]
        self.has_had_unused |= bool(self.unused)
        grads = [torch.zeros_like(p) if g is None else g for p, g in zip(tensors, found, strict=True)]
        if not self.statistics:
            return loss, grads, None
        zeros = torch.zeros(self.statistics, device=self.device).split(self.sizes[len(grads) :])
        grads += map(Tensor.view, zeros, self.shapes[len(grads) :])
        averaged = {name: self.part(name, state[name]) for name in self.averaged}
        return loss, grads, self.running.after(state | averaged, self.averaged)

    def without_statistics(self, grad_CP: Tensor) -> Tensor | None:
        """Set the columns of running statistics in gradients to zero, and return what was there, [C, S], or None."""
        if not self.statistics:
            return None
        after_CS = grad_CP[:, -self.statistics :].clone()
        grad_CP[:, -self.statistics :] = 0
        return after_CS

    @torch.no_grad()
    def evaluate(self, x_P: Tensor, x_n: Tensor, y_n: Tensor) -> EvaluationSums:
        """Return the sums of losses and of hits on some examples, and what their means divide them by."""
        loss_n, hits_n = self.loss_and_correctness(self.eval_outputs(x_P, x_n), y_n)
        total = lambda value_n: value_n.sum(dtype=torch.float64).item()
        weight_n2 = self.weights_in_means(x_n, y_n)
        if weight_n2 is None:
            return total(loss_n), None if hits_n is None else total(hits_n), len(y_n), len(y_n)
        of_loss_n, of_hits_n = weight_n2.T
        hits = None if hits_n is None else total(hits_n * of_hits_n)
        return total(loss_n * of_loss_n), hits, total(of_loss_n), total(of_hits_n)

    def weights_in_means(self, x: Tensor, y: Tensor) -> Tensor | None:
        """Return each example's weight in the mean loss and in the accuracy, [..., 2]; None if all are equal."""
        if isinstance(self.loss, WeightedTorchLoss):
            return self.loss.weights_in_means(y)
        if not (self.is_loss_per_token or isinstance(vars(self.loss).get("measure"), MarkedCrossEntropy)):
            return None
        return torch.stack([self.tokens(x, y).float()] * 2, -1)

    @torch.no_grad()
    def eval_outputs(self, x_P: Tensor, x_n: Tensor) -> Tensor:
        """Return outputs for inputs [n, ...], in evaluation mode."""
        self.train(False)
        self.on_cpu.active = True
        with self.parameters.at(self.unflatten_parameters(x_P)) as state:
            return self.outputs(state, x_n, None)

    def loss_and_correctness(self, out_n: Tensor, y_n: Tensor) -> tuple[Tensor, Tensor | None]:
        """Return each example's loss, [n], and whether its output is right (None if accuracy is undefined)."""
        hits_n = self.on_device(
            self.loss.hits,
            clone_if_loss_may_mutate(self.loss, out_n),
            clone_if_loss_may_mutate(self.loss, y_n),
        )
        return self.on_device(self.loss.per_example, out_n, clone_if_loss_may_mutate(self.loss, y_n)), hits_n


class ParameterSwapper:
    """Swaps one client's values into the network's ``nn.Parameter`` objects while that client computes.

    A network may use a parameter without its layer: from a list or a ``functools.partial`` made in ``__init__``, or
    when ``torch.utils.checkpoint`` recomputes a layer in the backward pass. These uses must see the client's values
    and contribute to its gradient.

    Args:
        module: the network.
        names: the names of its trainable parameters and running statistics.
        averaged: those of them that the network may write to, and that have no gradient.
        unset: those of these for which a row may hold ``UNSET``.
    """

    def __init__(
        self, module: nn.Module, names: Sequence[str], averaged: Sequence[str] = (), unset: Sequence[str] = ()
    ) -> None:
        self.named = {name: get_parameter_or_buffer(module, name) for name in names}
        self.unset = {name: self.named[name].clone() for name in unset}
        """The initial values that ``UNSET`` stands for."""
        self._module = module
        self._averaged = frozenset(averaged)
        self._copied = {
            n: t.dtype for n, t in self.named.items() if n in averaged or t.dtype != torch.float32
        }
        self.initial = [p.data for p in self.named.values()]
        self.present: dict[str, Tensor] | None = None
        """What the current context of ``at`` yielded: the network has these values already."""

    def cast_to_network_dtypes(self, named: Mapping[str, Tensor]) -> dict[str, Tensor]:
        """Cast the parts of a row to the network's dtypes, and copy those that the network may write to."""
        copies = {
            name: cast_from_float32(name, named[name], dtype).clone() for name, dtype in self._copied.items()
        }
        initial = {
            name: value.clone() for name, value in self.unset.items() if is_unset_placeholder(named[name])
        }
        return {**named, **copies, **initial}

    @contextmanager
    def at(self, named: Mapping[str, Tensor], train: bool = False) -> Iterator[dict[str, Tensor]]:
        """Set the parameters to these values inside the context, and yield the parameters by name.

        Args:
            named: values by name; they are not copied.
            train: whether gradients with respect to the parameters are needed.
        """
        for name in self._averaged:  # a layer may have replaced its buffer in the last call
            owner, _, attribute = name.rpartition(".")
            setattr(self._module.get_submodule(owner), attribute, self.named[name])
        self._assign_parameter_data(list(self.cast_to_network_dtypes(named).values()), train)
        self.present = present = dict(self.named)
        try:
            yield present
        finally:
            self.present = None
            self._assign_parameter_data(self.initial, False)

    def unknown(self) -> AbstractContextManager[dict[str, Tensor]]:
        """Set the parameters to NaN inside the context, which shows whether the network uses them directly."""
        return self.at({name: p.new_full((), torch.nan).expand_as(p) for name, p in self.named.items()})

    def _assign_parameter_data(self, values: Sequence[Tensor], train: bool) -> None:
        for (name, p), value in zip(self.named.items(), values, strict=True):
            p.data = value
            p.requires_grad_(train and name not in self._averaged)


SHARE = 0.1
"""Noise in ``perturbed_parameters``, relative to 1 / sqrt(inputs of a unit), which keeps the scale of activations."""
DRAWN = 4099
"""Length of the noise vector that is tiled over a row; a prime, so that units get different noise."""


def perturbed_parameters(network: NetworkFunction, number: int = 0) -> Tensor:
    """Return the network's initial parameters with a little noise, [P], to try it before training.

    The initial parameters may hide what a network computes, for example before a layer or scale that starts at zero.

    Args:
        network: the network.
        number: selects one of several draws.
    """
    noise_P = _cached_normal_noise(number).repeat(-(-network.P // DRAWN))[: network.P]
    for part, shape in zip(torch.split(noise_P, network.sizes), network.shapes, strict=True):
        part.mul_(SHARE / math.sqrt(max(1, math.prod(shape[1:]))) if len(shape) > 1 else SHARE)
    x_P = network.initial()
    if network.statistics:  # variances stay above zero
        noise_P[-network.statistics :] *= x_P[-network.statistics :].cpu()
    return x_P.add_(noise_P.to(x_P.device))


@lru_cache(maxsize=8)
def _cached_normal_noise(number: int) -> Tensor:
    return streams.normal(streams.key(number, "trial"), DRAWN)


def output_items(out: Any) -> dict[str | int, Any]:
    """Return the items of a network's output as a dictionary, by key, attribute or position."""
    if isinstance(out, Mapping):
        return dict(out)
    if isinstance(out, (tuple, list)):
        return dict(zip(getattr(out, "_fields", range(len(out))), out, strict=True))
    return {name: value for name, value in getattr(out, "__dict__", {}).items() if not name.startswith("_")}


def select_logits(out: Any, output: Output) -> Any:
    """Return the scores in what a network returned; a single tensor is the scores."""
    return out if output is None or isinstance(out, Tensor) else output_items(out)[output]


def call_with_state(module: nn.Module, state: dict[str, Tensor], args: Any, named: Any) -> Any:
    """Call a network with these tensors in place of its own."""
    if isinstance(module, nn.DataParallel):  # which functional_call rejects
        module = module.module
        state = {name.removeprefix("module."): tensor for name, tensor in state.items()}
    return functional_call(module, state, args, named, tie_weights=False)


def _has_filters_or_norms(module: nn.Module) -> bool:
    has_norms = any(isinstance(layer, (Norm, nn.GroupNorm)) for layer in module.modules())
    return has_norms or any(p.dim() > 2 for p in module.parameters())


def _layers_with_default_train(module: nn.Module) -> list[nn.Module]:
    """Return all layers if setting ``training`` is all that ``train`` does; [] if any layer overrides it."""
    layers = list(module.modules())
    plain = (
        type(layer).train is nn.Module.train and "train" not in vars(layer) and "training" in vars(layer)
        for layer in layers
    )
    return layers if all(plain) else []


def _tied_parameter_aliases(module: nn.Module, names: list[str]) -> dict[str, str]:
    """Return a map from each further name of a tied parameter to its first name.

    A layer that is used under two names counts once: ``functional_call`` would treat it as two, and leave the
    parameters of the call in the second.
    """
    first = {p: name for name, p in module.named_parameters() if name in set(names)}
    slot = lambda name: (id(module.get_submodule(name.rpartition(".")[0])), name.rpartition(".")[2])
    slots = {slot(name) for name in first.values()}
    tied = {}
    for name, p in module.named_parameters(remove_duplicate=False):
        if p in first and slot(name) not in slots:
            slots.add(slot(name))
            tied[name] = first[p]
    return tied


def get_parameter_or_buffer(module: nn.Module, name: str) -> Tensor:
    """Return a parameter or buffer of a network."""
    owner, _, attribute = name.rpartition(".")
    return getattr(module.get_submodule(owner), attribute)


def count_activations(
    module: nn.Module, call: Callable[[], object], weight: Callable[[nn.Module], int] = lambda layer: 1
) -> int:
    """Return the number of activations of a network's leaf layers during a call, each times its layer's weight."""
    sizes: list[int] = []
    count = lambda layer, inputs, out: sizes.append(
        weight(layer) * out.numel() if isinstance(out, Tensor) else 0
    )
    with contextlib.ExitStack() as hooks:
        for layer in module.modules():
            if not list(layer.children()):
                hooks.enter_context(layer.register_forward_hook(count))
        call()
    return sum(sizes)

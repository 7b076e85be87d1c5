"""What some built-in rules share with the engine. Unlike ``raysim.parts``, it may change in any release."""

from raysim._clients.hardware.global_random_generators import contains_user_code
from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.batch_norm_buffers import trained_state_tensors
from raysim._clients.neural_network.logits_detection import class_labels
from raysim._clients.optimizer_formulas import as_sgd_formula, is_plain, is_stateful_optimizer, needs_loss
from raysim._clients.regularisers import Shift
from raysim._clients.training import row_arithmetic
from raysim._clients.training.step_by_step_training import single_steps
from raysim._clients.training.training_inputs_and_result import weighted_sum
from raysim._clients.work_counts import FORWARD
from raysim._core.common.safe_norms import rescale_for_safe_norm
from raysim._core.machine import mmap_tensor_pool
from raysim._core.machine.portable_kernels import square_root
from raysim._core.optimizer_calls import call_optimizer_step, init_optimizer_state
from raysim._core.values_by_client_name import series_to_mapping
from raysim._exchange.channel.peer_message_compression import compress_in_place
from raysim._exchange.channel.requests_and_replies import require_rows_fit_memory
from raysim._exchange.channel.sign_abstention import innermost_compressor, with_forced_abstention
from raysim._exchange.channel.transform_base_classes import contraction
from raysim._exchange.clock.group_server_clocks import GroupServerLink

__all__ = [
    "FORWARD",
    "GroupServerLink",
    "Shift",
    "as_sgd_formula",
    "call_optimizer_step",
    "class_labels",
    "compress_in_place",
    "contains_user_code",
    "contraction",
    "init_optimizer_state",
    "innermost_compressor",
    "is_plain",
    "is_stateful_optimizer",
    "mmap_tensor_pool",
    "needs_loss",
    "require_rows_fit_memory",
    "rescale_for_safe_norm",
    "row_arithmetic",
    "series_to_mapping",
    "single_steps",
    "square_root",
    "torch_generator",
    "trained_state_tensors",
    "weighted_sum",
    "with_forced_abstention",
]

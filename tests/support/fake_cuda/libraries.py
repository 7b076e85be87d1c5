"""cuDNN, cuBLAS and fused attention: what they compute, and when they warn or fail.

The conditions follow torch's sources (RNN.cpp, AutocastRNN.cpp, Conv_v8.cpp, DepthwiseConv2d.cu,
attention_backward.cu), and the texts are those of its CUDA build. They show that raysim copes with this behaviour, not
that a GPU has no other.
"""

import functools
import math
import warnings

import torch

from tests.support.fake_cuda import memory
from tests.support.fake_cuda.kernels import mapped, rounds_to_tf32
from tests.support.fake_cuda.state import GPU

aten = torch.ops.aten


def composite(op, *args, **named):
    """Compute an operation as torch does without a library."""
    return op._op_dk(torch._C.DispatchKey.CompositeImplicitAutograd, *args, **named)


def in_tf32(args, places, operation):
    """Round factors to TF32's 10 bits after the point, if the settings allow it. Sums stay in float32."""
    if not rounds_to_tf32(operation):
        return args
    round_bits = lambda t: (t.view(torch.int32) + (1 << 12) & -(1 << 13)).view(torch.float32)
    is_factor = lambda i, t: i in places and t.dtype == torch.float32
    return [t.where(t.isnan(), round_bits(t)) if is_factor(i, t) else t for i, t in enumerate(args)]


def product(op, *places):
    """A product of the matrices at these places among the arguments."""
    return lambda *args, **named: op(*in_tf32(args, places, "matmul"), **named)


# ---- convolutions ----------------------------------------------------------------------------------------------------


def convolution(op, at):
    """A convolution, or its gradient, with a workspace of the size of its unfolded input, which is argument ``at``."""

    def compute(*args):
        workspace = args[at].nbytes * math.prod(args[at + 1].shape[2:])
        if not GPU.has_room(workspace):  # torch catches its own error, and tries cuDNN's next engine
            GPU.counts.failures += 1
            raise RuntimeError("GET was unable to find an engine to execute this computation")
        memory.borrow(workspace)
        result = op(*in_tf32(args, range(at + 2), "conv"))
        x, weight = args[at : at + 2]
        depthwise = weight.shape[1] == 1 < x.shape[1]  # as a stack makes one with a single input channel
        if depthwise and x.numel() <= GPU.most_numbers < (args[0] if at else result).numel():
            raise RuntimeError(  # torch turns to cuDNN only if the input is that large
                "Expected canUse32BitIndexMath(input) && canUse32BitIndexMath(output) to be true, but got false."
            )
        return result

    return compute


# ---- recurrent layers ------------------------------------------------------------------------------------------------


def lstm_cell(from_x, from_h, c, bias_x=None, bias_h=None):
    gates = from_x + from_h if bias_x is None else from_x + from_h + bias_x + bias_h
    i, f, g, o = gates.chunk(4, 1)
    c = f.sigmoid() * c + i.sigmoid() * g.tanh()
    return o.sigmoid() * c.tanh(), c, gates


def gru_cell(from_x, from_h, h, bias_x=None, bias_h=None):
    x_r, x_z, x_n = (from_x if bias_x is None else from_x + bias_x).chunk(3, 1)
    h_r, h_z, h_n = (from_h if bias_h is None else from_h + bias_h).chunk(3, 1)
    new = (x_n + (x_r + h_r).sigmoid() * h_n).tanh()
    return new + (x_z + h_z).sigmoid() * (h - new), new


def recurrent(op, x, *rest):
    """``torch.lstm`` or a relative, which cuDNN computes in one call."""
    if not torch.backends.cudnn.enabled:
        return composite(op, x, *rest)
    weights, train = (rest[2], rest[-2]) if op._overloadname == "data" else (rest[1], rest[-3])
    if not (x.is_cuda and weights[0].is_cuda):
        raise RuntimeError("Input and parameter tensors are not at the same device")
    if not hasattr(weights[0].untyped_storage(), "flattened"):  # this raises within torch.func's transforms
        warnings.warn("RNN module weights are not part of single contiguous chunk of memory.", stacklevel=1)
    if torch.is_autocast_enabled("cuda"):  # float16, whichever precision was asked for
        x, rest = mapped(lambda t: t.half() if torch.is_tensor(t) and t.is_floating_point() else t, (x, rest))
    with torch._C._DisableAutocast():
        result = composite(op, x, *rest)
    for part in result if result[0].requires_grad and not train else ():
        part.register_hook(in_evaluation_mode)
    return result


def in_evaluation_mode(_):
    raise RuntimeError("cudnn RNN backward can only be called in training mode")


# ---- attention -------------------------------------------------------------------------------------------------------


def attention(
    query, key, value, attn_mask=None, dropout_p=0.0, is_causal=False, scale=None, enable_gqa=False
):
    """Choose the memory-efficient kernel where torch would; dropout is left to the plain one."""
    fits = (
        query.dim() == 4 and query.dtype != torch.double and query.shape[-1] * query.element_size() % 16 == 0
    )
    if (
        not (fits and torch.backends.cuda.mem_efficient_sdp_enabled())
        or dropout_p
        or query.shape[:2] != key.shape[:2]
    ):
        given = (query, key, value, attn_mask, dropout_p, is_causal)
        return composite(
            aten.scaled_dot_product_attention.default, *given, scale=scale, enable_gqa=enable_gqa
        )
    if attn_mask is not None:
        if attn_mask.dtype == torch.bool:
            attn_mask = torch.where(attn_mask, 0.0, -torch.inf).to(query.dtype)
        attn_mask = attn_mask.expand(*query.shape[:3], key.shape[2])
    fused = aten._scaled_dot_product_efficient_attention
    return fused(query, key, value, attn_mask, True, 0.0, is_causal, scale=scale)[0]


def shares(query, key, bias, causal, scale):
    """The weights of attention, in float32, and the scale of its scores."""
    scale = query.shape[-1] ** -0.5 if scale is None else scale
    scores = scale * query.float() @ key.float().mT + (0 if bias is None else bias)
    if causal:
        scores.masked_fill_(torch.ones(scores.shape[-2:], dtype=torch.bool).triu(1), -torch.inf)
    return aten._safe_softmax(scores, -1), scale


def fused_attention(query, key, value, bias, _, dropout_p=0.0, is_causal=False, scale=None):
    out = shares(query, key, bias, is_causal, scale)[0] @ value.float()
    return out.to(query.dtype), torch.zeros(query.shape[:3]), torch.tensor(0), torch.tensor(0)


def fused_attention_gradient(grad, query, key, value, bias, *rest, scale=None):
    if torch.get_deterministic_debug_mode() == 1:  # only the strict mode gets the deterministic algorithm
        warnings.warn("Memory Efficient attention defaults to a non-deterministic algorithm.", stacklevel=1)
    wanted, causal = rest[5], len(rest) > 6 and rest[6]
    p, scale = shares(query, key, bias, causal, scale)
    by_p = grad.float() @ value.float().mT
    by_scores = p * (by_p - (by_p * p).sum(-1, keepdim=True))
    found = (
        scale * by_scores @ key.float(),
        scale * by_scores.mT @ query.float(),
        p.mT @ grad.float(),
        by_scores,
    )
    return tuple(t.to(query.dtype) if asked else None for t, asked in zip(found, wanted, strict=True))


KERNELS = {
    **{op: product(op, 0, 1) for op in (aten.mm.default, aten.mm.out, aten.bmm.default, aten.bmm.out)},
    **{op: product(op, 1, 2) for op in (aten.addmm.default, aten.baddbmm.default, aten.baddbmm_.default)},
    aten.convolution.default: convolution(aten.convolution.default, 0),
    aten.convolution_backward.default: convolution(aten.convolution_backward.default, 1),
    aten._scaled_dot_product_efficient_attention.default: fused_attention,
    aten._scaled_dot_product_efficient_attention_backward.default: fused_attention_gradient,
}
OPERATORS = {
    aten._thnn_fused_lstm_cell.default: lstm_cell,
    aten._use_cudnn_ctc_loss.default: lambda *_: False,
    aten._use_miopen_ctc_loss.default: lambda *_: False,
    aten._thnn_fused_gru_cell.default: gru_cell,
    aten.scaled_dot_product_attention.default: attention,
    **{
        op: functools.partial(recurrent, op)
        for layer in (aten.lstm, aten.gru, aten.rnn_tanh, aten.rnn_relu)
        for op in (layer.input, layer.data)
    },
}

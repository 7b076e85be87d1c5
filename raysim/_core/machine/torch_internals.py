"""The private names of torch that raysim uses. ``torch._foreach_*`` are in its manual, and not listed."""

from raysim._core.machine.private_api_lookup import LazyPrivateImports

_PATHS = {
    "BatchNorm": "torch.nn.modules.batchnorm:_BatchNorm",
    "ConvNd": "torch.nn.modules.conv:_ConvNd",
    "DeviceContext": "torch.utils._device:DeviceContext",
    "DisableTorchFunction": "torch._C:DisableTorchFunction",
    "DropoutNd": "torch.nn.modules.dropout:_DropoutNd",
    "GlooOptions": "torch.distributed:ProcessGroupGloo._Options",
    "InstanceNorm": "torch.nn.modules.instancenorm:_InstanceNorm",
    "Norm": "torch.nn.modules.batchnorm:_NormBase",
    "ShortenTraceback": "torch._dynamo.exc:ShortenTraceback",
    "TorchDispatchMode": "torch.utils._python_dispatch:TorchDispatchMode",
    "count_modes": "torch._C:_len_torch_function_stack",
    "current_mode": "torch.overrides:_get_current_function_mode",
    "get_cpp_compiler": "torch._inductor.cpp_builder:get_cpp_compiler",
    "get_precision": "torch._C:_get_fp32_precision_getter",
    "hooks_after_steps": "torch.optim.optimizer:_global_optimizer_post_hooks",
    "hooks_before_steps": "torch.optim.optimizer:_global_optimizer_pre_hooks",
    "inject_class": "torch.nn.utils.parametrize:_inject_new_class",
    "inject_property": "torch.nn.utils.parametrize:_inject_property",
    "is_batched": "torch._C._functorch:is_batchedtensor",
    "level_of": "torch._C._functorch:maybe_get_level",
    "mode_at": "torch._C:_get_function_stack_at",
    "pop_mode": "torch._C:_pop_torch_function_stack",
    "push_mode": "torch._C:_push_on_torch_function_stack",
    "set_mkldnn": "torch._C:_set_mkldnn_enabled",
    "set_precision": "torch._C:_set_fp32_precision_setter",
    "suspend_mode": "torch.overrides:_pop_mode_temporarily",
    "tree_flatten": "torch.utils._pytree:tree_flatten",
    "tree_map": "torch.utils._pytree:tree_map",
    "tree_unflatten": "torch.utils._pytree:tree_unflatten",
    "unsafe_view": "torch:ops.aten._unsafe_view.default",
    "unwrap_batched": "torch._C._functorch:_unwrap_batched",
    "weight_norm": "torch:_weight_norm",
    "wrap_batched": "torch._C._functorch:_add_batch_dim",
}
NAMES = LazyPrivateImports("torch", "2.14", _PATHS)
__getattr__ = NAMES.find_or_stand_in

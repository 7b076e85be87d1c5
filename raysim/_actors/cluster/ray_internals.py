"""The private names of Ray and Ray Tune that raysim uses. Read each at its use, since some change while Ray runs."""

import inspect
import pkgutil
from typing import Any

from raysim._core.machine.private_api_lookup import LazyPrivateImports

_PATHS = {
    "ENABLE_CLUSTER": "ray._private.ray_constants:ENABLE_RAY_CLUSTER",
    "RAYLET": "ray._private.ray_constants:PROCESS_TYPE_RAYLET",
    "SHM_THRESHOLD": "ray._private.ray_constants:REQUIRE_SHM_SIZE_THRESHOLD",
    "STORE_MINIMUM": "ray._private.ray_constants:OBJECT_STORE_MINIMUM_MEMORY_BYTES",
    "STORE_SHARE": "ray._private.ray_constants:DEFAULT_OBJECT_STORE_MEMORY_PROPORTION",
    "DrainNodeReason": "ray.core.generated.autoscaler_pb2:DrainNodeReason",
    "GcsClient": "ray._raylet:GcsClient",
    "JobID": "ray._raylet:JobID",
    "Node": "ray._private.node:Node",
    "RayParams": "ray._private.parameter:RayParams",
    "dashboard_error": "ray._private.utils:get_dashboard_dependency_error",
    "draining_nodes": "ray._private.state:state.get_draining_nodes",
    "free_resources": "ray._private.state:available_resources_per_node",
    "get_cluster_config": "ray._private.state:state.get_cluster_config",
    "get_cluster_status": "ray.autoscaler.v2.sdk:get_cluster_status",
    "global_node": "ray._private.worker:_global_node",
    "key_value_store": "ray.experimental.internal_kv:internal_kv_get_gcs_client",
    "node_address": "ray._private.services:get_node_ip_address",
    "persist_port": "ray._raylet:persist_port",
    "shared_memory": "ray._private.utils:get_shared_memory_bytes",
    "start_api_server": "ray._private.services:start_api_server",
    "start_log_monitor": "ray._private.node:Node.start_log_monitor",
    "start_monitor": "ray._private.node:Node.start_monitor",
    "start_raylet": "ray._private.node:Node.start_raylet",
    "job_request": "ray.job_submission:JobSubmissionClient._do_request",
    "handle_error": "ray.tune.experiment:Trial.handle_error",
    "pause_trial": "ray.tune.execution.tune_controller:TuneController.pause_trial",
    "trial_task_failure": "ray.tune.execution.tune_controller:TuneController._trial_task_failure",
    "reuse_actor": "ray.tune.execution.tune_controller:TuneController._maybe_reuse_cached_actor",
    "catch_signals": "ray.tune.tune:_setup_signal_catching",
    "tag_callbacks": "ray.air._internal.usage:tag_callbacks",
    "next_checkpoint": "ray.train._internal.storage:StorageContext._update_checkpoint_index",
}
NAMES = LazyPrivateImports("ray", "2.61", _PATHS)
__getattr__ = NAMES.find

FIELDS = {
    "ray.tune:Trainable": ["_storage"],
    "ray.tune.execution.tune_controller:TuneController": [
        "_actor_manager",
        "_cached_trial_decisions",
        "_resetting_trials",
        "_trial_to_actor",
    ],
    "ray.tune.schedulers:PopulationBasedTraining": [
        "_trial_state",
        "_next_perturbation_sync",
        "_perturbation_interval",
        "_quantile_fraction",
        "_resample_probability",
        "_perturbation_factors",
    ],
}
"""Private fields of Tune's objects that sweeps read or set."""


def node_ray_params(node: Any) -> Any:
    """Return the ``RayParams`` with which a ``Node`` starts its processes."""
    return vars(node)["_ray_params"]


def settings_of_pbt(scheduler: Any) -> tuple[float, float, float, tuple[float, float]]:
    """Return a PopulationBasedTraining's interval, share of trials, probability to draw again, and factors."""
    require_tune_fields()
    names = ("perturbation_interval", "quantile_fraction", "resample_probability", "perturbation_factors")
    return tuple(getattr(scheduler, f"_{name}") for name in names)  # type: ignore[return-value]


def require_tune_fields() -> None:
    """Raise ImportError if a class no longer sets one of ``FIELDS``; setting it would then have no effect."""
    for path, fields in FIELDS.items():
        used = inspect.unwrap(pkgutil.resolve_name(path).__init__).__code__.co_names
        if lost := [field for field in fields if field not in used]:
            raise NAMES.missing_name_error(f"{path}.{lost[0]}")

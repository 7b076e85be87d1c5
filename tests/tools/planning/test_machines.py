"""Reading clusters: worker types of `ray up` and KubeRay, instances, what the caller knows better, bad files."""

import pytest

from raysim._core.plugin import ConfigError
from raysim._tools.planning import machine_specs

AWS = """
cluster_name: x
provider: {type: aws, region: us-west-2}
head_node_type: head
available_node_types:
  head: {resources: {CPU: 0}, node_config: {InstanceType: m6i.large}}
  cpu: {resources: {}, min_workers: 0, max_workers: 4, node_config: {InstanceType: m6i.4xlarge}}
  gpu: {resources: {CPU: 30, GPU: 4}, max_workers: 8, node_config: {InstanceType: g5.12xlarge}}
  own: {resources: {CPU: 6}, node_config: {InstanceType: z9.huge}}
"""
GCP = """
provider: {type: gcp}
head_node_type: head
available_node_types:
  head: {resources: {CPU: 0}, node_config: {machineType: n2-standard-4}}
  t4:
    resources: {CPU: 8}
    node_config:
      machineType: zones/us-west1-a/machineTypes/n1-standard-8
      guestAccelerators: [{acceleratorType: nvidia-tesla-t4, acceleratorCount: 2}]
"""
AZURE = """
provider: {type: azure}
head_node_type: head
available_node_types:
  head: {node_config: {azure_arm_parameters: {vmSize: Standard_D4s_v5}}}
  a100: {node_config: {azure_arm_parameters: {vmSize: Standard_NC24ads_A100_v4}}}
"""
KUBERAY = """
kind: NetworkPolicy
spec: {}
---
apiVersion: ray.io/v1
kind: RayCluster
spec:
  headGroupSpec: {template: {spec: {containers: [{resources: {limits: {cpu: "2", memory: 8Gi}}}]}}}
  workerGroupSpecs:
    - groupName: gpu
      maxReplicas: 5
      template: {spec: {containers: [{resources: {limits: {cpu: 3500m, memory: 30Gi, nvidia.com/gpu: 1}}}]}}
"""


@pytest.fixture
def read(tmp_path):
    """Reads a cluster from text."""

    def reading(text, nodes, *given, **known):
        (tmp_path / "cluster.yaml").write_text(text)
        return machine_specs.read(tmp_path / "cluster.yaml", nodes, *given, **known)

    return reading


def test_the_worker_with_most_gpus_is_taken_and_the_file_outranks_the_table(read):
    found = read(AWS, 16)
    assert (found.worker.cpus, found.worker.gpus, found.nodes, found.most) == (30, 4, 16, 8)
    assert found.worker.name == "gpu (g5.12xlarge)"
    assert "data sheet" in found.worker.source
    assert "check" in found.worker.source
    assert (found.worker.gbits, found.worker.gpu_memory_gb) == (40, pytest.approx(25.8, abs=0.1))
    assert found.head is not None
    assert (found.head.cpus, found.head.gbits) == (0, 12.5)


def test_a_worker_type_by_name_and_an_instance_that_nobody_knows(read):
    cpu, own = (read(AWS, 2, name).worker for name in ("cpu", "own"))
    assert (cpu.cpus, cpu.gpus) == (16, 0)
    assert own.cpus == 6
    assert "assumed" in own.source


def test_what_the_caller_knows_outranks_all(read):
    found = read(AWS, 1, "own", gpus=2, gbits=100.0, memory_gb=64.0, cpus=None)
    worker = found.worker
    assert (worker.gpus, worker.gbits, worker.memory_gb, worker.cpus) == (2, 100.0, 64.0, 6)
    assert found.head is not None
    assert found.head.gbits == 100.0
    assert "as given" in worker.source


@pytest.mark.parametrize(
    ("text", "cpus", "gpus", "most"),
    [(GCP, 8, 2, None), (AZURE, 24, 1, None), (KUBERAY, 3.5, 1, 5)],
    ids=["gcp", "azure", "kuberay"],
)
def test_other_providers(read, text, cpus, gpus, most):
    found = read(text, 3)
    assert (found.worker.cpus, found.worker.gpus, found.most) == (cpus, gpus, most)


def test_workstations_are_taken_to_be_like_this_one(read):
    found = read("provider: {type: local, head_ip: a, worker_ips: [b, c]}\ncluster_name: x\n", 2)
    assert (found.most, found.worker.cpus) == (2, machine_specs.here().cpus)


def test_kuberay_memory_is_read_in_its_units(read):
    assert read(KUBERAY, 1).worker.memory_gb == pytest.approx(30 * 2**30 / 1e9)
    assert machine_specs.parse_kubernetes_quantity("500m") == 0.5
    assert machine_specs.parse_kubernetes_quantity("16G") == 16e9
    assert machine_specs.parse_kubernetes_quantity("64Ki") == 2**16
    assert machine_specs.parse_kubernetes_quantity(4) == 4


@pytest.mark.parametrize(
    ("text", "worker", "said"),
    [
        ("a: [", None, "is not YAML: line 2, column 1"),
        ("- 1\n", None, "holds no mapping"),
        ("provider: {type: aws}\n", None, "has no available_node_types"),
        ("head_node_type: h\navailable_node_types: {h: {resources: {CPU: 4}}}\n", None, "no worker type with CPUs"),
        ("head_node_type: h\navailable_node_types: {w: {resources: {CPU: 0}}}\n", None, "no worker type with CPUs"),
        (AWS, "gpus", "no worker type 'gpus'. Did you mean 'gpu'?"),
        (AWS, "zebra", "It has: cpu, gpu, own"),
        ("kind: RayCluster\nspec: {workerGroupSpecs: []}\n", None, "no worker type with CPUs or GPUs"),
    ],
)  # fmt: skip
def test_bad_clusters_are_said(read, text, worker, said):
    with pytest.raises(ConfigError) as caught:
        read(text, 1, worker)
    assert said in str(caught.value)


def test_every_instance_of_the_table_is_whole():
    for name in machine_specs.INSTANCES:
        found = machine_specs.instance(name)
        assert found is not None
        assert found.cpus >= 2
        assert found.gbits > 0
        assert found.memory_gb > 4
        assert (found.gpus > 0) == (found.gpu_memory_gb > 0)

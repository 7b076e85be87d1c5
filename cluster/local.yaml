# ray up -y cluster/local.yaml
#
# Run this in the repository's root. First follow "Set up once" in docs/clusters.md and edit the lines marked YOURS.
#
# Machines of your own, reached by ssh: one is the head, the others are workers. The cluster does not grow.
# Cost if left on: electricity. Without runs, Ray takes about 1 GB of memory on the head and 0.5 GB on a worker.
# Shut down: ray down -y cluster/local.yaml   (stops Ray on the head, and within two minutes on the workers; files stay in
# ~/raysim and ~/raysim-env)
#
# Requirements: the same user name on all machines; an ssh key without a passphrase for all of them (Ray copies it to the
# head, so create one for this: ssh-keygen -f ~/.ssh/raysim -N ''; ssh-copy-id -i ~/.ssh/raysim ADDRESS, for each); a
# folder for runs that is mounted on all of them (NFS), `raysim submit ... --storage /shared/runs`, or an fsspec URL
# (s3://..., with s3fs as second word of both set-up commands). Other Ray processes of yours on these machines are stopped.
# For a single machine, use `RAY_AUTH_MODE=token ray start --head --dashboard-host=127.0.0.1`, and `ray stop`.
# Ports: Ray listens on the whole local network. Its token keeps others out, but traffic is not encrypted. In an open
# network, allow only the machines of the cluster (ufw allow from ADDRESS).
cluster_name: raysim
provider:
  type: local
  head_ip: 192.0.2.1                                       # YOURS: the head, which runs no clients
  worker_ips: [192.0.2.2, 192.0.2.3]                       # YOURS
auth:
  ssh_user: ubuntu                                         # YOURS
  ssh_private_key: ~/.ssh/raysim                           # YOURS
upscaling_speed: 100.0           # start all at once
idle_timeout_minutes: 10
file_mounts:                     # only what is installed (ignore Ray's warning, which is about Docker)
  ~/.ray/auth_token: ~/.raysim/ray/auth_token   # created once, outside the repository
  ~/raysim/raysim: raysim
  ~/raysim/tuning: tuning
  ~/raysim/cluster: cluster
  ~/raysim/pyproject.toml: pyproject.toml
  ~/raysim/README.md: README.md
  ~/raysim/LICENSE: LICENSE
rsync_exclude: ["**/__pycache__"]
setup_commands: []
head_setup_commands:             # CUDA where there is a GPU
  - bash ~/raysim/cluster/setup.sh $(command -v nvidia-smi >/dev/null && echo cuda || echo cpu) "" local
worker_setup_commands:
  - bash ~/raysim/cluster/setup.sh $(command -v nvidia-smi >/dev/null && echo cuda || echo cpu)
head_start_ray_commands:         # with Ray's older autoscaler: the newer one starts no machine from such a list
  - ~/raysim-env/bin/ray stop
  - >-
    export PATH=$HOME/raysim-env/bin:$PATH RAY_AUTH_MODE=token RAY_USAGE_STATS_ENABLED=0 RAY_enable_autoscaler_v2=0;
    ulimit -n 65536;
    ray start --head --num-cpus=0 --num-gpus=0 --port=6379 --dashboard-host=127.0.0.1 --metrics-export-port=8080
    --autoscaling-config=~/ray_bootstrap_config.yaml
worker_start_ray_commands:
  - ~/raysim-env/bin/ray stop
  - >-
    export PATH=$HOME/raysim-env/bin:$PATH RAY_AUTH_MODE=token RAY_USAGE_STATS_ENABLED=0; ulimit -n 65536;
    unset LD_LIBRARY_PATH; ray start --address=$RAY_HEAD_IP:6379 --metrics-export-port=8080

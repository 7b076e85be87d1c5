"""Times one run on a real Ray cluster with slow links, all on one Linux machine. It needs root, iproute2 and 10 GB.

    python -m tests.benchmarks.slow_links [--nodes 4 8 16] [--rules averaging own ...] [--rounds 5]

Each node is a network namespace with one actor and a link of 50 Mbit/s; the head has no actor. The cluster has no way
out, and ends with the command. Clients sleep instead of computing, so that 16 nodes fit on two cores. A client's pass
takes 1.4 times as long as its model of 1.2 MB takes on a link, as for 50 examples of ResNet-18 on a GPU at 25 Gbit/s.

"Busy" is the share of a round in which clients train, by the median round. "Plan" is what `raysim plan` predicts for
it. The head's traffic is in models a round, by its interface's counters. "Bits" compares with a run in one process.

For the table of docs/speed.md, "Plan" was 2.2, 2.4, 4.0 and 4.3 s, and all results had the bits of one process.
"""

import argparse
import itertools
import os
import secrets
import statistics
import subprocess
import sys
import tempfile
import time
import warnings
from pathlib import Path

COHORT, HIDDEN, GBITS = 96, 4000, 0.05
MODEL_BYTES = 4 * (75 * HIDDEN + 10)
PASS_SECONDS = 1.4 * 8 * MODEL_BYTES / (GBITS * 1e9)
HEAD = "10.77.0.1"
RULES = ("silent", "averaging", "own", "alignment", "scaffold", "leader", "ring", "alone", "median")


def shell(*commands):
    for command in commands:
        subprocess.run(command, shell=True, check=True, stdout=subprocess.DEVNULL)


def add_node(number, options):
    """Start Ray in a new namespace behind a slow link; return the prefix of commands that run there."""
    inside = f"nsenter --net=/run/netns/node{number}"
    address = f"10.77.0.{number + 1}"
    slow = f"root tbf rate {GBITS * 1e9:.0f}bit burst 64kb latency 400ms"
    shell(
        f"ip netns add node{number}",
        f"ip link add name port{number} type veth peer name eth0 netns node{number}",
        f"ip link set port{number} master switch up",
        f"tc qdisc add dev port{number} {slow}",
        f"{inside} sh -c 'ip addr add {address}/24 dev eth0; ip link set eth0 up; ip link set lo up'",
        f"{inside} tc qdisc add dev eth0 {slow}",
        f"{inside} {Path(sys.executable).with_name('ray')} start --node-ip-address={address} {options} "
        "--disable-usage-stats --object-store-memory=400000000 --include-log-monitor=false",
    )
    return inside.split()


def start_cluster(workers):
    shell("mount -t tmpfs none /run", "ip link set lo up", "ip link add name switch up type bridge")
    on_head = add_node(0, "--head --num-cpus=0 --include-dashboard=false")
    for number in range(1, workers + 1):
        add_node(number, f"--address={HEAD}:6379 --num-cpus=1")
    return on_head


def head_traffic():
    """Return the models that this node has sent and received so far."""
    [line] = [line for line in Path("/proc/self/net/dev").read_text().splitlines() if "eth0" in line]
    counters = line.split(":")[1].split()
    return int(counters[8]) / MODEL_BYTES, int(counters[0]) / MODEL_BYTES


def experiment(name, rounds, seconds=PASS_SECONDS):
    """Return the experiment of a row, in which a client's pass takes so many seconds."""
    import torch

    import raysim as rs

    class Sleeping(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.first, self.last = torch.nn.Linear(64, HIDDEN), torch.nn.Linear(HIDDEN, 10)

        def forward(self, x):
            if torch.is_grad_enabled():
                time.sleep(seconds)
            return self.last(self.first(x.flatten(1)).relu())

    def train_alone(cohort, *start):
        cohort.train(cohort.state.rows("model", *start), inplace=True)

    class Silent(rs.parts.Rule):
        """Sends nothing after its first round: the best that this machine allows."""

        everyone = True

        def round(self, clients, server):
            clients.run(train_alone, *[server.x_P] * (server.round == 0))
            return server.at(server.x_P)

    class Own(rs.parts.Rule):
        """A user's rule: half a step towards the mean of the trained models."""

        def round(self, clients, server):
            mean_P = clients.mean(lambda cohort, x_P: cohort.train(x_P), server.x_P)
            return server.at((server.x_P + mean_P) / 2)

    rule = {
        "silent": Silent(),
        "averaging": rs.rules.Averaging(),
        "own": Own(),
        "alignment": rs.rules.FedGA(beta=0.01),
        "scaffold": rs.rules.Scaffold(),
        "leader": rs.rules.Leader(),
        "ring": rs.rules.Gossip(rs.topologies.Ring()),
        "alone": rs.rules.LocalOnly(),
        "median": rs.rules.Robust(rs.aggregators.Median()),
    }[name]
    samples = not rule.everyone and name != "alone"
    return rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.IID(2 * COHORT if samples else COHORT),
        model=Sleeping,
        local=rs.Local(rs.optimizers.SGD(lr=0.01), steps=1, batch_size=4),
        rule=rule,
        cohort=COHORT if samples else None,
        rounds=rounds,
        evaluate_every=1000,
        execution=rs.Execution(form="loop", block=6),
    )


def predicted_seconds(name, rounds, nodes):
    from dataclasses import replace

    from raysim._tools.planning import machine_specs, measure_rounds, predicting

    sim = experiment(name, rounds, 0.0)
    facts = measure_rounds.calibrate(sim, ray=False, seconds=0.0)
    facts = replace(facts, round=replace(facts.round, work_s=facts.round.work_s + training_seconds(name)))
    worker, head = (machine_specs.Machine("node", cpus, 0, GBITS, 16) for cpus in (1, 0))
    return predicting.predict_run(sim, facts, machine_specs.ClusterSpec(worker, head, nodes)).round_s


def training_seconds(name):
    return COHORT * PASS_SECONDS * (3 if name == "alignment" else 1)  # FedGA computes each gradient twice


def time_rule(name, nodes, rounds):
    import raysim as rs

    marks = []

    def mark(event):
        if isinstance(event, rs.events.RoundDone) and event.round < rounds:  # the last is evaluated
            marks.append((event.round, event.seconds, *head_traffic()))

    placement = rs.Placement(actors=nodes, address=f"{HEAD}:6379", wait=600)
    result = experiment(name, rounds).replaced(placement=placement).run(None, progress=False, on_event=mark)
    seconds = statistics.median((b[1] - a[1]) / (b[0] - a[0]) for a, b in itertools.pairwise(marks))
    sent, received = ((marks[-1][k] - marks[0][k]) / (marks[-1][0] - marks[0][0]) for k in (2, 3))
    alone = experiment(name, rounds, 0.0).run(None, progress=False)
    print(
        f"{name:10} {nodes:5} {seconds:7.2f} {training_seconds(name) / nodes / seconds:5.0%} "
        f"{predicted_seconds(name, rounds, nodes):7.2f} {sent:9.1f} {received:8.1f}  "
        f"{'same' if alone.x_P.equal(result.x_P) else 'DIFFER'}",
        flush=True,
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[4, 8, 16])
    parser.add_argument("--rules", nargs="+", default=RULES, choices=RULES)
    parser.add_argument("--rounds", type=int, default=5, help="that are timed")
    parser.add_argument("--stage", default="outside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    again = [sys.executable, os.path.abspath(__file__), *sys.argv[1:], "--stage"]
    if options.stage == "head":
        warnings.simplefilter("ignore")
        print("rule       nodes round s  busy  plan s  head out  head in  bits", flush=True)
        for nodes, name in itertools.product(options.nodes, options.rules):
            time_rule(name, nodes, options.rounds + 2)
        return 0
    if options.stage == "inside":
        return subprocess.call([*start_cluster(max(options.nodes)), *again, "head"])
    with tempfile.TemporaryDirectory(dir="/tmp") as home:
        Path(home, "ray_bootstrap_config.yaml").write_text("{}")  # or Ray's head asks which cloud it is in
        variables = {"HOME": home, "RAY_TMPDIR": home, "OMP_NUM_THREADS": "1", "RAY_AUTH_MODE": "token"}
        variables |= {"RAY_AUTH_TOKEN": secrets.token_hex(32), "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "1"}
        apart = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        return subprocess.call([*apart, *again, "inside"], env=os.environ | variables, cwd=home)


if __name__ == "__main__":
    sys.exit(main())

"""What models are worth: on whole sets, and to each client."""

import math
from collections import defaultdict

import numpy as np

import raysim as rs
from tests.system.reference.backdoor import stamped


def scores(sim, network, x, inputs, targets):
    """Loss, accuracy and metrics of a model on some examples."""
    if not len(targets):
        return {}
    out = network.outputs(x, inputs)
    found = {"loss": network.loss(out, targets).mean().item()}
    if not targets.is_floating_point():
        right = out.argmax(1) == targets
        found["accuracy"] = right.double().mean().item()
    for metric in sim.evaluation.metrics:
        if metric.column == "balanced_accuracy":
            found[metric.column] = np.mean(
                [right[targets == k].double().mean().item() for k in targets.unique()]
            )
        elif metric.column == "mean_absolute_error":
            found[metric.column] = (out - targets).abs().mean().item()
        else:
            raise NotImplementedError(metric)
    return found


def on_further_sets(sim, network, x, draws):
    """A model's columns for the further test sets, which are made of the test examples, and a backdoor's success."""
    found, (inputs, targets) = {}, draws.test
    for each in sim.evaluation.test_sets:
        named = scores(sim, network, x, *each.change(inputs, targets))
        found |= {f"{each.name}_{name}": value for name, value in named.items()}
    for attack in sim.uplink:
        if isinstance(attack, rs.attacks.Backdoor):
            answers = network.outputs(
                x, stamped(attack, inputs[targets != attack.target], draws.ends)
            ).argmax(1)
            found["attack_success"] = (answers == attack.target).double().mean().item()
    return found


def summary(name, values, sizes, best_is_high):
    """What clients' numbers say together: their mean by examples, and over clients the mean, spread and extremes."""
    worst_first = sorted(values, reverse=not best_is_high)
    tenth = max(1, round(len(values) / 10))
    return {
        name: sum(v * n for v, n in zip(values, sizes, strict=True)) / sum(sizes),
        f"{name}_mean": np.mean(values),
        f"{name}_std": math.sqrt(np.mean((np.array(values) - np.mean(values)) ** 2)),
        f"{name}_median": np.median(values),
        f"{name}_worst": np.mean(worst_first[:tenth]),
        f"{name}_best": np.mean(worst_first[-tenth:]),
        f"{name}_{'min' if best_is_high else 'max'}": worst_first[0],
    }


def numbers(w, server):
    """(client, prefix, model, number of examples, scores) of each model on each client's own examples."""
    models = {"server": lambda client: server, "own": w.own_model, "tuned": w.tuned}
    asked = [m for m in w.sim.evaluation.models if m != "own" or w.has_own_models]
    for client in w.clients if w.sim.evaluation.test else []:
        for model in asked:
            x = models[model](client)
            for part, prefix in (("clients' test", ""), ("validation", "val_")):
                if part in client.share.held and not (prefix and model == "server" and len(asked) > 1):
                    held = client.share.held[part]
                    yield client.number, prefix, model, len(held[1]), scores(w.sim, w.network, x, *held)
                    if model == asked[-1]:  # the most personal, to compare methods by
                        yield (
                            client.number,
                            prefix,
                            "client",
                            len(held[1]),
                            scores(w.sim, w.network, x, *held),
                        )
    for i, (x, y) in enumerate(w.draws.unseen):
        yield len(w.clients) + i, "", "unseen", len(y), scores(w.sim, w.network, server, x, y)


def of_clients(w, server):
    """Numbers of all clients, by client and column; and what they say together.

    Args:
        w: the simulator.
        server: its model.
    """
    table, columns = defaultdict(dict), defaultdict(list)
    for client, prefix, model, size, found in numbers(w, server):
        for name, value in found.items():
            columns[prefix, model, name].append((value, size))
            if model != "client":
                table[client][f"{prefix}{model.replace('unseen', 'server')}_{name}"] = value
    together = {}
    for (prefix, model, name), found in columns.items():
        if prefix and model == "server":
            continue  # the same as its worth on the whole validation set
        low_is_good = name in ("loss", "mean_absolute_error")
        spread = summary(f"{prefix}{model}_{name}", *zip(*found, strict=True), not low_is_good)
        together |= spread if not prefix or model == "client" else dict([next(iter(spread.items()))])
    return table, together

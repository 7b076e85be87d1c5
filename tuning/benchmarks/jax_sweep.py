"""What an expert would write in place of ``raysim sweep``: FedAvg in JAX, with a compiled round and a process a core.

``sweep_bench.py`` runs this file as it runs ``plain_sweep.py``. Clients train one after the other, which is several
times as fast on a CPU as ``vmap``.
"""

from __future__ import annotations

import functools
import importlib
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np

SHAPES = (((784, 64), 784), ((64,), 784), ((64, 10), 64), ((10,), 64))
"""Of each parameter, with its layer's inputs."""


def compiled_functions() -> tuple[Any, Any]:
    """Return a round and the test accuracy. JAX is no dependency of raysim, so only this function imports it."""
    jax = importlib.import_module("jax")
    jnp = jax.numpy

    def logits(model: Any, x_B: Any) -> Any:
        return jax.nn.relu(x_B @ model[0] + model[1]) @ model[2] + model[3]

    def loss(model: Any, x_B: Any, y_B: Any, is_real_B: Any) -> Any:
        picked_B = jnp.take_along_axis(jax.nn.log_softmax(logits(model, x_B)), y_B[:, None], 1)[:, 0]
        return -(picked_B * is_real_B).sum() / is_real_B.sum()

    def run_round(model: Any, x: Any, y: Any, order_CN: Any, size_C: Any, lr: float, batch: int) -> Any:
        def add_client(mean: Any, client: Any) -> Any:
            order_N, size = client

            def take_step(k: Any, own: Any) -> Any:
                index_B = jax.lax.dynamic_slice_in_dim(order_N, k * batch, batch)
                gradient = jax.grad(loss)(own, x[index_B], y[index_B], k * batch + jnp.arange(batch) < size)
                return jax.tree.map(lambda w, g: w - lr * g, own, gradient)

            trained = jax.lax.fori_loop(0, (size + batch - 1) // batch, take_step, model)
            return jax.tree.map(lambda total, w: total + size / size_C.sum() * w, mean, trained), None

        return jax.lax.scan(add_client, jax.tree.map(jnp.zeros_like, model), (order_CN, size_C))[0]

    accuracy = lambda model, x, y: (logits(model, x).argmax(1) == y).mean()
    return jax.jit(run_round, static_argnames="batch"), jax.jit(accuracy)


def best_accuracy(settings: dict[str, Any], points: list[tuple[float, int]]) -> float:
    """Run some configurations one after the other, and return the best final test accuracy."""
    run_round, accuracy = compiled_functions()
    to_device = importlib.import_module("jax.numpy").asarray
    data = np.load("examples.npz")
    x, x_test = (to_device(data[name].reshape(-1, 784)) for name in ("x", "x_test"))
    y, y_test = (to_device(data[name]) for name in ("y", "y_test"))
    size_N = data["sizes"]
    start_N = size_N.cumsum() - size_N
    best = 0.0
    for lr, batch in points:
        rng = np.random.default_rng(0)  # noqa: TID251
        model = [to_device(rng.uniform(-1, 1, shape) / inputs**0.5, "float32") for shape, inputs in SHAPES]
        last = 0.0
        for round in range(1, settings["rounds"] + 1):
            cohort = rng.choice(len(size_N), settings["cohort"], replace=False)
            order_CN = np.zeros((len(cohort), size_N.max() + batch), np.int32)
            for order_N, client in zip(order_CN, cohort, strict=True):
                order_N[: size_N[client]] = start_N[client] + rng.permutation(size_N[client])
            model = run_round(model, x, y, order_CN, size_N[cohort], lr, batch)
            if round % settings["evaluate_every"] == 0 or round == settings["rounds"]:
                last = float(accuracy(model, x_test, y_test))
        best = max(best, last)
    return best


def main() -> None:
    """Run the sweep, and print all trials' rounds and the best accuracy. Given a number, run that core's share."""
    settings = json.loads(Path("plain.json").read_text())
    points = sorted(settings["points"], key=lambda point: point[1])
    cores = min(settings["cores"], len(points))
    if len(sys.argv) > 2:
        core = int(sys.argv[2])
        if sys.platform == "linux":  # or JAX starts a thread for each core in each process
            os.sched_setaffinity(0, [sorted(os.sched_getaffinity(0))[core]])
        print(best_accuracy(settings, points[core::cores]))  # noqa: T201
        return
    start = functools.partial(
        subprocess.Popen, stdout=subprocess.PIPE, env=os.environ | {"JAX_PLATFORMS": "cpu"}
    )
    shares = [start([sys.executable, *sys.orig_argv[1:], str(core)]) for core in range(cores)]
    accuracy = max(float(share.communicate()[0]) for share in shares)
    print(json.dumps({"rounds": len(points) * settings["rounds"], "accuracy": accuracy}))  # noqa: T201


if __name__ == "__main__":
    main()

"""raysim's adaptive search in a Tuner of your own. The trainable need not use raysim.

python examples/sweeps/own_tuner.py
"""

from pathlib import Path

import numpy as np
from ray import tune

from raysim.tuning import AdaptiveSearcher


def train(config: dict) -> dict:
    """Minimise an ill-conditioned quadratic by gradient descent with momentum."""
    optimizer = config["optimizer"]
    curvatures = np.geomspace(0.01, 10, 20)
    weights = np.ones(20)
    velocity = np.zeros(20)
    for _ in range(config["steps"]):
        velocity = optimizer["momentum"] * velocity + curvatures * weights
        weights -= optimizer["lr"] * velocity
    return {"loss": float(curvatures @ weights**2)}


def main() -> None:
    """Tune the learning rate and the momentum, and print the best trial."""
    optimizer = {"lr": tune.loguniform(1e-4, 1), "momentum": tune.uniform(0, 0.99)}
    tuner = tune.Tuner(
        train,
        param_space={"optimizer": optimizer, "steps": 50},
        tune_config=tune.TuneConfig(
            search_alg=AdaptiveSearcher(),
            metric="loss",
            mode="min",
            num_samples=-1,  # until little is left to gain
            max_concurrent_trials=1,  # these trials end sooner than a second process would start
            reuse_actors=True,
        ),
        run_config=tune.RunConfig(storage_path=str(Path("runs/own_tuner").resolve()), verbose=0),
    )
    results = tuner.fit()
    best = results.get_best_result()
    print(f"Best of {len(results)} trials: {best.config['optimizer']}, with loss {best.metrics['loss']:.3g}")


if __name__ == "__main__":
    main()

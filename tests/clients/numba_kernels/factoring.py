"""Let small networks take the factored first layer, and count how often they do."""

from collections import Counter


def watch_factoring(patch):
    """Return the calls so far, by "dense" or "sparse" inputs. Those of an audit have at most two clients."""
    from raysim._clients.numba_kernels.factored_first_layer import FactoredLayer

    calls, summed = Counter(), FactoredLayer.sum_updates

    def counting(self, *arguments):
        if len(self.examples.steps.steps_C) > 2:
            calls["sparse" if len(self.examples.listed.begin_GM) else "dense"] += 1
        return summed(self, *arguments)

    patch.setattr(FactoredLayer, "sum_updates", counting)
    return calls


def always_factor(patch, inputs="dense"):
    """Factor layers of any size, and take their inputs as "dense" or "sparse", whatever that costs."""
    from raysim._clients.numba_kernels import factored_first_layer, gather_distinct_examples

    patch.setattr(factored_first_layer, "WIDE", 1)
    patch.setattr(factored_first_layer, "ROW", 1e12)
    patch.setattr(gather_distinct_examples, "DENSE", {"dense": -1, "sparse": 1e12}[inputs])
    return watch_factoring(patch)

"""A batch under attack, computed as in the engine."""

from raysim._clients.backends import Stacked
from raysim._clients.neural_network.stacked_minibatch import Batch


def attacked(attack, task, x_CP, batch, key_C):
    """Return the batch with the inputs that an attack on each row's model makes of it."""
    gradient = lambda x_CB: Stacked(task).input_gradient(x_CP, Batch(x_CB, batch.y_CB))
    return Batch(attack.inputs(gradient, batch.x_CB, key_C), batch.y_CB)

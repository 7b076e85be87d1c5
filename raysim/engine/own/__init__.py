"""What the user's own PyTorch code receives in the form "own" (``engine/forms/own.py``).

modules.py    an ordinary module for each client, and its way back into a row
plain_network.py  a network that is computed in such modules, for raysim's optimisers and for evaluation
quick_copy.py copies plain networks without ``deepcopy``
separate.py   a module for an evaluation function or a probe
loader.py     a ``DataLoader`` over a client's examples
client.py     who the client is, and the state that it keeps
client_loaders.py  which loader a function gets: the user's own, or one of loader.py
subsets.py    some examples of a user's data set, with its attributes
reach.py      the objects that a user's loader or function can reach
named_gpu.py  whether these were written for a GPU
function_device.py  the device on which a function gets its model and items
generators.py seeds the generators among them
additions.py  a rule's term and pull, on a module's parameters
received.py   a rule's loss and its values, on a module
copies.py     finds these parameters in a copy that trains in the model's place
stepping.py   torch optimisers for each client, and their training loop
calling.py    one call of a training function
passes.py     counts a training function's passes through its network
returned.py   what a training function returns, as metrics
returned_weights.py  the weights in it
"""

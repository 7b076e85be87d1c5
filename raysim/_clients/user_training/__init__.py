"""What the user's own PyTorch code receives in the backend "own" (``_clients/backends/user_training.py``).

client_modules.py           an ordinary module for each client, read back into its flat parameter vector
stateful_networks.py        a network that is computed in such modules, for raysim's optimisers and for evaluation
fast_network_copy.py        copies plain networks without ``deepcopy``
evaluation_model_copy.py    a module for an evaluation function or a probe
client_dataloader.py        a ``DataLoader`` over a client's examples
client_context.py           who the client is, and the state that it keeps
loaders_for_functions.py    which loader a function gets: the user's own, or one of client_dataloader.py
dataset_subsets.py          some examples of a user's data set, with its attributes
reachable_objects.py        the objects that a user's loader or function can reach
detect_gpu_code.py          whether these were written for a GPU
move_to_function_device.py  the device on which a function gets its model and items
generator_seeding.py        seeds the random generators that a loader or function can reach
regularisers.py             applies a rule's gradient term and pull to a module's parameters
client_loss_on_module.py    a rule's loss and its values, on a module
match_copied_parameters.py  finds the model's parameters in a copy that trains in the model's place
training_loop.py            torch optimisers for each client, and their training loop
closure_steps.py            one step of such an optimiser, with a closure if it needs one
kept_optimizer.py           how these and their schedulers continue in the next round
scheduler_length.py         whether a scheduler was made for one round
listed_rates.py             a scheduler as a list of rates, for raysim's optimisers in the place of torch's
object_snapshots.py         all that an optimiser holds, in plain values
call_training_function.py   one call of a training function
pass_counter.py             counts a training function's passes through its network
return_values.py            what a training function returns, as metrics
returned_weights.py         the weights that a training function returns
"""

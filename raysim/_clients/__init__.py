"""Client-side training: a block of clients is one matrix, with a flat model in each row.

Results are bit-identical however the same blocks are spread over workers.

Rounds and workers:
    client_blocks.py                 a round's cohort, its order and its blocks
    worker.py                        the clients of one process, with their data, network and buffers
    cohort.py                        a block of clients, as a rule's client functions see it; client_state.py has their
                                     state
    row_layout.py                    which columns of a row hold which parameters
    batch_norm_statistics.py         tracks the running statistics of batch normalisation in a block
    client_kinds.py                  the networks of several kinds of client
    broadcast_table.py               vectors from the server, of which each client receives one
    match_client_names.py            matches clients by name
    work_counts.py                   counts computation, for simulated time; skipped_work.py counts what clients skip
    user_client_function_support.py  support for user-defined client functions
    rows/                            per-client state that persists across rounds
    datasets/                        storage and reading order of examples
    hardware/                        GPU and CPU memory, and global random generators

Local training:
    backend_choice.py                chooses the backend and the block size; backend_timing.py times backends
    batches.py                       the batches of each local step; public_examples.py has the public examples
    optimizer_formulas.py            formulas of optimisers' steps
    learning_rates.py                the learning rate of each local step under a schedule
    weights_of_gradients.py          how much of its gradients an update by SGD holds
    regularisers.py                  proximal terms, corrections and pulls that rules add
    rule_defined_loss.py             a loss that a rule gives, and its values for each client
    training/                        training requests, phases and forward passes
    neural_network/                  calls a torch module as a function of a flat parameter vector
    backends/                        the ways to train; numba_kernels/, user_training/ and dpsgd/ have the details of
                                     three of them
"""

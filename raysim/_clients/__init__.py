"""Trains blocks of clients as rows of one matrix, with the same bits however clients are spread over workers.

Rounds and workers:
    round_plan.py             a round's cohort, its order and its blocks
    worker.py                 the clients of one process, with their data, network and buffers
    cohort.py                 a block of clients, as a rule's client functions see it; client_state.py has its kept rows
    row_layout.py             which columns of a row are what
    batch_norm_statistics.py  follows the running statistics of batch normalisation in a block
    client_kinds.py           the networks of several kinds of client
    broadcast_table.py        rows of which each client receives one
    client_names.py           matches clients by name
    work_counts.py            counts computation, for simulated time

Local training:
    execution.py              chooses the backend and the block size
    batches.py                the batches of each local step; public_examples.py has the examples that everyone knows
    optimizer_formulas.py     formulas of optimisers' steps
    learning_rates.py         the size of each local step under a schedule
    regularisers.py           proximal terms, corrections and pulls that rules add
    rule_loss.py              a loss that a rule gives, and its values for each client
    backends/                 the ways to compute it; numba_kernels/, user_training/ and dpsgd/ have the details of
                              three of them
"""

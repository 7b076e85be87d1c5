"""Messages between clients and server: attacks, clipping, noise, compression, and their length in bits.

Two functions tell what an exchange does: ``Clients.exchange`` on the server, and ``run_block`` for a block of clients.

The server's half:
    clients_api.py               a rule's interface to the cohort; async_arrivals.py has that of asynchronous rules
    hierarchical.py              exchanges on two levels, through a server for each group of clients
    at_server/                   the server's half of an exchange, below ``Clients``
    round_ledger.py              the bits and reports of a round; uncounted_cost_warnings.py warns of what escapes it or
                                 the clock

The clients' half:
    run_client_function.py       runs the client function on each block of a worker
    client_uplink.py             applies the transforms in attacks/, privacy/ and compressors/ to the rows
    peer_message_compression.py  compresses the messages that clients send each other
    update_sum_fast_path.py      sums without per-client rows if a user's function only returns ``cohort.update(...)``
    server_value_copies.py       gives a user's client function writable copies of the server's values
    message_recorder.py          records the norm and direction of each client's update

Both:
    requests_and_replies.py      the request, the replies, and their sum with the same bits on any number of workers
    transform_pipeline.py        an experiment's transforms and compressor
    transform_base_classes.py    base classes of transforms; sender_state.py and transform_server_context.py are what
                                 they are given
    sparse_mean.py               averages each coordinate over only the clients that sent it
    parameter_shapes.py          the shapes of a row's parameters, with their names
    privacy_read_tracking.py     tracks what components read in a private run
    message_bit_packing.py       compressed messages as fields of bits; sign_abstention.py lets sign compressors send
                                 zeros
"""

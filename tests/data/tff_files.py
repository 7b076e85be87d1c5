"""Writes the files of TensorFlow Federated."""

import h5py


def write(file, clients):
    """Write client -> column -> values into the group "examples"."""
    with h5py.File(file, "w") as opened:
        for client, columns in clients.items():
            for column, values in columns.items():
                opened.create_dataset(f"examples/{client}/{column}", data=values)

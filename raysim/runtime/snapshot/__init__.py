"""Every run of a job sees the code, the module variables and the data that the job began with.

snapshot.py   the one entry: takes a job's snapshot, sends it, and makes calls under it in other processes
places.py     the variables of modules, classes and functions, by paths that hold in every process
variables.py  sends them, and sets those that differ after an import
changes.py    notices that the code has changed a variable; guard.py then brings a job back from local workers
prints.py     shows what the user's code prints in other processes
ending.py     flushes open files, and runs exit handlers in processes that Ray kills

The code is in ``user_code/sources.py``, and the data in ``files/kept_inputs.py`` and ``data/common/first_reading.py``.
"""

"""Stored runs: the files of a run's folder, and how they are read and checked. Each file imports only those below it.

rebuild_network.py            builds a result's network and examples, without the data
load_component.py             builds one component of an experiment whose others are unavailable
refuse_changed_experiment.py  reads a run's experiment, and refuses one that the run did not begin with
result_matching.py            decides whether a stored result belongs to an experiment
input_digests.py              digests what many experiments read, each thing once
provenance.py                 records what a run begins with: experiment, data, network
effects_of_field_changes.py   says what each field of an experiment changes
data_metadata.py              records what networks and figures need of the data
find_moved_files.py           finds data and code that have moved with a result's folder
frozen_weights.py             keeps the weights that a run does not train, or their digests
read_client_model.py          reads one client's own model from a checkpoint
read_run_folder.py            reads a folder for results, figures and commands
table_logs.py                 holds the rows that a run in progress adds to its tables
checkpoint.py                 writes, uploads, finds and reads checkpoints
client_checkpoints_at_url.py  lets workers write and read their checkpoint files at a URL directly
client_state_files.py         writes and reads the rows that clients keep, without copying all of them
report_files.py               keeps the report of a study, sweep or search of regimes, and knows when it is outdated
local_mirror_of_url.py        keeps a working folder and a URL alike, for sweeps and probes
job_lock.py                   keeps a second process out of the folder of a study, sweep or search of regimes
folder_lock.py                decides who may write and delete: one process, and only raysim's own files
manifest.py                   records what a run has written, and checks files against that record
file_io.py                    reads and writes files on a disk or behind a URL, and uploads a working folder

A run in progress writes its folder through ``_coordinator/run_folder/writer.py``, which lists the files.
"""

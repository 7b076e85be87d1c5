"""Brings stored data of earlier formats up to today's, when a folder is opened. Nothing else compares formats.

Release 0.N.0 wrote format N. A module here has one function ``from_format_N`` for each format after which something
changed: it turns what format N stored into what the next one stores. ``steps.migrate`` applies them in order, so the
rest of raysim knows only today's format. Reading migrates in memory and changes no file. Resuming writes today's
files, and keeps the old ones; only checkpoints make way for newer ones, as in any run. Nothing here looks for the bugs
of a release: the changelog lists them.

releases.py              says once for a folder that an earlier release began it
steps.py                 applies a module's functions in order
checkpoint_manifests.py  adds what a checkpoint's manifest lacks, whenever it is read
jobs.py                  sweeps, studies and searches of regimes
digested_experiments.py  calibrations of formats 1 and 2, which hold only a digest of their experiment

These need the run's experiment, data or network too, and are called where those are at hand:

resumed_runs.py          the experiment, the record of metrics and the tensors of a run that resumes
data_readers.py          its data as its release read them, or else today's record of them
text_readers.py          the readers of ``Text`` of formats 1 to 4
device_tables.py         tables of devices that were saved as UTF-8 after their run began
table_encodings.py       the encoding that a run guessed for its table
epsilon.py               whether the ε of formats 1 to 4 holds
data_outlines.py         the examples' form and the clients' names, for folders without data_outline.json
personal_runs.py         whether a run has personal models
strict_precision.py      the precision that was the default up to format 9
"""

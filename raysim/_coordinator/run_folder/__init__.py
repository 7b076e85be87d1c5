"""The folder of a run in progress. ``raysim/_experiment/storage`` has the formats of its files, and reads them.

writer.py             writes a run's folder, from the start of the run to its end
cohort_table.py       writes the clients of many rounds as Parquet, a part at a time
resume_checks.py      checks that a run continues with its data and network, and chooses its checkpoint
checkpoint_timer.py   says when a checkpoint is due by the wall clock
mark_crashed_runs.py  corrects run.json after the writing process has died
"""

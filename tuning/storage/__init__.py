"""The folder of a sweep: its files, the records of its runs, and resuming."""

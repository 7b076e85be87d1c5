"""Sweeps with variants. Each variant is a sweep of its own, in a sub-folder; they run side by side.

build_variant_sweeps.py    the sweep of each variant
variant_sweep.py           runs them, and compares their winners
special_case_variants.py   finds variants that equal another one at its neutral values
variant_headroom.py        what tuning could still gain for each variant
best_by_trials_figure.py   each variant's result against the number of trials
fixed_and_tuned_fields.py  which fields of a study's variants stay fixed
study_tuning_phase.py      such a sweep as the tuning phase of a study
tuning_report.py           that study's tables and sentences on its tuning
"""

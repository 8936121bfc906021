"""The parts of a job's state: each subject that only some jobs have, with its data and its rules.

A part knows nothing of `JobState`, and gets what it needs as arguments. To add one, write its file
here, create it in `JobState.begin`, and call it from the transition that changes it. What a
snapshot must keep of it goes into `snapshots.py`. A part with a list or a dict needs `__copy__`,
since drafts copy it. Pure.
"""

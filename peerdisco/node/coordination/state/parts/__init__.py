"""The optional parts of a job's state: one pure class for each feature that only some jobs use.

A part does not depend on `JobState`, and receives what it needs as arguments. To add a part:

1. Write its module here. If it contains a list or a dict, define `__copy__`, because drafts make
   shallow copies of the parts.
2. Create it in `JobState.begin`, and call it from the transition that changes it.
3. Add the fields that must survive a restart to `snapshots.py`.
"""

"""Schedules start runs at fixed times, or after a tag has changed.

`core.py` has the rules, `store.py` keeps all schedules in one register, and `scheduler.py` applies
the rules on one node. `cron.py`, `clock.py` and `watched_tags.py` provide the rules' inputs.
"""

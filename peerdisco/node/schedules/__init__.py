"""Job schedules, which start a program at fixed times or whenever a tag has changed.

`state.py` defines a schedule, and `store.py` keeps all schedules in one register. `core.py` has the
rules for runs, which `scheduler.py` applies on one node. `cron.py`, `clock.py`, `watched_tags.py`
and `outcomes.py` provide the rules' inputs. `requests.py` has the rules for the requests of users,
and `undo.py` removes the rows of a failed run.
"""

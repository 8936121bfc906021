"""Reads a schedule in the form in which releases 0.8.0 to 0.10.0 have stored it.

Pure: it does no I/O and reads no clock.

That form moves three things to the field `hidden`, and expresses them in other fields:

- A hold or an active backfill is also a pause.
- Backfills are kept outside `runs`.
- A failed run that a person has accepted appears as done.
"""

from msgspec.structs import replace

from peerdisco.node.schedules.state import Schedule


def from_stored_form(stored: Schedule) -> Schedule:
    """Put the hidden fields back, unless a node that ignores them has changed the schedule."""
    hidden = stored.hidden
    if hidden is None:
        return stored
    runs = list(stored.runs)
    for index, backfill in hidden.backfills:
        runs.insert(index, backfill)
    for index, state in hidden.accepted:
        runs[index] = replace(runs[index], state=state)
    return replace(
        stored,
        paused="" if hidden.has_added_pause else stored.paused,
        runs=tuple(runs),
        active=hidden.active or stored.active,
        backfills=hidden.waiting or stored.backfills,
        hidden=None,
    )

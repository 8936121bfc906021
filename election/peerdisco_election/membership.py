"""Configurations: transitions between them, and checks of what peers send (section 6).

Pure functions. When a configuration takes effect is decided in `core.py`: when it is committed.
"""

from __future__ import annotations

from collections.abc import Iterable

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_election.messages import (
    Append,
    Configuration,
    Entry,
    EntryKind,
    GroupMessage,
)


def configuration(
    voters: Iterable[str], outgoing: Iterable[str] = (), learners: Iterable[str] = ()
) -> Configuration:
    """A configuration in its one canonical form: sorted, distinct, no voting learner."""
    kept = sorted(set(voters))
    learning = sorted(set(learners) - set(kept))
    return Configuration(tuple(kept), tuple(sorted(set(outgoing))), tuple(learning))


def enter_joint(
    current: Configuration, voters: Iterable[str], learners: Iterable[str]
) -> Configuration:
    """From a simple configuration to the joint one that leads to the given members."""
    assert not current.outgoing, "another membership change is in progress"
    return configuration(voters, current.voters, learners)


def leave_joint(current: Configuration) -> Configuration:
    """From a joint configuration to the new members alone."""
    return configuration(current.voters, (), current.learners)


def configuration_entry(index: int, term: int, value: Configuration) -> Entry:
    """An entry that puts a configuration into effect."""
    return Entry(index, term, EntryKind.CONFIGURATION, encode(value))


def configuration_of(entry: Entry) -> Configuration:
    """The configuration in an entry of that kind; raises BadMessage."""
    value = decode(entry.data, Configuration)
    if not value.voters:
        raise BadMessage("a group needs at least one voter")
    return value


def well_formed(message: GroupMessage) -> bool:
    """Whether a message obeys the rules that types cannot express, as those of correct peers do."""
    if not isinstance(message, Append):
        return True
    term = message.previous_term
    for index, entry in enumerate(message.entries, message.previous_index + 1):
        if entry.index != index or not term <= entry.term <= message.term:
            return False
        term = entry.term
        if entry.kind is EntryKind.CONFIGURATION and not _readable(entry):
            return False
    return True


def _readable(entry: Entry) -> bool:
    try:
        configuration_of(entry)
    except BadMessage:
        return False
    return True

"""Builds the configurations of a membership change, and validates the entries that peers send.

Members cannot all switch to a new set of voters at the same moment, so the old and the new voters
could each elect a leader. A change therefore passes through a joint configuration, in which every
decision needs a majority of both sets (Raft paper, section 6). Unlike in the paper, a configuration
takes effect when it is committed. The README explains why that is safe.

This module is pure.
"""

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
    """Build a `Configuration` whose lists of members are sorted and free of duplicates.

    A node that is a voter is removed from `learners`.
    """
    sorted_voters = sorted(set(voters))
    sorted_learners = sorted(set(learners) - set(sorted_voters))
    return Configuration(tuple(sorted_voters), tuple(sorted(set(outgoing))), tuple(sorted_learners))


def enter_joint(
    current: Configuration, voters: Iterable[str], learners: Iterable[str]
) -> Configuration:
    """Return the joint configuration that starts a change from `current` to the given members."""
    assert not current.outgoing, "another membership change is in progress"
    return configuration(voters, current.voters, learners)


def leave_joint(current: Configuration) -> Configuration:
    """Return the configuration that ends a membership change, by dropping the outgoing voters."""
    return configuration(current.voters, (), current.learners)


def configuration_entry(index: int, term: int, value: Configuration) -> Entry:
    """Build the log entry that changes the group's members to `value` when it is committed."""
    return Entry(index, term, EntryKind.CONFIGURATION, encode(value))


def configuration_of(entry: Entry) -> Configuration:
    """Decode the members in a configuration entry. Raises BadMessage if the entry is invalid."""
    value = decode(entry.data, Configuration)
    if not value.voters:
        raise BadMessage("a group needs at least one voter")
    return value


def is_well_formed(message: GroupMessage) -> bool:
    """Return False for an Append whose entries no correct leader could have sent.

    The entries must have consecutive indexes, terms that neither decrease nor exceed the message's
    term, and valid configurations. All other kinds of message pass.
    """
    if not isinstance(message, Append):
        return True
    term = message.previous_term
    for index, entry in enumerate(message.entries, message.previous_index + 1):
        if entry.index != index or not term <= entry.term <= message.term:
            return False
        term = entry.term
        if entry.kind is EntryKind.CONFIGURATION and not _has_valid_configuration(entry):
            return False
    return True


def _has_valid_configuration(entry: Entry) -> bool:
    try:
        configuration_of(entry)
    except BadMessage:
        return False
    return True

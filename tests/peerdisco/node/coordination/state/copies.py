"""Copies a job's state through its snapshot, as a voter does that has fallen behind."""

from peerdisco.node.coordination.state.snapshots import JobSnapshot, encode_snapshot, restore_state
from peerdisco_common.codec import decode


def copy_state(state):
    return restore_state(decode(encode_snapshot(state), JobSnapshot))

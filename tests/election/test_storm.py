"""Seeded storms: many clusters under loss, reordering, partitions, crashes and changes."""

import pytest


@pytest.mark.ci("0")
@pytest.mark.parametrize(
    "block", [0, 1, *(pytest.param(block, marks=pytest.mark.slow) for block in range(2, 6))]
)
def test_no_rule_of_raft_breaks_in_a_storm(block, storm):
    """Election safety, log matching, leader completeness, state-machine safety, and the rest."""
    for seed in range(block * 21, block * 21 + 21):
        storm(seed)

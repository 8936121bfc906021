"""Placement: balanced, spread, stable, and the same on all nodes."""

import base64
import hashlib
import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.layout.placement import Candidate, fair_shares, place


def node(number):
    digest = hashlib.sha256(str(number).encode()).digest()
    return base64.b32encode(digest[:20]).decode().lower()


def equals(count):
    return [Candidate(node(number), "", 1) for number in range(count)]


def load(table):
    return Counter(member for replica_set in table for member in replica_set)


@given(
    nodes=st.lists(
        st.tuples(st.sampled_from(["", "a", "b", "c"]), st.integers(1, 8)), min_size=1, max_size=12
    ),
    replicas=st.integers(3, 5),
    seed=st.integers(),
)
def test_replicas_are_distinct_and_spread_and_depend_on_the_nodes_only(nodes, replicas, seed):
    candidates = [Candidate(node(i), zone, capacity) for i, (zone, capacity) in enumerate(nodes)]
    table = place(candidates, replicas)
    zone = {candidate.id: candidate.zone or candidate.id for candidate in candidates}
    zones = len(set(zone.values()))
    for replica_set in table:
        assert len(replica_set) == len(set(replica_set)) == min(replicas, len(nodes))
        assert len({zone[member] for member in replica_set[:2]}) == min(2, zones, len(replica_set))
    shuffled = random.Random(seed).sample(candidates, len(candidates))
    assert place(shuffled, replicas) == table


@pytest.mark.quick
@pytest.mark.parametrize("count", [10, 23, 50, 200])
def test_the_fullest_node_holds_little_more_than_the_mean(count):
    loads = load(place(equals(count), 3))
    assert max(loads.values()) <= 1.07 * PARTITIONS * 3 / count


@pytest.mark.quick
@pytest.mark.parametrize("count", [10, 50, 200])
def test_a_join_moves_little_more_than_it_must(count):
    before, after = place(equals(count), 3), place(equals(count + 1), 3)
    moved = sum(len(set(new) - set(old)) for old, new in zip(before, after, strict=True))
    assert moved <= 2.5 * PARTITIONS * 3 / (count + 1)


@pytest.mark.quick
def test_many_peers_rebuild_a_lost_node():
    table = place(equals(50), 3)
    peers = {
        member for replica_set in table if node(7) in replica_set for member in replica_set
    } - {node(7)}
    assert len(peers) >= 30


@pytest.mark.quick
def test_capacity_decides_how_much_a_node_holds():
    candidates = [Candidate(node(i), "", 1 if i < 25 else 4) for i in range(50)]
    loads = load(place(candidates, 3))
    for candidate in candidates:
        share = PARTITIONS * 3 * candidate.capacity / 125
        assert loads[candidate.id] <= 1.07 * share
        assert loads[candidate.id] >= 0.7 * share


@pytest.mark.quick
def test_three_zones_are_used_where_there_is_room():
    candidates = [Candidate(node(i), "abc"[i % 3], 1) for i in range(30)]
    zone = {candidate.id: candidate.zone for candidate in candidates}
    table = place(candidates, 3)
    spread = sum(len({zone[member] for member in replica_set}) == 3 for replica_set in table)
    assert spread >= 0.95 * PARTITIONS


@pytest.mark.quick
def test_a_fair_share_is_capped_at_the_number_of_partitions():
    assert fair_shares([1, 1], [0, 1], 2) == [PARTITIONS, PARTITIONS]
    assert fair_shares([100, 1, 1, 1], [0, 1, 2, 3], 3) == [PARTITIONS, *[PARTITIONS * 2 / 3] * 3]


@pytest.mark.quick
def test_a_small_zone_holds_one_copy_of_everything_and_shares_it_fairly():
    assert fair_shares([1] * 10, [0, 0, *[1] * 8], 3) == [PARTITIONS / 2] * 2 + [PARTITIONS / 4] * 8
    candidates = [Candidate(node(i), "ab"[i > 1], 1) for i in range(10)]
    loads = load(place(candidates, 3))
    assert max(loads.values()) <= 1.1 * PARTITIONS / 2


@pytest.mark.quick
@pytest.mark.parametrize(
    ("count", "zones", "capacities", "replicas", "expected"),
    [
        (2, [""], [1], 3, "e6b9af5d664abb17"),
        (10, [""], [1], 3, "7b423a47f30786c6"),
        (12, ["a", "a", "a", "b"], [1, 8], 3, "4897a60695af932d"),
        (50, ["a", "b", "c"], [1, 4, 2, 1], 5, "1513283734d4bd9c"),
        (200, [""], [1], 3, "4ea384ad58dbf06b"),
    ],
)
def test_all_releases_compute_the_same_replica_sets(count, zones, capacities, replicas, expected):
    """Nodes of two releases must agree; a change here needs a number in the layout."""
    candidates = [
        Candidate(node(i), zones[i % len(zones)], capacities[i % len(capacities)])
        for i in range(count)
    ]
    text = "\n".join(" ".join(replica_set) for replica_set in place(candidates, replicas))
    assert hashlib.sha256(text.encode()).hexdigest()[:16] == expected


@pytest.mark.quick
def test_without_nodes_there_are_no_replicas():
    assert place([], 3) == ((),) * PARTITIONS

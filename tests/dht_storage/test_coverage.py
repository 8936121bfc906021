"""How many machines may be lost without taking along what a node has."""

import pytest

from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_dht.repair import coverage as coverage_module
from peerdisco_dht.repair.backlog import RepairProgress
from peerdisco_dht.repair.coverage import Coverage

pytestmark = pytest.mark.ci

A, B, C = (chunk_list_of(bytes([number])).id for number in range(3))


def told(coverage, *gone, now=0.0):
    return coverage.complete(RepairProgress(), now, lambda blob: blob not in gone)


def test_the_rarest_blob_counts_until_it_has_a_majority_of_its_copies():
    coverage = Coverage()
    coverage.note(A, 1, 3)
    coverage.note(B, 2, 5)
    coverage.note(C, 2, 3)
    assert told(coverage).fewest == 1
    coverage.note(A, 2, 3)
    assert told(coverage).fewest == 2
    coverage.note(B, 3, 5)
    assert told(coverage).fewest == 0


def test_deleted_blob_is_not_reported_as_scarce():
    coverage = Coverage()
    coverage.note(A, 1, 3)
    assert told(coverage, A).fewest == 0
    assert told(coverage).fewest == 0


def test_blob_that_wants_one_copy_is_not_scarce():
    coverage = Coverage()
    coverage.note(A, 1, 1)
    assert told(coverage).fewest == 0


def test_placement_counts_as_scanned_when_the_scan_ends():
    coverage = Coverage()
    coverage.begin_scan(100.0, 7)
    assert (0, -1.0) == (told(coverage).since, told(coverage).walk_s)
    coverage.advance_scan("b3-" + "3fff" + "0" * 60, 5)
    progress = told(coverage, now=110.0)
    assert (0, 5, True, 30.0) == (
        progress.since,
        progress.checked,
        progress.walking,
        progress.walk_s,
    )
    coverage.end_scan()
    assert (7, 0.0) == (told(coverage).since, told(coverage).walk_s)


def test_scan_with_too_many_scarce_blobs_is_incomplete(monkeypatch):
    monkeypatch.setattr(coverage_module, "SCARCE_MAX", 1)
    coverage = Coverage()
    coverage.begin_scan(0.0, 7)
    coverage.note(A, 1, 3)
    coverage.note(B, 1, 3)
    coverage.end_scan()
    assert told(coverage).since == 0
    coverage.note(A, 3, 3)
    coverage.begin_scan(0.0, 7)
    coverage.note(B, 1, 3)
    coverage.end_scan()
    assert told(coverage).since == 7


def test_missing_third_copies_are_reported_even_when_the_scarce_list_overflows(monkeypatch):
    monkeypatch.setattr(coverage_module, "SCARCE_MAX", 1)
    coverage = Coverage()
    for blob, copies in ((A, 2), (B, 2), (C, 1)):
        coverage.note(blob, copies, 3, 2)
    assert (1, (C, A)) == (told(coverage).fewest, told(coverage).scarce)
    coverage.begin_scan(0.0, 7)
    assert told(coverage, A, C).fewest == 2
    coverage.end_scan()
    assert told(coverage).fewest == 0


def test_copies_in_one_zone_are_reported():
    coverage = Coverage()
    coverage.note_zones(A, 1, 3)
    assert told(coverage).needs_zone
    coverage.note_zones(A, 2, 3)
    assert not told(coverage).needs_zone

"""The entrances themselves: each delivers, and those that split really do."""

import pytest

from tests.differential.entrances import ENTRANCES, SPLITTING
from tests.differential.functions import itself


@pytest.mark.parametrize("entrance", ENTRANCES)
def test_every_input_route_delivers_all_lines_in_the_expected_number_of_tasks(site, entrance):
    files = [("a.txt", b"one\ntwo\nthree\n"), ("b.txt", b"four\n")]
    outcome = site.run(entrance, files, split_bytes=1, map=itself)
    assert ("", []) == (outcome.refusal, outcome.warnings)
    assert ["four\n", "one\n", "three\n", "two\n"] == sorted(line for line, _ in outcome.records)
    assert (4 if entrance in SPLITTING else 2) == outcome.tasks


@pytest.mark.parametrize("entrance", ["inline", "sent", "chunked", "file"])
def test_every_input_route_reports_an_invalid_utf8_warning(site, entrance):
    outcome = site.run(entrance, [("a.txt", b"Z\xfcrich\n")], map=itself)
    assert "UTF-8" in "".join(outcome.warnings).upper()

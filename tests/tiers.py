"""A pytest plugin that selects tests by their tier. `CONTRIBUTING.md` explains the tiers.

Every test belongs to exactly one tier: `quick` or `ci` if it has that marker, and otherwise
`release`. A marker with arguments applies only to the parametrized cases with those IDs.
"""

import pytest

MARKERS = ("quick", "ci")
RELEASE = "release"
TIERS = (*MARKERS, RELEASE)


def pytest_addoption(parser):
    parser.addoption("--tier", choices=TIERS, help="run only the tests of this tier")


def pytest_ignore_collect(collection_path, config):
    """Skip the files that lack the tier's marker, because importing them takes a long time."""
    tier = config.option.tier
    if tier in MARKERS and collection_path.match("test_*.py"):
        return f"mark.{tier}" not in collection_path.read_text(encoding="utf-8") or None
    return None


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem():
    """Fail if a marker names a missing case, because a renamed case would leave its tier."""
    collected = yield
    items = collected if isinstance(collected, list) else []
    named = {case for item in items for marker in _list_markers(item) for case in marker.args}
    if missing := named.difference(map(_find_case, items)):
        pytest.fail(f"{items[0].originalname} has no cases {sorted(missing)}", pytrace=False)
    return collected


def pytest_collection_modifyitems(config, items):
    if tier := config.option.tier:
        config.hook.pytest_deselected(items=[item for item in items if find_tier(item) != tier])
        items[:] = [item for item in items if find_tier(item) == tier]


def find_tier(item):
    case = _find_case(item)
    names = {marker.name for marker in _list_markers(item) if case in (marker.args or [case])}
    if item.get_closest_marker("slow"):
        names.discard("quick")
    return next((name for name in MARKERS if name in names), RELEASE)


def _list_markers(item):
    return [marker for marker in item.iter_markers() if marker.name in MARKERS]


def _find_case(item):
    return item.callspec.id if hasattr(item, "callspec") else ""

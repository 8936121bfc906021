"""Run the tests that mirror the files changed since a commit; see `make test-changed`.

Usage: python -m tests.changed COMMIT [PYTEST OPTIONS]
"""

import subprocess
import sys
from pathlib import Path

from tests.repository import ROOT

TESTS = ROOT / "tests"
MANUAL = ("examples/test_*.py", "test_documents.py")
OTHER_MIRRORS = {"README.md": MANUAL, "docs": MANUAL, "benchmarks": ("test_benchmark*.py",)}
"""The tests of the top-level files and folders that have no folder of the same name in `tests/`."""


def list_changes(commit):
    """Return the paths that differ from a commit, including uncommitted and new files."""
    changed = ["git", "diff", "-z", "--name-only", "--no-renames", commit, "--"]
    untracked = ["git", "ls-files", "-z", "--others", "--exclude-standard"]
    outputs = (subprocess.check_output(git, cwd=ROOT, text=True) for git in (changed, untracked))
    return [Path(name) for name in "".join(outputs).split("\0") if name]


def find_tests(path):
    """Return the test files in the nearest folder that mirrors a path, without its subfolders."""
    if patterns := OTHER_MIRRORS.get(path.parts[0]):
        return {file for pattern in patterns for file in TESTS.glob(pattern)}
    if path.suffix == ".md":
        return {TESTS / "test_documents.py"}
    if path.is_relative_to("tests"):
        path = path.relative_to("tests")
        if path.match("test_*.py"):
            return set(TESTS.glob(str(path)))  # The file may have been deleted.
        if path.name == "conftest.py" or path.parent.name in ("", "end_to_end"):
            # Such a file serves the subfolders too.
            return set((TESTS / path.parent).rglob("test_*.py"))
    mirrors = (set((TESTS / folder).glob("test_*.py")) for folder in path.parents[:-1])
    return next(filter(None, mirrors), set())


def main(commit, *options):
    try:
        files = sorted(set().union(*map(find_tests, list_changes(commit))))
    except subprocess.CalledProcessError:
        return f"Cannot compare the checkout with {commit!r}. Name a commit with SINCE=COMMIT."
    if not files:
        print(f"No tests mirror the changes since {commit}.")
        return 0
    folders = sorted({str(file.parent.relative_to(ROOT)) for file in files})
    print("Running tests in:", *folders, sep="\n  ", flush=True)
    return subprocess.call([sys.executable, "-m", "pytest", *options, *files], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

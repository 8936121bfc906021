"""Check that the quick suite finds the bugs in `planted_bugs.toml`; see `make planted-bugs`.

Each bug is planted in a temporary copy of the checkout. It counts as found if a test fails with the
bug and passes without it.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[1]
BUGS = tomllib.loads(Path(__file__).with_name("planted_bugs.toml").read_text(encoding="utf-8"))
SOURCE_FOLDERS = (".", "common", "gossip", "dht_storage", "election", "webui", "simulations")


def failing_tests(checkout, *arguments):
    """Run quick tests until one fails, and return the names of the failed tests."""
    shutil.rmtree(checkout / ".pytest_cache", ignore_errors=True)
    search_path = os.pathsep.join(str(checkout / folder) for folder in SOURCE_FOLDERS)
    subprocess.run(
        [sys.executable, "-m", "pytest", "-x", "--tier=quick", *arguments],
        cwd=checkout,
        env={**os.environ, "PYTHONPATH": search_path},
        capture_output=True,
        check=False,
    )
    failures = checkout / ".pytest_cache/v/cache/lastfailed"
    return list(json.loads(failures.read_text())) if failures.exists() else []


def find_bug(checkout, bug, workers):
    """Return the name of a test that detects a bug, or None."""
    path = checkout / bug["file"]
    source = path.read_text(encoding="utf-8")
    if source.count(bug["old"]) != 1:
        sys.exit(f"{bug['file']} must contain {bug['old']!r} exactly once. Update the bug.")
    folders = ("tests" / folder for folder in Path(bug["file"]).parents)
    nearest = bug.get("tests") or next(path for path in folders if (checkout / path).is_dir())
    path.write_text(source.replace(bug["old"], bug["new"]), encoding="utf-8")
    # The nearest tests find most bugs within seconds.
    failed = failing_tests(checkout, nearest) or failing_tests(checkout, f"-n{workers}")
    path.write_text(source, encoding="utf-8")
    if failed and failing_tests(checkout, failed[0]):
        sys.exit(f"{failed[0]} also fails without a planted bug. Fix that test first.")
    return failed[0] if failed else None


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=list(BUGS), help="the bugs to plant")
    parser.add_argument("--workers", type=int, default=3)
    options = parser.parse_args()
    found = 0
    with tempfile.TemporaryDirectory(prefix="peerdisco-bugs-") as folder:
        checkout = Path(folder, "checkout")
        generated = shutil.ignore_patterns(".git", ".venv*", ".*_cache", "__pycache__", "build")
        shutil.copytree(ROOT, checkout, ignore=generated)
        (checkout / ".git").symlink_to(ROOT / ".git")
        for name in options.names:
            test = find_bug(checkout, BUGS[name], options.workers)
            print(f"{name}: found by {test}" if test else f"{name}: NOT FOUND", flush=True)
            found += test is not None
    print(f"The quick suite found {found} of {len(options.names)} bugs.")
    return 0 if found == len(options.names) else 1


if __name__ == "__main__":
    sys.exit(main())

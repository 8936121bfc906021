"""Report the branch coverage of each tier of tests; see `make coverage`.

A branch is one direction of a conditional jump in the bytecode, so the operands of `and` and `or`
count separately. The arguments are passed on to pytest.
"""

import shutil
import subprocess
import sys
import sysconfig
from collections import Counter
from contextlib import contextmanager
from pathlib import Path
from types import CodeType

from tests.tiers import TIERS

ROOT = Path(__file__).parents[2]
PACKAGES = ("peerdisco", "common", "gossip", "dht_storage", "election", "webui", "simulations")
FRACTIONS_MIN = {"make test": 0.8, ".ci/run": 0.93}
"""The share of the whole suite's branches that each command must reach."""
LOG = ROOT / "build/branches.log"
FILES_SHOWN = 10


@contextmanager
def recording():
    """Make every interpreter of this virtual environment record its branches in `LOG`."""
    site_packages = Path(sysconfig.get_path("purelib"))
    recorder = site_packages / "branch_recorder.py"
    hook = site_packages / "branch_recorder.pth"
    folders = tuple(f"{ROOT / package}/" for package in PACKAGES)
    LOG.parent.mkdir(exist_ok=True)
    LOG.write_text("")
    shutil.copy(Path(__file__).with_name("recorder.py"), recorder)
    hook.write_text(f"import branch_recorder; branch_recorder.start({folders}, {str(LOG)!r})\n")
    try:
        yield
    finally:
        hook.unlink()
        recorder.unlink()
        LOG.unlink()


def run_tests(tier):
    """Run one tier. Return whether it passed, and all branches that have been taken so far."""
    command = [sys.executable, "-m", "pytest", f"--tier={tier}", *sys.argv[1:]]
    has_passed = subprocess.run(command, check=False).returncode == 0
    with LOG.open(encoding="utf-8") as log:
        return has_passed, set(log)


def count_branches(code):
    if code.co_name == "__annotate__":
        return 0
    nested = (constant for constant in code.co_consts if isinstance(constant, CodeType))
    return 2 * len(list(code.co_branches())) + sum(map(count_branches, nested))


def count_by_file(branches):
    counts = Counter(branch.partition("\t")[0] for branch in branches)
    return Counter({Path(name).relative_to(ROOT): count for name, count in counts.items()})


def print_report(quick, ci, whole):
    files = (path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))
    existing = {
        path.relative_to(ROOT): count_branches(compile(path.read_bytes(), path, "exec"))
        for path in files
    }
    columns = (existing, *map(count_by_file, (quick, ci, whole)))
    print(f"\n{'':12} {'branches':>9} {'make test':>10} {'.ci/run':>10} {'all tests':>10}")
    for package in (*PACKAGES, ""):
        total, *reached = (
            sum(count for path, count in column.items() if path.is_relative_to(package))
            for column in columns
        )
        print(
            f"{package or 'total':12} {total:9}", *(f"{count / total:10.1%}" for count in reached)
        )
    print("\nThese files have the most branches that only the release check reaches:")
    for path, count in count_by_file(whole - ci).most_common(FILES_SHOWN):
        print(f"{count:6} {path}")


def main():
    with recording():
        passes, (quick, ci, whole) = zip(*map(run_tests, TIERS), strict=True)
    print_report(quick, ci, whole)
    fractions = {"make test": len(quick) / len(whole), ".ci/run": len(ci) / len(whole)}
    for command, fraction in fractions.items():
        print(f"{command} reaches {fraction:.1%} of the branches that all tests reach.")
    if not all(passes):
        sys.exit("Some tests have failed, so these figures may be too low.")
    for command, least in FRACTIONS_MIN.items():
        if fractions[command] < least:
            sys.exit(f"{command} must reach {least:.0%}. Add tests to its tier.")


if __name__ == "__main__":
    main()

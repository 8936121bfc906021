"""`make fuzz`: runs each target in a process of its own, and prints what it did and found.

A target is a module of `targets/`. `seeds()` yields valid inputs, and `check(data)` raises if the
product is wrong about an input. `engine.py` mutates the seeds. For each target, `build/fuzz/` keeps
the log, the inputs that failed, and the corpus from which the next run continues.
"""

import argparse
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from pathlib import Path
from shutil import which

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "build/fuzz"
TARGETS = sorted(path.stem for path in Path(__file__).with_name("targets").glob("*.py"))
DIFFERENTIAL = "differential"
LOG_LINES_SHOWN, LINE_CHARACTERS_SHOWN = 40, 300
SANITIZERS = "-g -fsanitize=address,undefined -fsanitize-undefined-trap-on-error"


def main():
    known = [*TARGETS, DIFFERENTIAL]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("targets", nargs="*", help=f"default: {' '.join(known)}")
    parser.add_argument("--minutes", type=float, default=10, help="for each target")
    parser.add_argument("--jobs", type=int, default=1, help="targets at a time")
    given = parser.parse_args()
    if unknown := [name for name in given.targets if name not in known]:
        parser.error(f"no target {unknown[0]}; choose among {' '.join(known)}")
    with ThreadPoolExecutor(given.jobs) as pool:
        passed = list(pool.map(lambda name: run(name, given.minutes), given.targets or known))
    return 0 if all(passed) else 1


def run(name, minutes):
    """Whether a target found nothing."""
    folder = FOLDER / name
    folder.mkdir(parents=True, exist_ok=True)
    if name == DIFFERENTIAL:
        command = [sys.executable, "-m", "pytest", "-q", "tests/differential"]
        environment = {"FUZZ_MINUTES": f"{minutes:g}"}
    else:
        command = engine(name, "--folder", folder, "--seconds", max(1, round(60 * minutes)))
        environment = sanitized(folder) if name == "native" else {}
    log = folder / "log"
    print(f"{name}: for {minutes:g} min, with its output in {log.relative_to(ROOT)}", flush=True)
    with log.open("w") as output:
        child = subprocess.Popen(
            command, cwd=ROOT, env=os.environ | environment, stdout=output, stderr=output
        )
        _, status, usage = os.wait4(child.pid, 0)
        child.returncode = os.waitstatus_to_exitcode(status)
    text = log.read_text(errors="replace")
    counts = re.findall(r"number_of_executed_units: (\d+)", text)
    work = [f"{usage.ru_utime + usage.ru_stime:.0f} CPU-seconds"]
    work += [f"{int(count):,} executions" for count in counts[-1:]]
    report = [f"{name}: {'FAILED' if status else 'nothing found'} in {', '.join(work)}"]
    if status:
        lines = [
            line for line in text.splitlines() if not line.startswith(("#", "INFO:", "stat::"))
        ]
        report += [line[:LINE_CHARACTERS_SHOWN] for line in lines[-LOG_LINES_SHOWN:]]
        for path in re.findall(r"Test unit written to (.*)", text):
            report.append(f"To repeat it: {' '.join(engine(name, '--replay', path))}")
    print("\n".join(report), flush=True)
    return not status


def engine(name, *options):
    """The command that runs a target."""
    return [sys.executable, "-m", "tests.fuzz.engine", name, *map(str, options)]


def sanitized(folder):
    """Compile the C module with AddressSanitizer; the environment in which Python can load it."""
    atheris = find_spec("atheris")
    if atheris and which("clang"):  # only clang reports the coverage of C to libFuzzer
        compiler = f"clang {SANITIZERS} -fsanitize=fuzzer-no-link"
        runtime = str(Path(atheris.origin).parents[1] / "asan_with_fuzzer.so")
    else:
        compiler = f"gcc {SANITIZERS}"
        runtime = subprocess.getoutput("gcc -print-file-name=libasan.so")
    if not Path(runtime).is_file():
        sys.exit("The target native needs AddressSanitizer: use Linux with gcc or clang.")
    from peerdisco.native import build

    library = folder / build.LIBRARY
    if failure := build.compile_loops(ROOT / build.FOLDER, library, compiler):
        sys.exit(failure)
    return {
        "FUZZ_LIBRARY": str(library),
        "LD_PRELOAD": runtime,
        "PYTHONMALLOC": "malloc",  # Python's own allocator would hide its blocks from the sanitizer
        "ASAN_OPTIONS": "detect_leaks=0:quarantine_size_mb=64",  # the target counts references
    }


if __name__ == "__main__":
    sys.exit(main())

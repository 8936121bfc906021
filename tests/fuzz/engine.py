"""Runs one target: guided by atheris where that is installed, else on blind mutations of its seeds.

Besides what the target checks, no input may take too long or too much memory.
"""

import argparse
import faulthandler
import time
from importlib import import_module
from importlib.util import find_spec
from itertools import count, islice, takewhile
from pathlib import Path
from random import Random

from tests.fuzz.inputs import mutated
from tests.fuzz.memory import peak_bytes

INPUT_BYTES_MAX = 4096
TIMEOUT_S = 60
GROWTH_BYTES_MAX = 128 << 20
"""By how much one input may raise the peak of the resident memory."""
RESIDENT_MB_MAX = 2048
"""libFuzzer does not wait for the end of an input that takes more."""


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target")
    parser.add_argument("--folder", type=Path, help="for the corpus and the inputs that fail")
    how = parser.add_mutually_exclusive_group(required=True)
    how.add_argument("--seconds", type=int)
    how.add_argument("--mutations", type=int, help="so many blind ones, the same in each run")
    how.add_argument("--replay", type=Path, nargs="+", help="files with inputs")
    given = parser.parse_args()
    if given.seconds and find_spec("atheris"):
        run_guided(given.target, given.folder, given.seconds)
    check, seeds = load(given.target)
    if given.replay:
        for path in given.replay:
            check(path.read_bytes())
    elif given.seconds:
        end = time.monotonic() + given.seconds
        inputs = takewhile(lambda _: time.monotonic() < end, mutations(seeds, Random()))
        run_blind(check, inputs, given.folder)
    else:
        run_blind(check, islice(mutations(seeds, Random(0)), given.mutations), given.folder)


def load(name):
    """A target's check with a limit on memory, and its seeds, which have passed."""
    target = import_module(f"tests.fuzz.targets.{name}")
    seeds = list(target.seeds())
    for seed in seeds:  # This also imports what is imported on demand, which takes memory.
        target.check(seed)

    def check(data):
        before = peak_bytes()
        target.check(data)
        growth = peak_bytes() - before
        assert growth <= GROWTH_BYTES_MAX, f"{len(data)} bytes took {growth >> 20} MiB"

    return check, seeds


def run_guided(name, folder, seconds):
    """Never returns: libFuzzer ends the process."""
    import atheris

    with atheris.instrument_imports(include=["peerdisco", "peerdisco_common"]):
        check, seeds = load(name)
    corpus = folder / "corpus"
    corpus.mkdir(exist_ok=True)
    for number, seed in enumerate(seeds):
        (corpus / f"seed-{number}").write_bytes(seed)
    options = {
        "max_total_time": seconds,
        "max_len": INPUT_BYTES_MAX,
        "timeout": TIMEOUT_S,
        "rss_limit_mb": RESIDENT_MB_MAX,
        "artifact_prefix": f"{folder}/",
        "print_final_stats": 1,
    }
    atheris.Setup([name, str(corpus), *(f"-{key}={one}" for key, one in options.items())], check)
    atheris.Fuzz()


def mutations(seeds, random):
    return (mutated(random.choice(seeds), random)[:INPUT_BYTES_MAX] for _ in count())


def run_blind(check, inputs, folder):
    """Reports in libFuzzer's words. Each input is saved first, since it may end the process."""
    faulthandler.enable()
    last = folder / "last-input"
    print(f"Test unit written to {last}", flush=True)
    executions = 0
    for data in inputs:
        last.write_bytes(data)
        faulthandler.dump_traceback_later(TIMEOUT_S, exit=True)
        check(data)
        executions += 1
    print(f"stat::number_of_executed_units: {executions}")


if __name__ == "__main__":
    main()

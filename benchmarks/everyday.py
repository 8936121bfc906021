"""Times everyday work on tables and small files, beside DuckDB, Polars or a plain limit.

    make bench NAME=everyday                                    everything
    make bench NAME=everyday ARGS="--only tables --tasks csv"   one task

Each task runs once on a small and once on a medium input, and its result must equal its rivals'.
The files have plain local paths, and each task is the first to use them. The times include the
daemons and their workers. The last line of output is a JSON object with ratios of CPU time:

    tables_x_duckdb         The geometric mean of the table tasks on medium inputs, on one daemon
                            with two slots.
    tables_worst_x_duckdb   The worst of those tasks that cost DuckDB at least 0.2 s.
    frame_x_duckdb          The group-by over a data frame.
    tables_x_polars         The geometric mean, relative to Polars.
    column_function_x_pandas
                            A Python function for one of a CSV file's 20 columns, over
                            `pandas.read_csv` and `Series.map`. A second key has `_parquet`.
    files_job_x_loop        A grouped job over small files on three daemons, over a plain loop.
    files_push_x_cp         A push of those files to three daemons, over `cp -r`.
    scripts_x_plain         The geometric mean of five whole scripts without a cluster, over
                            scripts with a process pool or DuckDB.

The keys of the table tasks also exist for the `small_` inputs and for `three_` daemons with one
slot each. The suffix `_wall` marks a ratio of wall times. `everyday_parts/files.py` describes the
keys of the other workloads.
"""

import argparse
import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import geometric_mean
from tempfile import TemporaryDirectory

from common_parts.options import add_list_option
from common_parts.reference import print_machine
from everyday_parts import files, scripts
from everyday_parts.inputs import write_inputs
from everyday_parts.tables import TASKS
from everyday_parts.timing import RIVALS, Costs, time_tasks

SMALL_ROWS = 10_000
MEDIUM_ROWS = 1_200_000
WORST_DUCKDB_S_MIN = 0.2
PARTS = ("small", "tables", "three", "files", "scripts")


def measure_tables(folder: Path, names: Sequence[str], daemons: int) -> dict[str, float]:
    """Print the CPU seconds of each task with its wall seconds in brackets, and return ratios."""
    print(f"{'':24}" + "".join(f"{system:>17}" for system in ("peerdisco", *RIVALS)), flush=True)
    tasks = {}
    for name, costs in time_tasks(folder, names, daemons):
        tasks[name] = costs
        shown = (costs.get(system) for system in ("ours", *RIVALS))
        cells = (f"{cost.cpu_s:.3f} ({cost.wall_s:.3f})" if cost else "" for cost in shown)
        print(f"{name:24}" + "".join(f"{cell:>17}" for cell in cells), flush=True)
    return compute_ratios(tasks)


def compute_ratios(tasks: Mapping[str, Costs]) -> dict[str, float]:
    figures = {}
    for rival in ("duckdb", "polars"):
        pairs = {name: (task["ours"], task[rival]) for name, task in tasks.items() if rival in task}
        if not pairs:
            continue
        cpu = {name: ours.cpu_s / theirs.cpu_s for name, (ours, theirs) in pairs.items()}
        wall = [ours.wall_s / theirs.wall_s for ours, theirs in pairs.values()]
        figures[f"tables_x_{rival}"] = geometric_mean(cpu.values())
        figures[f"tables_x_{rival}_wall"] = geometric_mean(wall)
        long = [cpu[name] for name in pairs if tasks[name]["duckdb"].cpu_s >= WORST_DUCKDB_S_MIN]
        if long:
            figures[f"tables_worst_x_{rival}"] = max(long)
        if "frame" in cpu:
            figures[f"frame_x_{rival}"] = cpu["frame"]
    for name in sorted(name for name in tasks if name.startswith("column_function")):
        figures[f"{name}_x_pandas"] = tasks[name]["ours"].cpu_s / tasks[name]["limit"].cpu_s
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_list_option(parser, "--only", PARTS, "the parts to run")
    add_list_option(parser, "--tasks", TASKS, "the table tasks to run")
    parser.add_argument("--size", type=float, default=1.0, help="factor for the medium tables")
    options = parser.parse_args()
    figures = {"reference_s": print_machine()}
    medium_rows = int(MEDIUM_ROWS * options.size)
    setups = {
        "small": ("small_", SMALL_ROWS, 1),
        "tables": ("", medium_rows, 1),
        "three": ("three_", medium_rows, 3),
    }
    with TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        for part in filter(options.only.__contains__, setups):
            prefix, rows, daemons = setups[part]
            folder = Path(directory, str(rows))
            if not folder.exists():
                folder.mkdir()
                write_inputs(folder, rows)
            print(f"\n{rows:,} rows on {daemons} daemon(s), in CPU (wall) seconds")
            ratios = measure_tables(folder, options.tasks, daemons)
            figures |= {prefix + key: ratio for key, ratio in ratios.items()}
    for size in files.SCALES if "files" in options.only else ():
        print()
        figures |= files.measure(size)
    if "scripts" in options.only:
        print()
        figures |= scripts.measure()
    print(json.dumps({key: round(value, 2) for key, value in figures.items()}))


if __name__ == "__main__":
    main()

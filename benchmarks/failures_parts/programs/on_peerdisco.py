"""The failure benchmark's program, written for `peerdisco run`."""

import io
import sys

import program

from peerdisco import DDFS, Job
from peerdisco.util import kvgroup


def run_task(line, params):
    return program.run_task(*params, int(line))


def add_up(pairs, params):
    for key, values in kvgroup(sorted(pairs)):
        yield key, sum(values)


def main(folder):
    def run_job(job, seed):
        return (
            Job(f"job{job}")
            .run(
                input=[f"raw://{task}" for task in range(program.TASKS)],
                map=run_task,
                reduce=add_up,
                partitions=program.PARTITIONS,
                params=(folder, job, seed),
            )
            .result()
        )

    program.log_start(folder, program.PROGRAM)
    rows = program.run_jobs(run_job)
    DDFS().push("results", [(io.BytesIO("".join(rows).encode()), "rows")])
    print(program.LAST_LINE, flush=True)


if __name__ == "__main__":
    main(sys.argv[1])

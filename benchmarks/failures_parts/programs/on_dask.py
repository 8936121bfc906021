"""The failure benchmark's program, written for Dask."""

import sys
from functools import partial

import program
from distributed import Client


def main(folder, scheduler):
    program.log_start(folder, program.PROGRAM)
    client = Client(scheduler)
    if not program.has_begun(folder):
        client.wait_for_workers(program.MACHINES)
    # Keys are deterministic, so a resubmitted program reuses the futures that its predecessor held.
    held = []

    def run_job(job, seed):
        outputs = client.map(partial(program.run_task, folder, job, seed), range(program.TASKS))
        parts = range(program.PARTITIONS)
        sums = [client.submit(program.sum_partition, part, *outputs) for part in parts]
        held.extend([*outputs, *sums])
        return [pair for pairs in client.gather(sums) for pair in pairs]

    program.append_to_store(folder, program.run_jobs(run_job))
    program.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])

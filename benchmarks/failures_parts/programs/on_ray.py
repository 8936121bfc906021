"""The failure benchmark's program, written for Ray."""

import sys
import time

import program
import ray

POLL_S = 0.2
ALL_SLOTS = program.MACHINES * program.SLOTS


def main(folder, head):
    program.log_start(folder, program.PROGRAM)
    ray.init(head, log_to_driver=False)
    if not program.has_begun(folder):
        while ray.cluster_resources().get("CPU", 0) < ALL_SLOTS:
            time.sleep(POLL_S)
        # Worker processes exist only once they have run a task.
        warm_up = ray.remote(lambda: time.sleep(2))
        ray.get([warm_up.remote() for _ in range(2 * ALL_SLOTS)])
    remote = ray.remote(max_retries=-1)
    run_task = remote(program.run_task)
    sum_partition = remote(program.sum_partition)

    def run_job(job, seed):
        outputs = [run_task.remote(folder, job, seed, task) for task in range(program.TASKS)]
        sums = [sum_partition.remote(part, *outputs) for part in range(program.PARTITIONS)]
        return [pair for pairs in ray.get(sums) for pair in pairs]

    program.append_to_store(folder, program.run_jobs(run_job))
    program.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])

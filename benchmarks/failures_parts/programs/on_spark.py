"""The program on Spark standalone, in client mode."""

import json
import sys
import time
from contextlib import suppress
from functools import partial
from operator import add
from threading import Thread
from urllib.request import urlopen

from failures_parts import program
from pyspark import SparkContext

POLL_S = 0.2
REQUEST_S_MAX = 5
ALL_SLOTS = program.MACHINES * program.SLOTS


def kill_predecessors(master, own_id):
    """Free the cores of earlier attempts. A master does not notice that a driver is silent."""
    with suppress(OSError):
        with urlopen(f"http://{master}:8080/json/", timeout=REQUEST_S_MAX) as response:
            applications = json.load(response)["activeapps"]
        for application in applications:
            if application["id"] != own_id:
                form = f"id={application['id']}&terminate=true".encode()
                urlopen(f"http://{master}:8080/app/kill/", form, REQUEST_S_MAX).close()


def main(folder, *masters):
    program.log_start(folder, program.PROGRAM)
    context = SparkContext("spark://" + ",".join(f"{master}:7077" for master in masters), "bench")
    for master in masters:
        Thread(target=kill_predecessors, args=(master, context.applicationId), daemon=True).start()
    if not program.has_begun(folder):
        while context.defaultParallelism < ALL_SLOTS:
            time.sleep(POLL_S)
        # Start the Python workers, and load the classes of a shuffle.
        warm_up = context.parallelize(range(ALL_SLOTS), ALL_SLOTS)
        warm_up.map(lambda task: (time.sleep(2), 1)).reduceByKey(add).collect()

    def run_job(job, seed):
        tasks = context.parallelize(range(program.TASKS), program.TASKS)
        outputs = tasks.flatMap(partial(program.run_task, folder, job, seed))
        return outputs.reduceByKey(add, program.PARTITIONS).collect()

    program.append_to_store(folder, program.run_jobs(run_job))
    program.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])

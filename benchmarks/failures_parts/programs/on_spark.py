"""The failure benchmark's program, written for Spark standalone.

It runs in client mode, because Spark's `--supervise` does not support Python.
"""

import re
import sys
import time
from functools import partial
from operator import add
from threading import Thread
from urllib.parse import urlencode
from urllib.request import urlopen

import program
from pyspark import SparkContext

POLL_S = 0.2
REQUEST_S_MAX = 30
ALL_SLOTS = program.MACHINES * program.SLOTS


def kill_predecessors(master, own_id):
    """Kill earlier attempts of this program, to free the cores that they still hold.

    A Spark master does not notice by itself that a driver has stopped responding.

    This submits the forms of the web UI, which contain a token. The request fails on a lost master.
    """
    with urlopen(f"http://{master}:8080/", timeout=REQUEST_S_MAX) as response:
        page = response.read().decode()
    for form in re.findall(r'<form[^>]*"app/kill/".*?</form>', page, re.DOTALL):
        inputs = [dict(re.findall(r'(\w+)="([^"]*)"', tag)) for tag in form.split("<input")[1:]]
        fields = {
            attributes["name"]: attributes["value"] for attributes in inputs if "name" in attributes
        }
        if fields["id"] != own_id:
            body = urlencode(fields).encode()
            urlopen(f"http://{master}:8080/app/kill/", body, REQUEST_S_MAX).close()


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

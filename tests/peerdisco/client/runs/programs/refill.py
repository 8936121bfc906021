"""Deletes a tag if it exists, fills it again, and counts its words."""

import random
import sys
import tempfile
from dataclasses import dataclass

import crash_points  # noqa: F401

import peerdisco
from peerdisco.functions import sum_reduce


@dataclass
class Order:
    amount: int


def words(line, params):
    for word in line.split():
        yield word, 1


tag = sys.argv[1]
ddfs = peerdisco.DDFS()
if ddfs.exists(tag):
    ddfs.delete(tag)
with tempfile.NamedTemporaryFile("w", buffering=1) as file:
    file.write("to be or not to be\n")
    ddfs.chunk(tag, [file.name])
    job = peerdisco.Job("count").run(
        input=[f"tag://{tag}", file.name],
        map=words,
        reduce=sum_reduce,
        params=(peerdisco.run_time(), random.random()),
    )
print(sorted(job.result()))
job.purge()
print(sum(peerdisco.map(lambda order: 2 * order.amount, map(Order, range(2000)))))
print(len(ddfs.urls(tag)))

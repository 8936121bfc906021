"""Correct: a MapReduce job, whose records are saved to a file."""

import sys

import peerdisco
from peerdisco.functions import sum_reduce

job = peerdisco.Job("count").run(
    input=["tag://orders"],
    map=lambda line, params: [(field, 1) for field in line.strip().split(",")],
    reduce=sum_reduce,
)
job.result().save(f"{sys.argv[1]}/counts.csv")

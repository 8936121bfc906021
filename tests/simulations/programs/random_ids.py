"""Mistaken: the IDs differ in every run."""

import uuid

import peerdisco

peerdisco.read("tag://orders").map(lambda row: {**row, "id": uuid.uuid4().hex}).write(
    "tag://loaded"
)

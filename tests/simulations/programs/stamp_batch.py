"""Correct: a random ID comes from `once`, and the test ignores its column."""

import uuid

import peerdisco

batch = peerdisco.sql("$id", id=peerdisco.once(uuid.uuid4).hex)
peerdisco.read("tag://orders").with_columns(batch=batch).write("tag://loaded", mode="append")

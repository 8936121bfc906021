"""Mistaken: a restarted program computes another filter."""

from datetime import UTC, datetime

import peerdisco

orders = peerdisco.read("tag://orders")
orders.filter(f"created < timestamp '{datetime.now(UTC)}'").write("tag://loaded")

"""Print how many cores the tests should use: all that are allowed and have enough memory."""

from peerdisco.host.hardware.allowance import allowed_cores, allowed_memory

BYTES_PER_CORE = 2 << 30
CORES_MAX = 16
"""Each pytest worker collects all tests and starts its own clusters, so more would not help."""

if __name__ == "__main__":
    print(max(1, min(allowed_cores(), allowed_memory() // BYTES_PER_CORE, CORES_MAX)))

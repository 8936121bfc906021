"""The parts of a `Job`: planning and packing it, waiting for it, and reading its records."""

"""The parts of one simulated run: its schedule, daemons, faults and clients."""

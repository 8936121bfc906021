"""Errors of the simulator itself, as opposed to failures of the simulated cluster.

Pure: it does no I/O and reads no clock.
"""


class EscapedSimulation(RuntimeError):
    """Raised when simulated code uses something that is not simulated, such as a thread.

    The attempt is also recorded as a failure of the run, because the calling code may swallow the
    exception. Nothing outside the simulation was touched.
    """


class Deadlock(RuntimeError):
    """Raised when the simulation waits for something that no remaining event can complete."""

"""A parameter sweep: find the angle at which a ball flies furthest, for several amounts of drag.

Each throw is one call of a plain function, and the results come back in the order of the items.
"""

from itertools import product
from math import cos, hypot, radians, sin

import peerdisco

DRAGS = (0.0, 0.01, 0.1)
ANGLES = range(20, 61)
SPEED = 30.0
GRAVITY = 9.81
STEP_S = 0.001


def distance(drag: float, angle: int) -> float:
    """Simulate one throw in small time steps, and return its distance in metres."""
    x = 0.0
    y = 0.0
    vx = SPEED * cos(radians(angle))
    vy = SPEED * sin(radians(angle))
    while y >= 0:
        slowed = 1 - drag * hypot(vx, vy) * STEP_S
        vx, vy = vx * slowed, vy * slowed - GRAVITY * STEP_S
        x, y = x + vx * STEP_S, y + vy * STEP_S
    return x


if __name__ == "__main__":
    drags, angles = zip(*product(DRAGS, ANGLES), strict=True)
    distances = peerdisco.map(distance, drags, angles, name="sweep")
    throws = list(zip(distances, drags, angles, strict=True))
    distances.purge()
    for drag in DRAGS:
        metres, _, angle = max(throw for throw in throws if throw[1] == drag)
        print(f"drag {drag}: {metres:.1f} m at {angle} degrees")

"""A parameter sweep: find the angle at which a ball flies furthest, for several amounts of drag.

Each throw is one call of a plain function, and the results come back in the order of the items.
"""

from itertools import product
from math import cos, hypot, radians, sin

import peerdisco

DRAGS = (0.0, 0.01, 0.1)
ANGLES = range(20, 61)
SPEED, GRAVITY, STEP_S = 30.0, 9.81, 0.001


def distance(drag: float, angle: int) -> float:
    x, y, vx, vy = 0.0, 0.0, SPEED * cos(radians(angle)), SPEED * sin(radians(angle))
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

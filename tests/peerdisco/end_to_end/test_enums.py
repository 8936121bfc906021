"""A program's Enums are on the nodes what they are in plain Python, and come back as themselves."""

import dataclasses
import enum

import peerdisco


def test_members_keep_their_aliases_attributes_and_overrides(cluster):
    class Color(str, enum.Enum):  # noqa: UP042 - its metaclass would set another `__str__`
        RED = CRIMSON = "r"
        __str__ = str.__str__

    class Right(enum.IntFlag):
        NONE, READ, WRITE, BOTH = range(4)

    class Planet(enum.Enum):
        EARTH, MARS = (6, 1), (3, 2)

        def __init__(self, radius, _moons):
            self.radius = radius

    class Axis(bytes, enum.Enum):
        Y = 3

        def __new__(cls, value):
            member = bytes.__new__(cls, [value])
            member._value_ = value
            return member

    class Animal(dataclasses.make_dataclass("Body", ["size", "legs"]), enum.Enum):
        BEE = "small", 6

    Planet.EARTH.neighbour = Planet.MARS
    members = [Color.CRIMSON, Right.NONE, Right.BOTH, Planet.MARS, Axis.Y, Animal.BEE]

    def seen():
        names = [*Color.__members__, *Right.__members__, (Right.READ | Right.WRITE).name]
        mixed_in = [str(Color.RED), Axis.Y.hex(), Axis.Y.value, Animal.BEE.legs]
        return [*names, *mixed_in, Planet.EARTH.neighbour.radius]

    assert [(one, seen()) for one in members] == list(
        peerdisco.map(lambda one: (one, seen()), members, peer=cluster)
    )
    job = peerdisco.Job("enums", cluster).run(
        input=["raw://a"],
        map=lambda *_: enumerate(members),
        reduce=lambda records, _: ((key, (one, seen())) for key, one in records),
    )
    found = dict(peerdisco.result_iterator(job.wait(), trusted=True))
    assert {key: (one, seen()) for key, one in enumerate(members)} == found


def test_a_changed_attribute_of_a_member_reaches_calls_and_the_cache(cluster):
    planet = enum.Enum("planet", "EARTH")
    with peerdisco.Executor(peer=cluster) as executor:
        for planet.EARTH.moons in (1, 2):
            job = peerdisco.Job("moons", cluster).run(
                input=["raw://a"], map=lambda *_: [(0, planet.EARTH.moons)], cache=True
            )
            assert [(0, planet.EARTH.moons)] == list(peerdisco.result_iterator(job.wait()))
            assert planet.EARTH.moons == executor.submit(lambda: planet.EARTH.moons).result()
            assert planet.EARTH.moons == executor.submit(getattr, planet.EARTH, "moons").result()

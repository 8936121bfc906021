"""A program's Enums are on the nodes what they are in plain Python, and come back as themselves."""

import dataclasses
import enum
import itertools
import sys
import sysconfig
import threading
import types

import pytest
import yarl

import peerdisco

pytestmark = pytest.mark.ci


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


@pytest.mark.quick
def test_members_keep_values_and_attributes_that_only_programs_can_send(cluster):
    lock = threading.Lock()

    class Step(enum.Enum):
        ADD = enum.member(lambda n: n + 1)

        def guard(self):
            return lock

    class Cents(enum.Enum):
        ONE = 1
        value = property(lambda self: self._value_ * 100)

    class Named(dataclasses.make_dataclass("Label", ["text"]), enum.Enum):
        pass

    Step.ADD.then, Step.ADD.thread = Step.ADD, threading.Thread()

    def seen(_):
        return Step.ADD.then.value(1), Cents.ONE.value, Named("Local", {"A": "a"}).A.text

    assert [(2, 100, "a")] == list(peerdisco.map(seen, [0], peer=cluster))


def test_reading_members_leaves_their_class_as_it_is(cluster):
    class Planet(enum.Enum):
        EARTH = 1

        def moons(self):
            return moons

    moons = 1
    job = peerdisco.Job("read", cluster).run(input=["raw://a"], map=lambda *_: [(0, Planet.EARTH)])
    assert [(0, Planet.EARTH)] == list(peerdisco.result_iterator(job.wait(), trusted=True))
    moons = 2
    assert 2 == Planet.EARTH.moons()


def test_many_members_with_attributes_are_pickled_only_a_few_times(cluster):
    land, pickled = enum.Enum("land", [f"L{n}" for n in range(250)]), itertools.count()

    class Border:
        def __reduce__(self):
            next(pickled)
            return str, ("border",)

    land.border = Border()
    for one in land:
        one.size, one.neighbour = one.value, land.L1
    assert [2] == list(peerdisco.map(lambda _: land.L7.neighbour.size, [0], peer=cluster))
    assert next(pickled) < 50


def test_attributes_that_cannot_arrive_fail_only_the_calls_that_use_them(cluster):
    class Refusal(Exception):
        def __init__(self, status, text):
            super().__init__(f"{status} {text}")

    class Status(enum.Enum):
        GONE = 410

    class Twin(enum.Enum):
        A, B = (1, "a"), (1, "b")

        def __init__(self, value, text):
            self._value_, self.text = value, text

    Status.GONE.error = Refusal(410, "gone")
    assert [410] == list(peerdisco.map(lambda one: one.value, [Status.GONE], peer=cluster))
    if Twin.A is not Twin.B:  # later versions of Python make one an alias
        with pytest.raises(AttributeError, match="text"):
            list(peerdisco.map(lambda _: Twin.A.text, [0], peer=cluster))


@pytest.mark.quick
def test_attributes_that_nodes_cannot_load_fail_only_where_they_are_used(cluster, monkeypatch):
    library = types.ModuleType("only_on_the_client")
    library.__file__ = f"{sysconfig.get_path('purelib')}/{library.__name__}.py"
    library.Codec = type("Codec", (), {"__module__": library.__name__, "level": 1})
    monkeypatch.setitem(sys.modules, library.__name__, library)

    class Town:
        def __init__(self, name):
            self.name = name
            self.reaches = {self}

        def __hash__(self):
            return hash(self.name)

    class Connection:
        def __reduce__(self):
            return open, ("/no/such/file",)

    class Kind(enum.Enum):
        A = 1

    Kind.A.codec, Kind.A.classes = library.Codec(), [library.Codec]
    Kind.A.make = lambda: library.Codec().level
    Kind.A.town, Kind.A.connection = Town("Oslo"), Connection()
    Kind.A.url = url = yarl.URL("/path")

    def seen(member):
        return member.value, member.url.path, Kind.A.url is url

    expected = (1, "/path", True)
    assert [expected] * 3 == list(peerdisco.map(lambda _: seen(Kind.A), range(3), peer=cluster))
    assert [Kind.A] == list(peerdisco.map(lambda one: one, [Kind.A], peer=cluster))
    job = peerdisco.Job("unused", cluster).run(
        input=["raw://a"], map=lambda *_: [(Kind.A, seen(Kind.A))], cache=True
    )
    assert [(Kind.A, expected)] == list(peerdisco.result_iterator(job.wait(), trusted=True))
    with pytest.raises(RuntimeError, match="No module named 'only_on_the_client'"):
        list(peerdisco.map(lambda one: one.codec.level, [Kind.A], peer=cluster, retries=0))

"""Records with the bytecode of another Python. `tests/released` uses real interpreters for this."""

import dataclasses
import dis
import io
import sys
from types import CodeType, ModuleType

import pytest

from peerdisco.program import class_ids, enums
from peerdisco.program.stored_code import ForeignCode

pytestmark = pytest.mark.quick

RESUME_OF_3_11 = 151


def pickle_as_another_python(value):
    def reduce_code(code):
        make, arguments = enums.Pickler.dispatch_table[CodeType](code)
        instructions = code.co_code.replace(bytes([dis.opmap["RESUME"]]), bytes([RESUME_OF_3_11]))
        return make, (*arguments[:6], instructions, *arguments[7:])

    class Pickler(enums.Pickler):
        def reducer_override(self, value):
            return (
                reduce_code(value) if type(value) is CodeType else super().reducer_override(value)
            )

    Pickler(file := io.BytesIO(), 5).dump(value)
    return file.getvalue()


def define_line(offset):
    @dataclasses.dataclass
    class Line:
        slope: int
        extra: object = None

        def at(self, x):
            return self.slope * x + offset

    Line.__module__ = "stored_program"
    return Line


@pytest.fixture
def program(monkeypatch):
    monkeypatch.setitem(sys.modules, "stored_program", module := ModuleType("stored_program"))
    return module


def test_an_instance_needs_and_uses_the_class_of_the_reader(program):
    data = pickle_as_another_python([define_line(0)(2)])
    with pytest.raises(ForeignCode, match="define or import those classes"):
        class_ids.loads(data)
    program.Line = define_line(1)
    assert [line.at(10) for line in class_ids.loads(data)] == [21]


def test_a_function_is_refused_even_if_a_skipped_class_has_it_too(program):
    stored, program.Line = define_line(0), define_line(1)
    for value in (lambda: 1, stored(2, extra=lambda: 1), [stored(2), stored.at]):
        with pytest.raises(ForeignCode):
            class_ids.loads(pickle_as_another_python(value))

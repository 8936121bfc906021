"""A build is named by its code, and by nothing else."""

import pytest

from peerdisco.host import own_build as module

pytestmark = pytest.mark.ci


def test_only_a_change_of_the_code_makes_another_build(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "PACKAGES", ("tiny_build",))

    def build_with(place, files):
        for name, text in {"__init__.py": "", "a/b.py": "x = 1", **files}.items():
            (path := tmp_path / place / "tiny_build" / name).parent.mkdir(
                parents=True, exist_ok=True
            )
            path.write_text(text)
        monkeypatch.syspath_prepend(tmp_path / place)
        return module.own_build.__wrapped__()

    first = build_with("first", {})
    left_by_tools = ("loops.so", "missing.txt", "__pycache__/b.pyc", ".#b.py", "a/b.py~")
    assert first == build_with("elsewhere", dict.fromkeys(left_by_tools, "x"))
    changes = ({"a/b.py": "x = 2"}, {"a/c.py": ""}, {"loops.c": "x"}, {"page.html": "x"})
    assert 5 == len({first, *(build_with(str(n), one) for n, one in enumerate(changes))})

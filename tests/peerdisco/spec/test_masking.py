"""Secrets are hidden however programs commonly print them."""

import json
import pickle
import reprlib
from urllib.parse import quote

import pytest

from peerdisco.spec.reports.masking import Mask

pytestmark = pytest.mark.quick

KEY = "sk-QQQQ/ZZZZ+üXXXX'\"YYYYWWWWVVVVJJJJ"


@pytest.mark.parametrize(
    "printed", [KEY, repr(KEY), json.dumps(KEY), quote(KEY, safe=""), KEY[:20], reprlib.repr(KEY)]
)
def test_a_value_is_masked_also_if_it_is_escaped_or_cut(printed):
    masked = Mask([KEY]).apply(f"before {printed} after")
    assert masked.islower()
    assert ("before", "after") == (masked[:6], masked[-5:])


def test_the_password_of_a_url_and_each_line_of_a_key_are_masked():
    mask = Mask(["postgres://ada:hun%20ter2@db/shop", "first line of it\nmiddle line of it\n}"])
    assert ("wrong: ********", "*" * 17, "}") == mask.apply(
        ("wrong: hun ter2", "middle line of it", "}")
    )


def test_a_masked_pickle_can_be_loaded():
    masked = Mask(["hunter2"]).apply(pickle.dumps(KeyError("hunter2", 401)))
    assert ("*******", 401) == pickle.loads(masked).args


def test_a_long_field_of_a_json_secret_is_masked():
    mask = Mask([json.dumps({"type": "user", "key": "first line of it\nsecond line of it"})])
    assert f"user {'*' * 17}" == mask.apply("user second line of it")

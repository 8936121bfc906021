"""A job that earlier releases would run differently needs the nodes of this one."""

import pytest

pytestmark = pytest.mark.ci


def with_option(file, size, url, params, limit=1):
    return file

"""Which documents count as the same version."""

import pytest

from peerdisco.spec.input_versions import version_of_document

pytestmark = pytest.mark.ci


def version(query):
    return version_of_document(f"http://files.test/get?{query}", {"ETag": '"1"'}.get, 10)


def test_the_same_etag_with_a_different_query_string_is_a_different_version():
    assert version("id=1") == version("id=1") != version("id=2")


@pytest.mark.parametrize("name", ["sig", "Signature", "X-Amz-Signature", "X-Goog-Signature"])
def test_a_signed_query_string_does_not_affect_the_version(name):
    assert version(f"Expires=1&{name}=a") == version(f"Expires=2&{name}=b") != ""

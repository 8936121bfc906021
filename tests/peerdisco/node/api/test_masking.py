"""The credentials of URLs in texts about a job."""

import pytest

from peerdisco.node.api.masking import mask_credentials
from peerdisco.spec.reports.masking import Mask

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("cannot read http://ann:p@ss@h/a: 403", "cannot read http://***@h/a: 403"),
        ("https://token@h:8/a or ftp://ann:7@h/b", "https://***@h:8/a or ftp://***@h/b"),
        ("s3://key:se/cr+et@bucket/a", "s3://***@bucket/a"),
        ("zip://a.csv::https://ann:p@h/a.zip", "zip://a.csv::https://***@h/a.zip"),
        ("a reason that is cut at http://ann:sesa", "a reason that is cut at http://***"),
        ("(in https://h/a?page=2&sig=a/b%3D): 403", "(in https://h/a?page=2&sig=***): 403"),
        ("with url: /a?t=0123456789abcdef&API_KEY=1", "with url: /a?t=***&API_KEY=***"),
        ("https://h?MDEyMzQ1Njc4OWFiY2RlZg==", "https://h?***"),
    ],
)
def test_credentials_are_masked(text, shown):
    assert shown == mask_credentials(text)


@pytest.mark.parametrize(
    "text",
    [
        "https://h/weather?city=Oslo&day=2026-01-02",
        "http://h:8989/jobs/a@1:2 and http://[::1]:80/a@b and http://h:80",
        "tag://disco:results:count@706:1:2",
        "job://digest@node/count@706:1:2/0/1/2",
        "ddfs://shop:sales",
        "raw://ann@example.org",
        "file:///mail/ann@example.org s3://logs/2026-0?.gz",
        "which key? key=value",
    ],
)
def test_text_without_credentials_is_unchanged(text):
    assert text == mask_credentials(text)


def test_a_login_is_masked_although_a_secret_has_hidden_the_scheme_of_its_url():
    printed = Mask(["postgresql://ana:first-password@db"]).apply("postgresql://ben:other@db/shop")
    assert mask_credentials(printed) == "*" * 16 + "@db/shop"

"""URLs with several hosts, and the reasons for which a URL is refused."""

import pytest

from peerdisco import BadQuery
from peerdisco.dataset.databases.address import DatabaseUnavailable
from tests.peerdisco.dataset.databases.inline import read, rows_of
from tests.postgres import PASSWORD

pytestmark = [pytest.mark.ci, pytest.mark.slow]


def connect(url, *, needs_primary=True):
    from peerdisco.dataset.databases.postgres.connecting import connect

    connect(url, needs_primary=needs_primary).close()


@pytest.mark.parametrize("is_primary_first", [True, False])
def test_a_url_whose_primary_is_down_is_retried(database, tmp_path, is_primary_first):
    # Nothing listens in the empty folder, and a read-only session stands for a standby.
    hosts = [str(tmp_path), "127.0.0.1"][:: 1 if is_primary_first else -1]
    url = f"postgresql://team:{PASSWORD}@/postgres?host={','.join(hosts)}&port={database.port}"
    with_standby = f"{url}&options=-cdefault_transaction_read_only%3Don"
    connect(url)
    connect(with_standby, needs_primary=False)
    for outage in (with_standby, with_standby.replace(str(tmp_path), "127.0.0.1")):
        with pytest.raises(DatabaseUnavailable):
            connect(outage)


def test_a_wrong_password_for_all_hosts_is_not_retried(database):
    url = f"postgresql://team:wrong@/postgres?host=127.0.0.1,127.0.0.1&port={database.port}"
    with pytest.raises(BadQuery, match="password authentication failed"):
        connect(url)


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("postgresql://ada:hunter2@127.0.0.1/shop?connection_limit=2", "connection_limit"),
        ("postgresql://127.0.0.1/shop?schema=a&password=hunter2", "schema"),
        ("postgresql://ada:hunter2@[::1/shop", "IPv6"),
        ("postgresql://127.0.0.1/shop?password=a&hunter2=b", "percent-encode"),
        ("postgresql://ada:a/b?hunter2=c@127.0.0.1/shop", "percent-encode"),
        ("postgresql://ada:%hunter2@127.0.0.1/shop", "percent-encode"),
        ("postgresql://ada:one@hunter2@127.0.0.1/shop", "percent-encode"),
        ("postgresql://ada:one/hunter2@127.0.0.1/shop", "percent-encode"),
    ],
)
def test_an_invalid_url_gives_the_reason_but_not_the_password(server, url, reason):
    with pytest.raises(BadQuery, match=reason) as refusal:
        connect(url)
    assert "hunter2" not in str(refusal.value)


def test_a_statement_may_begin_with_a_link_in_a_comment(database):
    assert rows_of(read("--https://example.com/report\nselect 1 as value")) == [1]


@pytest.mark.parametrize(
    "refusal",
    [
        "server login has been failing, try again later (server_login_retry)",
        "client_login_timeout (server down)",
        "query_wait_timeout",
    ],
)
def test_a_restart_behind_a_pooler_is_retried(database, monkeypatch, refusal):
    import psycopg

    def refuse(*_, **__):
        raise psycopg.OperationalError(f"connection failed: FATAL:  {refusal}")

    with monkeypatch.context() as patch:
        patch.setattr(psycopg, "connect", refuse)
        with pytest.raises(DatabaseUnavailable):
            connect(f"postgresql://team@127.0.0.1:{database.port}/postgres")

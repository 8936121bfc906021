"""Which backup replaces which: never across clusters, by a clock, or with much less in it."""

import tempfile

import pytest

from peerdisco import Backups, BadInput
from peerdisco.client.backup.blob_files import blob_path
from peerdisco.client.backup.folders import BackupTarget
from peerdisco.client.backup.history import BackupHistory
from peerdisco.client.backup.manifests import Backup, ManifestWriter, SavedTag
from peerdisco_dht.blobs.identity import chunk_list_of

pytestmark = pytest.mark.quick


@pytest.fixture
def backups(tmp_path, monkeypatch):
    monkeypatch.setenv("PEERDISCO", "not an address")  # no cluster is this program's own
    return Backups(tmp_path)


@pytest.fixture
def make(tmp_path):
    """A backup on a day of the clock; without a cluster, as release 0.3.0 has made it."""

    def made(day, cluster, about=(), **tags):
        target = BackupTarget(tmp_path)
        with tempfile.TemporaryFile() as spool:
            manifest = ManifestWriter(spool)
            for name, content in tags.items():
                blob, size = chunk_list_of(content).id, len(content)
                target.write(blob_path(blob, size), [content])
                urls = ((f"blob:{blob}",),)
                manifest.add(SavedTag(name=name, version=1, urls=urls, blobs={blob: size}))
            backup = Backup(
                id=f"202601{day:02}T000000.000Z-0000",
                tags=len(tags),
                bytes=sum(map(len, tags.values())),
                cluster=cluster,
                order=BackupHistory(target).next_order() if cluster else None,
                **dict(about),
            )
            manifest.write(target, backup)
        return backup.id

    return made


def test_only_the_owner_can_read_a_backup_in_a_shared_folder(tmp_path, make):
    tmp_path.chmod(0o755)
    (tmp_path / "blobs").mkdir()
    (tmp_path / "blobs").chmod(0o755)
    make(1, "aa", a=b"1")
    assert {path.stat().st_mode & 0o077 for path in tmp_path.rglob("*")} == {0}
    assert tmp_path.stat().st_mode & 0o077 == 0o055


def test_backups_are_ordered_by_creation_despite_wrong_clocks(backups, make):
    made = [make(20, "", a=b"1"), make(9, "aa", a=b"1"), make(5, "aa", a=b"2")]
    assert made == [one.id for one in backups.list()]
    assert made[2] == backups.verify().backup
    assert [made[1]] == backups.prune(keep=1).removed


def test_pruning_backups_of_several_clusters_needs_a_cluster_id(backups, make):
    ours, theirs = [make(1, "aa", a=b"1"), make(2, "aa", a=b"2")], [make(3, "bb", a=b"3")]
    theirs.append(make(4, "bb", a=b"4"))
    with pytest.raises(BadInput, match="clusters aa, bb: name one with --cluster"):
        backups.prune(keep=1)
    with pytest.raises(BadInput, match="no cluster whose id begins with 'c'"):
        backups.prune(keep=1, cluster="c")
    pruned = backups.prune(keep=1, cluster="a")
    assert (ours[:1], theirs) == (pruned.removed, pruned.others)
    assert ours[1] == backups.verify(cluster="aa").backup


@pytest.mark.parametrize("small", [{"a": b"1234"}, {"a": b"", "b": b"", "c": b"1"}])
def test_a_much_smaller_backup_does_not_displace_the_last_full_one(backups, make, small):
    full = [make(day, "aa", a=b"1", b=b"2", c=b"3") for day in (1, 2)]
    later = [make(day, "aa", **small) for day in (3, 4)]
    with pytest.warns(UserWarning, match=f"{full[1]} .* stays"):
        assert [full[0], later[0]] == backups.prune(keep=1).removed
    with pytest.warns(UserWarning, match=f"much smaller than {full[1]}"):
        backups.verify()
    assert [full[1]] == backups.prune(full[1]).removed


@pytest.mark.parametrize("cluster", ["aa", ""])
def test_backups_without_a_cluster_id_are_pruned_only_if_their_data_matches(backups, make, cluster):
    ours = [make(day, "", a=b"1", b=b"2", c=b"3") for day in (1, 2)]
    theirs = [make(day, "", a=b"7", b=b"8", c=b"3") for day in (3, 4)]
    make(5, cluster, a=b"1", b=b"2", c=b"4")
    pruned, gone = backups.prune(keep=1), 1 if cluster else 2
    assert (ours[:gone], ours[gone:] + theirs) == (pruned.removed, pruned.others)
    assert 3 == backups.verify(theirs[0]).tags


def test_prune_keeps_the_last_full_backup_despite_newer_incomplete_ones(backups, make):
    full = make(1, "aa", a=b"1", b=b"2", c=b"3")
    make(2, "aa", {"problems": {"c": "protected"}}, a=b"1", b=b"2")
    make(3, "aa", a=b"1")
    with pytest.warns(UserWarning, match=f"{full} .* stays"):
        assert [] == backups.prune(keep=2).removed


def test_verifying_a_partial_backup_warns_and_names_the_older_full_one(backups, make):
    full = make(1, "", a=b"1", b=b"2")
    make(2, "aa", {"patterns": ("a",)}, a=b"1")
    with pytest.warns(UserWarning, match=f"has only a; .* such as {full}"):
        backups.verify()


def test_prune_and_restore_refuse_the_backups_of_another_cluster(backups, make, monkeypatch):
    monkeypatch.setattr("peerdisco.client.backup.backups._files", lambda _: None)
    monkeypatch.setattr("peerdisco.client.backup.backups._id_of", lambda _: "bb")
    ours = make(1, "", b=b"0")
    make(2, "aa", a=b"1")
    make(3, "aa", a=b"2")
    with pytest.raises(BadInput, match="to prune them, pass --cluster aa"):
        backups.prune(keep=1)
    with pytest.raises(BadInput, match=f"another cluster, and {ours} may belong to this cluster"):
        backups.restore(overwrite=True)

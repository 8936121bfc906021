"""`make test-cloud`: the setup with two programs that Ubuntu uses, from Debian's packages.

The packages are only unpacked, so the programs do not affect this machine.
"""

import shutil
import subprocess

import pytest

from tests.deploy.private_network import SCRIPT, boot, is_running, private_network

pytestmark = pytest.mark.timeout(900)

NEEDRESTART = ("needrestart", "libintl-perl", "libproc-processtable-perl")
NEEDRESTART += ("libsort-naturally-perl", "libterm-readkey-perl", "libmodule-find-perl")
SHOW_DECISIONS = r"""
for my $unit (qw(peerdisco.service peerdisco-search.service dbus.service)) {
    my ($rule) = grep { $unit =~ /$_/ } keys %{$nrconf{override_rc}};
    print $unit, "=", (defined $rule ? $nrconf{override_rc}{$rule} : 1), "\n";
}
exit;
"""
"""needrestart reads this file last. It prints what it would restart, and ends before any scan."""
MOCK_VOLUME = """
find_volume() { device=/srv/disk; }
read_volume_tag() { case $1 in TYPE) echo ext4;; LABEL) echo peerdisco;; *) echo 1234;; esac; }
mount() { true; }
set_up() {"""


@pytest.fixture
def cloud(tmp_path):
    with private_network(tmp_path) as made:
        yield made


def unpack(host, *packages):
    """Unpack Debian packages into the host's /srv/debian, and return that folder."""
    (folder := host.folder / "debian").mkdir()
    subprocess.run(["apt-get", "download", "-qq", *packages], cwd=folder, check=True)
    for file in folder.glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", file, folder], check=True)
    return folder


def use_rust_utilities(host):
    for program in (unpack(host, "rust-coreutils") / "usr/lib/cargo/bin/coreutils").iterdir():
        (host.folder / "bin" / program.name).symlink_to("/srv/debian/usr/bin/coreutils")


def test_a_second_boot_finishes_a_failed_setup_with_the_rust_utilities(cloud):
    settings = {"secret": "ab" * 32, "seeds": "node1,node2"}
    first = cloud.add_host(**settings, volume="/dev/sdb", options="--slots many")
    second = cloud.add_host(**settings)
    use_rust_utilities(first)
    script = first.folder / SCRIPT.lstrip("/")
    text = script.read_text().replace("set_up() {", MOCK_VOLUME)
    script.write_text(text.replace("ATTEMPTS_MAX=10", "ATTEMPTS_MAX=2"))
    assert "the step start_node has failed" in boot(first, check=False).stderr

    first.run("sed", "-i", "s/many/1/", "/etc/peerdisco/first-boot.conf")
    second.start("bash", SCRIPT)
    boot(first)
    assert is_running(first)
    assert "600 peerdisco\n" == first.run("stat", "-c%a %U", "/etc/peerdisco/secret").stdout
    override = first.folder / "etc/systemd/system/peerdisco.service.d/volume.conf"
    assert "AssertPathIsMountPoint=/var/lib/peerdisco" in override.read_text()
    assert 1 == (first.folder / "etc/fstab").read_text().count("UUID=1234")


def test_needrestart_spares_a_deployed_node_until_it_is_removed(cloud):
    host = cloud.add_host(join="later")
    (host.folder / "etc/peerdisco/first-boot.conf").unlink()
    folder = unpack(host, *NEEDRESTART)
    shutil.copytree(folder / "etc/needrestart", host.folder / "etc/needrestart")
    (host.folder / "etc/needrestart/conf.d/zz.conf").write_text(SHOW_DECISIONS)
    libraries = [folder / "usr/share/perl5", *folder.glob("usr/lib/*/perl5/*")]
    path = ":".join(f"/srv/{library.relative_to(host.folder)}" for library in libraries)

    def list_restarted():
        done = host.run("perl", "/srv/debian/usr/sbin/needrestart", "-r", "l", PERL5LIB=path)
        return [line.removesuffix("=1") for line in done.stdout.split() if line.endswith("=1")]

    assert ["peerdisco.service", "peerdisco-search.service"] == list_restarted()
    cloud.peerdisco("deploy", f"root@{host.public}", "--extras", "none")
    assert ["peerdisco-search.service"] == list_restarted()
    cloud.peerdisco("deploy", f"root@{host.public}", "--remove", "--force")
    assert ["peerdisco.service", "peerdisco-search.service"] == list_restarted()

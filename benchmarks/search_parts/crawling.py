"""Serves Debian's documentation packages on loopback, and crawls them with `wget`."""

import re
import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import quote

PACKAGES = ("linux-doc", "postgresql-doc", "python3-doc", "python-django-doc")
ARCHIVE_SIZE = "2M"


class _QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


def unpack_documentation(site: Path) -> Path:
    """Download the packages and unpack them into `site`, without installing them."""
    site.mkdir()
    # Most of these packages only depend on one whose name contains the current version.
    dependencies = subprocess.check_output(["apt-cache", "depends", *PACKAGES], text=True)
    versioned = re.findall(r"Depends: (\S+-doc\S*)", dependencies)
    subprocess.run(["apt-get", "download", "-qq", *PACKAGES, *versioned], cwd=site, check=True)
    for package in site.glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, site], check=True)
    return site


def crawl(site: Path, folder: Path, fraction: float) -> tuple[list[str], float]:
    """Crawl a fraction of the HTML files, and return the archives and the megabytes of HTML."""
    pages = sorted(path for path in site.rglob("*.html") if not path.is_symlink())
    pages = pages[:: round(1 / fraction)]
    folder.mkdir()
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(_QuietHandler, directory=site)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"http://127.0.0.1:{server.server_port}"
        urls = "".join(f"{address}/{quote(str(page.relative_to(site)))}\n" for page in pages)
        command = ["wget", "--quiet", "--no-proxy", "--input-file=-", "--output-document=last"]
        command += ["--warc-file=pages", f"--warc-max-size={ARCHIVE_SIZE}"]
        subprocess.run(command, input=urls, text=True, cwd=folder, check=True)
        server.shutdown()
    megabytes = sum(page.stat().st_size for page in pages) / 1e6
    print(f"Crawled {len(pages):,} pages with {megabytes:.0f} MB of HTML.", flush=True)
    return sorted(map(str, folder.glob("*.warc.gz"))), megabytes

"""Builds the files through which Linux reports control groups."""

MIB = 1 << 20


def machine(root, groups, files):
    """A root directory: `/proc/self/cgroup`, and files below `/sys/fs/cgroup`."""
    (root / "proc/self").mkdir(parents=True)
    (root / "proc/self/cgroup").write_text(groups)
    for name, text in files.items():
        path = root / "sys/fs/cgroup" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
    return root

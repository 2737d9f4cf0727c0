"""Makes random calls in the current directory, and prints their results and the final tree.

Usage: random_calls.py SEED CALLS. Equal trees and seeds give equal output on any POSIX file system.
"""

import ctypes
import errno
import mmap
import os
import random
import stat
import sys
import zlib

AT_FDCWD, RENAME_NOREPLACE, RENAME_EXCHANGE = -100, 1, 2
CREATE_NEW, OVERWRITE = os.O_CREAT | os.O_EXCL, os.O_CREAT | os.O_TRUNC
OPEN_FILES_MAX = 6
libc = ctypes.CDLL(None, use_errno=True)
rng = random.Random(int(sys.argv[1]))
open_files = []


def walk(directory="."):
    for entry in sorted(os.scandir(directory), key=lambda entry: entry.name):
        yield entry
        if entry.is_dir(follow_symlinks=False):
            yield from walk(entry.path)


def existing(kind=lambda mode: True):
    paths = [entry.path for entry in walk() if kind(entry.stat(follow_symlinks=False).st_mode)]
    return rng.choice(paths or ["missing"])


def file():
    return existing(stat.S_ISREG)


def directory():
    return existing(stat.S_ISDIR)


def name():
    """A path that may or may not exist."""
    return os.path.join(rng.choice([".", directory(), directory()]), rng.choice("abcde"))


def data():
    return rng.randbytes(rng.choice([1, 10, 5000]))


def rename(old, new, flags):
    if libc.renameat2(AT_FDCWD, old.encode(), AT_FDCWD, new.encode(), flags):
        raise OSError(ctypes.get_errno(), "renameat2")


def write(path, flags, mode, content):
    fd = os.open(path, os.O_WRONLY | os.O_NOFOLLOW | flags, mode)
    os.write(fd, content)
    os.close(fd)


def checksum(path):
    with open(path, "rb") as opened:
        return zlib.crc32(opened.read())


def keep_open(path, flags):
    open_files.append(os.open(path, flags))
    if len(open_files) > OPEN_FILES_MAX:
        os.close(open_files.pop(0))


def open_file():
    return rng.randrange(len(open_files)) if open_files else None


def read_open(index):
    if index is not None:
        found = os.fstat(open_files[index])
        return found.st_size, found.st_nlink, zlib.crc32(os.pread(open_files[index], 1 << 20, 0))


def write_open(index, offset, content):
    if index is not None:
        return os.pwrite(open_files[index], content, offset)


def write_mapped(index, byte):
    if index is not None and os.fstat(open_files[index]).st_size:
        with mmap.mmap(open_files[index], 0) as mapping:
            mapping[-1] = byte


def remove_tree(path):
    for entry in reversed(list(walk(path))):
        (os.rmdir if entry.is_dir(follow_symlinks=False) else os.unlink)(entry.path)
    os.rmdir(path)


def file_mode_change():
    # The commit is refused if such a file has new data; the guide states this limit.
    path = file()
    is_fixed = path != "missing" and os.stat(path).st_ino in read_only_and_linked
    return path, pick(0o444, 0o555) if is_fixed else pick(0o644, 0o755, 0o600, 0o444)


def pick(*choices):
    return rng.choice(choices)


# The weight of each call, and a function that chooses its arguments.
CALLS = [
    (8, os.mkdir, lambda: (name(), pick(0o755, 0o755, 0o700, 0o555))),
    (8, write, lambda: (name(), pick(CREATE_NEW, OVERWRITE), pick(0o644, 0o444), data())),
    (4, write, lambda: (file(), pick(0, os.O_APPEND, os.O_TRUNC), 0, data())),
    (8, rename, lambda: (directory(), name(), pick(0, 0, RENAME_NOREPLACE))),
    (5, rename, lambda: (existing(), name(), pick(0, 0, RENAME_NOREPLACE))),
    (4, rename, lambda: (existing(), existing(), pick(0, RENAME_EXCHANGE))),
    (3, os.unlink, lambda: (existing(),)),
    (2, os.rmdir, lambda: (existing(),)),
    (1, remove_tree, lambda: (directory(),)),
    (3, os.link, lambda: (file(), name())),
    (1, os.symlink, lambda: (pick("nowhere", "/nowhere"), name())),
    (2, os.truncate, lambda: (file(), pick(0, 3, 9000))),
    (3, os.chmod, file_mode_change),
    (3, os.chmod, lambda: (directory(), pick(0o755, 0o755, 0o750, 0o2755, 0o555))),
    (3, os.setxattr, lambda: (pick(file, directory)(), pick("user.a", "user.b"), rng.randbytes(3))),
    (1, os.removexattr, lambda: (pick(file, directory)(), "user.a")),
    (2, checksum, lambda: (file(),)),
    (4, keep_open, lambda: (file(), pick(os.O_RDONLY, os.O_RDWR))),
    (3, read_open, lambda: (open_file(),)),
    (3, write_open, lambda: (open_file(), pick(0, 4096), data())),
    (2, write_mapped, lambda: (open_file(), rng.randrange(256))),
]

read_only_and_linked = {}
for entry in walk():
    found = entry.stat(follow_symlinks=False)
    if entry.is_file() and found.st_nlink > 1 and not found.st_mode & stat.S_IWUSR:
        # The descriptor keeps a local file system from reusing the number.
        read_only_and_linked[found.st_ino] = os.open(entry.path, os.O_PATH)

for _ in range(int(sys.argv[2])):
    [(_, call, choose)] = rng.choices(CALLS, [weight for weight, _, _ in CALLS])
    arguments = choose()
    try:
        result = call(*arguments)
    except OSError as error:
        result = errno.errorcode[error.errno]
    shown = [len(value) if isinstance(value, bytes) else value for value in arguments]
    print(call.__name__, *shown, "=", result)

first_names = {}
for entry in walk():
    path, found = entry.path, os.lstat(entry.path)
    details = [stat.filemode(found.st_mode), first_names.setdefault(found.st_ino, path)]
    if entry.is_symlink():
        details.append(os.readlink(path))
    else:
        details += [(key, os.getxattr(path, key)) for key in sorted(os.listxattr(path))]
    if stat.S_ISREG(found.st_mode):
        details += [found.st_nlink, found.st_size, checksum(path)]
    print("tree", path, *details)

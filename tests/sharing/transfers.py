"""The workloads of `scripts/bench link` that run on a mount. Each read verifies its data."""

from __future__ import annotations

import mmap
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from systems import BenchError

MIB = 1 << 20
PAGE_BYTES = 4096
PHOTO_BYTES = 200 << 10
SCATTERED_READS = 50
# Directories with one file each. A lookup in one of them reveals nothing about the others.
PROBES = 150
PROBE_INTERVAL_S = 0.02


@dataclass(frozen=True)
class Content:
    """Random data, which no file system can compress or deduplicate."""

    large: bytes
    photos: dict[str, bytes]

    @classmethod
    def generate(cls, size: int, files: int) -> Content:
        """Create the data of one large file and of a directory of photos."""
        return cls(os.urandom(size), {f"{n:05}.jpg": os.urandom(PHOTO_BYTES) for n in range(files)})

    def store(self, directory: Path) -> None:
        """Write all of it to `large` and `photos` in a new directory."""
        directory.mkdir()
        write_large(Job(directory, self))
        write_photos(Job(directory, self))


@dataclass(frozen=True)
class Job:
    """The input of a workload, which starts no further call after the deadline."""

    directory: Path
    content: Content
    deadline: float = float("inf")

    def is_late(self) -> bool:
        """Return whether the deadline has passed."""
        return time.monotonic() > self.deadline


@dataclass(frozen=True)
class Progress:
    """The work that a workload has done."""

    size: int
    is_complete: bool = True
    # Requests that cannot overlap, because the application waits for each.
    round_trips: int = 0
    stat_ms: list[float] = field(default_factory=list)


def verify(path: Path, found: bytes, expected: bytes, offset: int = 0) -> None:
    if found != expected:
        raise BenchError(f"{path} has wrong data in the {len(expected)} bytes at offset {offset}")


def sync_directory(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY)
    os.fsync(fd)
    os.close(fd)


def write_large(job: Job) -> Progress:
    data, done = memoryview(job.content.large), 0
    with (job.directory / "large").open("xb", buffering=0) as file:
        while done < len(data):
            done += file.write(data[done : done + MIB])
            if job.is_late():
                break
        os.fsync(file.fileno())
    return Progress(done, done == len(data))


def read_large(job: Job, size: int | None = None) -> Progress:
    """Read in the block size that the file system prefers, as `cmp` does."""
    path, data, done = job.directory / "large", job.content.large, 0
    size = len(data) if size is None else size
    with path.open("rb", buffering=0) as file:
        block = os.fstat(file.fileno()).st_blksize
        while done < size:
            count = min(block, size - done)
            verify(path, file.read(count), data[done : done + count], done)
            done += count
            if job.is_late():
                break
    return Progress(done, done == size)


def read_eighth(job: Job) -> Progress:
    return read_large(job, len(job.content.large) // 8)


def read_mapped(job: Job) -> Progress:
    path, data, done = job.directory / "large", job.content.large, 0
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapping:
        while done < len(data):
            verify(path, mapping[done : done + MIB], data[done : done + MIB], done)
            done += MIB
            if job.is_late():
                break
    return Progress(done, done == len(data))


def read_scattered(job: Job) -> Progress:
    path, data, reads = job.directory / "large", job.content.large, 0
    with path.open("rb", buffering=0) as file:
        for offset in random.Random(0).sample(range(0, len(data), PAGE_BYTES), SCATTERED_READS):
            page = os.pread(file.fileno(), PAGE_BYTES, offset)
            verify(path, page, data[offset : offset + PAGE_BYTES], offset)
            reads += 1
            if job.is_late():
                break
    return Progress(reads * PAGE_BYTES, reads == SCATTERED_READS, reads)


def write_photos(job: Job) -> Progress:
    directory, files = job.directory / "photos", 0
    directory.mkdir()
    for name, data in job.content.photos.items():
        (directory / name).write_bytes(data)
        files += 1
        if job.is_late():
            break
    sync_directory(directory)
    return Progress(files * PHOTO_BYTES, files == len(job.content.photos), files)


def read_photos(job: Job, size: int | None = None) -> Progress:
    """List the directory, which must hold the first `size` bytes of photos, and read each file."""
    directory, files = job.directory / "photos", 0
    names = list(job.content.photos)[: None if size is None else size // PHOTO_BYTES]
    if sorted(os.listdir(directory)) != sorted(names):
        raise BenchError(f"{directory} does not list the {len(names)} files that were written")
    for name in names:
        verify(directory / name, (directory / name).read_bytes(), job.content.photos[name])
        files += 1
        if job.is_late():
            break
    return Progress(files * PHOTO_BYTES, files == len(names))


def create_probes(root: Path) -> None:
    for number in range(PROBES):
        (root / f"probes/{number}").mkdir(parents=True)
        (root / f"probes/{number}/file").touch()


def stat_beside(job: Job, *, is_write: bool) -> Progress:
    """Time lookups of new names for as long as a large transfer runs."""
    # Relative to this descriptor, each `stat` has only one unknown path component.
    probes, times = os.open(job.directory.parent / "probes", os.O_PATH), []
    with ThreadPoolExecutor(1) as pool:
        transfer = pool.submit(lambda: write_large(job) if is_write else read_large(job))
        for number in range(PROBES):
            for name in (f"{number}", f"{number}/file"):
                started = time.monotonic()
                os.stat(name, dir_fd=probes)
                times.append(1000 * (time.monotonic() - started))
            time.sleep(PROBE_INTERVAL_S)
            if transfer.done():
                break
    os.close(probes)
    return Progress(transfer.result().size, stat_ms=times)

"""The workloads of two mounts, `a` and `b`, and the source tree that they work on."""

from __future__ import annotations

import re
import shutil
import tarfile
from dataclasses import dataclass
from pathlib import Path

FILE_BYTES_MAX = 199 * 1024
MODULES = (
    "asyncio, email.mime.multipart, http.server, json, logging.handlers, unittest.mock, "
    "xml.dom.minidom"
)
GIT = "git -c user.name=bench -c user.email=bench@example.org -c gc.auto=0 -c maintenance.auto=0"
GREP = "grep -rc --exclude-dir=.git import tree"
CHECKSUMS = "find tree -name .git -prune -o -type f -exec cksum {} +"
# The size of a directory depends on the file system.
LISTING = r"-name .git -prune -o -type f -printf '%p %m %s\n' -o -printf '%p %m\n'"
REPEAT = "for n in $(seq 200); do {} || exit; done"
# Each statement is a transaction of its own.
INSERTS = (
    "{{ echo 'pragma journal_mode = {mode}; create table numbers (n);'; "
    "seq -f 'insert into numbers values (%g);' 100; }} | sqlite3 -bail {mode}.db"
)
SUM = "sqlite3 {mode}.db 'select sum(n) from numbers'"


@dataclass(frozen=True)
class Step:
    """A bash command that runs in the root of a mount.

    It must succeed, and print the same lines as in a local directory, in any order. `$A` and `$B`
    are the mounts. The tree is in `$ARCHIVE` and in the directory `$SOURCE`, and the file `$SAMPLE`
    lists a third of its files.
    """

    mount: str
    command: str


@dataclass(frozen=True)
class Row:
    """A timed step, with the untimed steps before and after it."""

    name: str
    timed: Step
    # The earlier rows that create its initial state.
    needs: tuple[str, ...] = ()
    # Whether it starts on a new mount with an empty cache.
    is_cold: bool = False
    setup: tuple[Step, ...] = ()
    checks: tuple[Step, ...] = ()


# The checks on `b` also keep the tree shared. The first two rows have none, so that the tree stays
# private; the cold rows verify them.
ROWS = (
    Row("untar", Step("a", 'mkdir tree && tar -C tree -xf "$ARCHIVE"')),
    Row(
        "git-commit",
        Step("a", f"cd tree && {GIT} init -q && {GIT} add . && {GIT} commit -qm import"),
        needs=("untar",),
    ),
    Row("cold-find", Step("b", f"find tree {LISTING}"), needs=("untar",), is_cold=True),
    Row(
        "cold-git-status",
        # Device and inode numbers may differ between mounts, and git would then read every file.
        Step("b", f"cd tree && {GIT} -c core.checkStat=minimal --no-optional-locks status -s"),
        needs=("git-commit",),
        is_cold=True,
    ),
    Row(
        "cold-import",
        Step("b", f'PYTHONPATH="$B/tree" "$PYTHON" -B -c "import {MODULES}"'),
        needs=("untar",),
        is_cold=True,
    ),
    Row("cold-grep", Step("b", GREP), needs=("untar",), is_cold=True),
    Row("warm-grep", Step("b", GREP), needs=("cold-grep",)),
    Row(
        "shared-create",
        Step("a", 'cd tree && while read -r name; do echo x >"$name.o"; done <"$SAMPLE"'),
        needs=("cold-grep",),
        checks=(Step("b", CHECKSUMS),),
    ),
    Row(
        "shared-sed",
        Step("a", "cd tree && xargs sed -i '1i # import edited' <\"$SAMPLE\""),
        needs=("shared-create",),
    ),
    Row("reread", Step("b", GREP), needs=("shared-sed",)),
    Row(
        "shared-checkout",
        Step("a", f"cd tree && {GIT} checkout -q ."),
        needs=("git-commit", "reread"),
        checks=(Step("b", CHECKSUMS),),
    ),
    Row(
        "shared-chmod",
        Step("a", "chmod -R g+w tree/*"),
        needs=("shared-create",),
        checks=(Step("b", f"find tree {LISTING}"),),
    ),
    Row(
        "cp-a",
        Step("a", "mkdir copy && cp -a tree/* copy"),
        needs=("shared-create",),
        checks=(Step("a", f"find copy {LISTING}"),),
    ),
    Row(
        "cold-rm",
        Step("b", "rm -rv copy"),
        needs=("cp-a",),
        is_cold=True,
        checks=(Step("a", "test ! -e copy"),),
    ),
    Row(
        "alternate",
        Step(
            "a",
            'cd turns && for n in $(seq "$TURNS"); do '
            'echo "$n" >"a$n" && echo "$n" >"$B/turns/b$n" || exit; done && sync "$B/turns"',
        ),
        setup=(Step("a", "mkdir turns"), Step("b", "ls turns")),
        checks=(Step("b", "cksum turns/*"), Step("a", "cksum turns/*")),
    ),
    Row(
        "two-writers",
        Step(
            "a",
            'fill() { cd "$1/inbox" && ' + REPEAT.format('echo "$n" >"$2$n"') + "; } && "
            '{ fill "$B" b & fill "$A" a; wait $!; }',
        ),
        setup=(Step("a", "mkdir inbox"),),
        checks=(Step("b", "cksum inbox/*"), Step("a", "cksum inbox/*")),
    ),
    Row("rsync-in", Step("a", 'rsync -a "$SOURCE/" mirror')),
    Row(
        "rsync-changed",
        Step("a", 'rsync -a --ignore-times "$SOURCE/" mirror'),
        needs=("rsync-in",),
        checks=(
            Step("b", "find mirror -type f -exec cksum {} +"),
            Step("b", r"find mirror -type f -printf '%p %m %Ts\n'"),
        ),
    ),
    Row(
        "rewrite-one",
        Step("a", REPEAT.format('echo "$n" >counter')),
        checks=(Step("b", "cat counter"),),
    ),
    Row(
        "flock",
        Step("a", "exec 9<lock && " + REPEAT.format("flock 9 && flock --unlock 9")),
        setup=(Step("a", "touch lock"),),
    ),
    Row("sqlite-journal", Step("a", INSERTS.format(mode="delete"))),
    Row(
        "sqlite-select",
        Step("a", "seq -f 'select n from numbers where n = %g;' 200 | sqlite3 -bail delete.db"),
        needs=("sqlite-journal",),
        checks=(Step("b", SUM.format(mode="delete")),),
    ),
    Row(
        "sqlite-wal",
        Step("a", INSERTS.format(mode="wal")),
        checks=(Step("b", SUM.format(mode="wal")),),
    ),
)


def with_prerequisites(names: list[str]) -> list[Row]:
    wanted = set(names)
    for row in reversed(ROWS):
        if row.name in wanted:
            wanted.update(row.needs)
    return [row for row in ROWS if row.name in wanted]


def source_files(tree: Path) -> list[str]:
    """List the small files of a tree, without compiled code and names that need quoting."""

    def is_source(path: Path) -> bool:
        return (
            path.suffix not in (".pyc", ".so")
            and not path.is_symlink()
            and path.is_file()
            and 0 < path.stat().st_size <= FILE_BYTES_MAX
        )

    names = (f"./{path.relative_to(tree)}" for path in tree.rglob("*") if is_source(path))
    return sorted(
        name for name in names if re.fullmatch(r"[\w./+-]+", name) and "/.git/" not in name
    )


def write_inputs(tree: Path, files: list[str], work: Path) -> dict[str, str]:
    """Write the input files of the steps, and return the variables that describe them."""
    archive, source, sample = work / "tree.tar", work / "source", work / "sample"
    with tarfile.open(archive, "w", format=tarfile.GNU_FORMAT, dereference=True) as tar:
        for name in files:
            tar.add(tree / name, name, filter=owned_by_root)
    for name in files:
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(tree / name, source / name)
        # Other users must be able to read it.
        (source / name).chmod(0o644)
    sample.write_text("".join(f"{name}\n" for name in files[2::3]))
    return {
        "ARCHIVE": str(archive),
        "SOURCE": str(source),
        "SAMPLE": str(sample),
        # `alternate` creates about as many files as `shared-create`.
        "TURNS": str(max(1, len(files) // 6)),
    }


def owned_by_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    return member

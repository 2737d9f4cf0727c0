"""Runs the NFS guide with a tree that changes after the import, and compares without rsync."""

from machines import Machine, Network
from pages import Page

EXPORT = """
mkdir /srv/nfs && cd /srv/nfs && mkdir team private gone becomes-file
chown 2001:3000 team && chmod 2770 team && setfacl -m u:2002:rx,d:g::rwx,d:u:2002:r team
chown 2002:2002 private && chmod 700 private
for name in team/{same,edited,linked,split,no-acl} private/{key,tool} gone/file; do
    echo "$name" >"$name"
done
seq 200000 >team/large && chown 2001 team/* && chown 2002:2002 private/*
chmod 4755 private/tool && chmod 400 private/key && setfacl -b team/no-acl
setfacl -m g:3001:rw team/same && setfattr -n user.origin -v camera team/{same,edited} private
setfattr -n trusted.label -v secret team/large
ln team/linked private/link && ln team/split private/split
ln -s ../team/same private/symlink && chown -h 2002:2002 private/symlink
mkfifo team/fifo && mknod private/null c 1 3 && touch $'odd \\xff\\nname'
for n in 0 1 2 3; do echo record | dd of=image bs=4M seek=$n conv=notrunc status=none; done
truncate -s 20M image
find . -exec touch -h -d '2020-02-03 04:05:06.789' {} +
"""
CHANGES = """
cd /srv/nfs && rm -r gone && rmdir becomes-file && echo file >becomes-file
echo more >>team/edited && setfattr -x user.origin team/edited && echo more >>team/linked
setfacl -m u:2003:r team/large && setfacl -x u:2002 team && chown 2003 private/key
echo replaced >new && mv new private/split && ln team/same same-link
echo new >team/new && cp --sparse=always image team/image && echo end >>team/image
touch -d '2021-02-03 04:05:06.789' . team private
"""
# Hard links show as equal first paths. The sizes of directories differ between file systems.
DESCRIPTION = """
cd "$1" && export LC_ALL=C && declare -A first
find . -print0 | sort -z | while IFS= read -rd '' path; do
    inode=$(stat -c %i "$path") && : "${first[$inode]:=$path}"
    printf '%q %q %s\\n' "$path" "${first[$inode]}" "$(stat -c '%A %u:%g %t,%T %y' "$path")"
    getfattr -hd -m '^(user|trusted|system.posix)' -e hex "$path" | sort
    if [ -L "$path" ]; then readlink "$path"; elif [ -f "$path" ]; then cksum <"$path"; fi
done
"""
SPARSE_FILE_KIB_MAX = 1024


def description(server: Machine, tree: str) -> list[str]:
    """Return everything about a tree that a move must keep, except holes."""
    return server.type(f"bash -e {server.file(DESCRIPTION)} {tree}").splitlines()


def assert_moved(server: Machine, tree: str) -> None:
    """Compare a tree with the export."""
    assert description(server, tree) == description(server, "/srv/nfs")
    for name in "image", "team/image":
        assert int(server.type(f"du -k {tree}/{name} | cut -f1")) < SPARSE_FILE_KIB_MAX, name


def test_nfs_guide(network: Network) -> None:
    page = Page("docs/guide/nfs.md")
    start, catch_up, compare = page.section("Moving in")
    server = network.installed("server")
    server.type(f"bash -e {server.file(EXPORT)}")
    server.run(start)
    server.type(f"bash -e {server.file(CHANGES)}")
    server.run(catch_up)
    assert server.run(compare) == [""]
    # A new mount shows what the server has.
    server.type("umount /mnt/dfs && mount -t dfs localhost:/ /mnt/dfs")
    assert_moved(server, "/mnt/dfs")

    [move_out] = page.section("Moving out")
    assert server.run(move_out) == ["", ""]
    assert_moved(server, "/srv/nfs-new")
    page.assert_complete()

# Functions that the scripts of this folder share. Sourced, never run. Needs bash.
#
# A cluster here is a folder with one server and two mounts:
#   data/     the server's data folder        server.log, server.pid, server.addr
#   a/, b/    two mount points                cache-a/, cache-b/

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
RUST_MIN=1.95
# The oldest glibc on which the programs of scripts/release run.
GLIBC_MIN=2.28
SERVER_START_S=20
STOP_S=70

say() { printf '%s\n' "$*"; }
warn() { printf '%s: %s\n' "${0##*/}" "$*" >&2; }
die() {
    warn "$*"
    exit 1
}
have() { command -v "$1" >/dev/null 2>&1; }

# ensure_packages COMMAND:PACKAGE... : installs the packages whose command is missing. Returns 1,
# after saying which, if some stay missing.
ensure_packages() {
    local pair packages=()
    for pair in "$@"; do
        have "${pair%%:*}" || packages+=("${pair#*:}")
    done
    [ ${#packages[@]} -eq 0 ] && return 0
    install_packages "${packages[@]}"
}

# install_packages PACKAGE... : returns 1, after naming the command, if that is not possible.
install_packages() {
    if [ "$(id -u)" -eq 0 ] && have apt-get; then
        say "installing: $*"
        { apt-get -qq update && DEBIAN_FRONTEND=noninteractive apt-get -qq install -y \
            --no-install-recommends "$@"; } >/dev/null 2>&1 && return 0
    fi
    warn "cannot install missing programs (Debian: apt install $*)"
    return 1
}

# missing_test_packages NAME... : prints the packages of the missing programs in
# scripts/test-packages. Each NAME is a tier or a program.
missing_test_packages() {
    local tier program packages
    while read -r tier program packages; do
        [[ " $* " == *" $tier "* || " $* " == *" $program "* ]] || continue
        [[ $program == /* && -e $program ]] || PATH=$PATH:/usr/sbin:/sbin have "$program" || say "$packages"
    done < <(grep -v '^#' "$ROOT/scripts/test-packages")
}

# install_test_packages TIER...
install_test_packages() {
    local packages
    read -ra packages <<<"$(missing_test_packages "$@" | xargs)"
    [ ${#packages[@]} -eq 0 ] || install_packages "${packages[@]}"
}

# install_from_conda PROGRAM PACKAGE=VERSION: puts a program that Debian lacks into PATH.
install_from_conda() {
    local prefix=${CARGO_TARGET_DIR:-$ROOT/target}/${2%=*}
    have "$1" && return 0
    if [ ! -x "$prefix/bin/$1" ]; then
        have micromamba || return 1
        say "installing: ${2%=*}"
        micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$2" >/dev/null || return 1
    fi
    PATH=$PATH:$(realpath "$prefix")/bin
}

# Whether there is a cargo and a rustc >= RUST_MIN; sets RUST_FOUND.
have_rust() {
    # rustup puts them here; a fresh root shell may not have read its profile.
    have cargo || PATH="$PATH:$HOME/.cargo/bin"
    RUST_FOUND=$(rustc --version 2>/dev/null | awk '{print $2}') || RUST_FOUND=
    have cargo && [ -n "$RUST_FOUND" ] &&
        [ "$(printf '%s\n' "$RUST_MIN" "$RUST_FOUND" | sort -V | head -n 1)" = "$RUST_MIN" ]
}

# Makes cargo and rustc >= RUST_MIN and a C compiler available, or says what to do.
require_rust() {
    local curl=
    have curl || curl="apt install -y curl ca-certificates
    "
    have_rust || die "Rust $RUST_MIN or newer is needed, found: ${RUST_FOUND:-none}. Debian's own is older; run
    ${curl}curl -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal -c rustfmt -c clippy
(see https://rustup.rs), open a new shell and start this again."
    have cc || ensure_packages cc:gcc cc:libc6-dev || die "a C compiler is needed (SQLite is built in)"
}

is_root() { [ "$(id -u)" -eq 0 ]; }

# Exits unless the caller is root and can mount.
require_mounts() {
    local obstacle
    is_root || die "run this as root: it mounts file systems"
    obstacle=$(mount_obstacle "${TMPDIR:-/tmp}")
    [ -z "$obstacle" ] || die "cannot mount: $obstacle"
}

# mount_obstacle DIR: prints why the caller cannot mount FUSE below DIR, and a remedy on a second
# line. Prints nothing if a trial mount succeeds.
mount_obstacle() {
    local error
    local container="start a container with --device /dev/fuse --cap-add SYS_ADMIN --security-opt apparmor=unconfined"
    [ -e /dev/fuse ] || modprobe fuse 2>/dev/null || true
    if [ ! -e /dev/fuse ]; then
        printf '%s\n' "/dev/fuse is missing." "Run 'modprobe fuse' as root, or $container."
    elif ! error=$({ : <>/dev/fuse; } 2>&1); then
        printf '%s\n' "/dev/fuse cannot be opened: ${error##*: }." "Run 'chmod 666 /dev/fuse' as root, or $container."
    elif ! is_root && ! have fusermount3; then
        printf '%s\n' "fusermount3 is not installed." "Run 'apt install fuse3' as root."
    elif ! is_root && ! id -un >/dev/null 2>&1; then
        printf '%s\n' "user $(id -u) has no name, which fusermount3 needs." "Add the user to /etc/passwd."
    elif error=$(trial_mount "$1" 2>&1); then
        return 0
    elif is_root; then
        printf '%s\n' "a trial mount failed: ${error%%$'\n'*}" "Give root CAP_SYS_ADMIN: $container."
    elif grep -q '^NoNewPrivs:.1' /proc/self/status; then
        printf '%s\n' "the no_new_privs flag of this process disables fusermount3." \
            "Use a shell outside this sandbox, or a container without no-new-privileges."
    elif [ ! -u "$(command -v fusermount3)" ]; then
        printf '%s\n' "fusermount3 is not set-user-ID." "Run 'chmod 4755 $(command -v fusermount3)' as root."
    else
        printf '%s\n' "a trial mount failed: ${error##*$'\n'}" "Use a directory other than $1, or $container."
    fi
}

# trial_mount DIR: mounts and unmounts a FUSE file system that has no daemon.
trial_mount() (
    point=$(mktemp -d -p "$1" --suffix .dfs-probe) || exit
    trap 'detach_one "$point" 2>/dev/null; rmdir "$point"' EXIT
    if is_root; then
        mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 dfs-probe "$point" 3<>/dev/fuse
    elif have perl; then
        # fusermount3 returns the device over a socket pair, which bash cannot create.
        perl -MSocket -e '$^F = 255; socketpair(my $ours, my $theirs, AF_UNIX, SOCK_STREAM, 0);
            $ENV{_FUSE_COMMFD} = fileno $theirs; exec "fusermount3", "--", @ARGV;
            die "cannot run fusermount3: $!\n"' "$point"
    else
        [ -u "$(command -v fusermount3)" ] && ! grep -q '^NoNewPrivs:.1' /proc/self/status
    fi
)

workspace_version() { sed -n 's/^version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml"; }

# Prints nothing outside a clone.
short_commit() { git -C "$ROOT" rev-parse --short=10 HEAD 2>/dev/null || true; }

# build PROFILE: builds the programs and sets BIN to their folder, unless DFS_BIN_DIR names one
# that has them. A debug build is a part of the build of scripts/test, and takes further cargo
# targets as arguments. Cargo shares dependencies only if their features are equal: that needs the
# whole workspace, and one target with development dependencies, such as an example.
build() {
    local what=(--workspace --bin dfs --bin dfs-server --bin dfs-fuse --example notes "${@:2}") commit=()
    [ "$1" = debug ] || what=(--profile "$1" -p dfs-server -p dfs-fuse -p dfs-cli)
    BIN=${DFS_BIN_DIR:-}
    [ -z "$BIN" ] || return 0
    # `--version` names it. Not where one builds after each change: it would build everything anew.
    [ "$1" = debug ] || commit=(DFS_COMMIT="$(short_commit)")
    (cd "$ROOT" && env "${commit[@]}" cargo build "${what[@]}")
    if [ "$1" = release ] && have krb5-config && have clang; then
        (cd "$ROOT" && cargo build --release -p dfs-krb5 --features gssapi)
    fi
    BIN=${CARGO_TARGET_DIR:-$ROOT/target}/$1
}

# A TCP port of the loopback on which nothing listens.
free_port() {
    local port
    while :; do
        port=$((20000 + RANDOM % 10000))
        (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || break
    done
    echo "$port"
}

alive() { [ -n "$1" ] && kill -0 "$1" 2>/dev/null; }

# until_true SECONDS COMMAND... : waits until the command succeeds; 1 if it does not in time.
until_true() {
    local deadline=$((SECONDS + $1))
    shift
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || return 1
        # Polls for a state of another process; there is nothing to wait on.
        sleep 0.05
    done
}

# Words before the command of a server: where it runs, if not beside its clients.
SERVER_IN=()

# start_server DIR [OPTION...]: starts a server on DIR/data, at its old address if it had one.
start_server() {
    local dir=$1 addr
    shift
    addr=$(cat "$dir/server.addr" 2>/dev/null) || addr=127.0.0.1:$(free_port)
    # Its own session: Ctrl-C in this terminal is not for the server.
    setsid "${SERVER_IN[@]}" "$BIN/dfs-server" --data "$dir/data" --listen "$addr" "$@" \
        >"$dir/server.out" 2>>"$dir/server.log" </dev/null &
    SERVER_PID=$!
    record_job "$dir/server.pid" "$dir/data"
    if ! until_true "$SERVER_START_S" server_ready "$dir"; then
        tail -n 20 "$dir/server.log" >&2
        die "the server did not start, see $dir/server.log"
    fi
    echo "$addr" >"$dir/server.addr"
}

server_ready() {
    alive "$SERVER_PID" || die "$(tail -n 1 "$1/server.log")"
    grep -qs "^dfs-server ready" "$1/server.out"
}

# mount_one DIR NAME [OPTIONS]: mounts the server of DIR at DIR/NAME.
mount_one() {
    mkdir -p "$1/$2"
    "$BIN/dfs-fuse" "$(cat "$1/server.addr")" "$1/$2" \
        -o "cache=$1/cache-$2,cache_size=1g${3:+,$3}" </dev/null >/dev/null
}

is_mounted() { mountpoint -q "$1" 2>/dev/null || grep -q " $1 fuse" /proc/mounts; }

# unmount_one PATH: saves and unmounts; 1 if it stays.
unmount_one() {
    is_mounted "$1" || return 0
    if is_root; then
        umount "$1" || not is_mounted "$1" || return 1
    else
        # A user's mount with `-o events` can be briefly busy.
        until_true 3 fusermount3 -uq "$1" || return 1
    fi
    until_true "$STOP_S" not is_mounted "$1"
}

# detach_one PATH: unmounts lazily, also if the mount is in use.
detach_one() { if is_root; then umount -l "$1"; else fusermount3 -uz "$1"; fi || true; }

not() { ! "$@"; }

# stop_cluster DIR: unmounts both, stops the server; nothing else is touched.
stop_cluster() {
    local dir=$1 name
    for name in a b; do
        unmount_one "$dir/$name" || {
            warn "$dir/$name is in use, detaching it"
            detach_one "$dir/$name"
        }
        # Commits made at unmount are through when the daemon has let go of its cache.
        until_true "$STOP_S" cache_is_free "$dir/cache-$name" || warn "the daemon of $dir/$name is still saving data"
    done
    stop_process "$dir/server.pid" "$dir/data"
}

# record_job PID_FILE ARGUMENT: hands the latest background job over to `stop_process`. It stays a
# job until its program runs, so that an interrupted script finds it in one of the two ways.
record_job() {
    echo $! >"$1"
    until_true 2 has_argument $! "$2" || true
    disown $! 2>/dev/null || true
}

# stop_process PID_FILE ARGUMENT: stops the process if its command line has that argument. The
# check guards against a reused process ID.
stop_process() {
    local pid
    pid=$(cat "$1" 2>/dev/null) || return 0
    rm -f "$1"
    has_argument "$pid" "$2" || return 0
    kill "$pid" 2>/dev/null || return 0
    until_true "$STOP_S" not has_argument "$pid" "$2" || kill -9 "$pid" 2>/dev/null || true
}

# has_argument PID ARGUMENT: false for a zombie, which a container without init never reaps.
has_argument() { grep -qszxF -- "$2" "/proc/$1/cmdline"; }

is_our_server() { has_argument "$1" "$2/data"; }

cache_is_free() {
    [ -e "$1/dfs-fuse.lock" ] || return 0
    flock --nonblock "$1/dfs-fuse.lock" true
}

# show_logs DIR: the last lines of each log of a cluster.
show_logs() {
    local log
    for log in "$1"/server.log "$1"/sync-*.log "$1"/cache-*/log/dfs-fuse.log; do
        [ -s "$log" ] || continue
        say "--- last lines of $log" >&2
        tail -n 20 "$log" >&2
    done
}

# The tour of scripts/demo without mounts: the dfs command and directory sync. Sourced, never run.
# shellcheck shell=bash
# shellcheck disable=SC2154 # scripts/demo sets `work` and `step`.

SYNC_S=60

dfs() { "$BIN/dfs" --server "$(cat "$work/server.addr")" "$@"; }

# show_dfs ARGUMENT...: prints a dfs command, runs it and indents its output.
show_dfs() {
    shows "dfs $*"
    dfs "$@" 2>&1 | sed 's/^/       /'
}

# prints TEXT COMMAND...: whether the command succeeds and prints exactly that text.
prints() {
    local output
    output=$("${@:2}" 2>/dev/null) && [ "$output" = "$1" ]
}

# expect TEXT COMMAND...: fails the step unless the command prints that text.
expect() { prints "$@" || die "step $step: '${*:2}' printed '$("${@:2}" 2>&1)', expected '$1'"; }

# eventually TEXT COMMAND...: like `expect`, but waits for the sync.
eventually() { until_true "$SYNC_S" prints "$@" || expect "$@"; }

start_without_mounts() {
    title "Start one server"
    start_server "$work" --root-owner "$EUID:${GROUPS[0]}"
    ok "it listens on $(cat "$work/server.addr"), process $SERVER_PID, data in $work/data"
}

manage_files() {
    title "Manage files with the dfs command"
    echo "Hello, dfs" >hello.txt
    show_dfs put hello.txt /
    show_dfs cat /hello.txt
    expect "Hello, dfs" dfs cat /hello.txt
    show_dfs mv /hello.txt /moved.txt
    show_dfs ls /
    expect moved.txt dfs ls /
    ok "the file was uploaded, read and renamed"
}

restore_file() {
    title "Remove the file and restore it from the trash"
    show_dfs rm /moved.txt
    expect "" dfs ls /
    show_dfs trash restore /moved.txt
    expect "Hello, dfs" dfs cat /moved.txt
    ok "the file is back, with the same content"
}

# start_sync NAME: synchronizes $work/NAME with /shared, in the background.
start_sync() {
    mkdir "$work/$1"
    shows "dfs sync $work/$1 --remote /shared"
    # In its own session, so that it can outlive this terminal.
    setsid "$BIN/dfs" --server "$(cat "$work/server.addr")" sync "$work/$1" --remote /shared \
        >"$work/sync-$1.log" 2>&1 </dev/null &
    record_job "$work/sync-$1.pid" "$work/$1"
}

# stop_syncs DIR
stop_syncs() {
    stop_process "$1/sync-a.pid" "$1/a"
    stop_process "$1/sync-b.pid" "$1/b"
}

synchronize() {
    title "Synchronize two directories, A and B, as if on two machines"
    dfs mkdir /shared
    start_sync a
    start_sync b
    echo "written on A" >"$A/notes.txt"
    eventually "written on A" cat "$B/notes.txt"
    shows "A writes notes.txt       B reads: $(cat "$B/notes.txt")"
    mv "$B/notes.txt" "$B/plan.txt"
    eventually plan.txt ls "$A"
    shows "B renames it             A lists: $(ls "$A")"
    expect "written on A" dfs cat /shared/plan.txt
    ok "A, B and the server have the same file"
}

restart_while_syncing() {
    title "Kill the server, keep working, and start it again"
    kill -9 "$SERVER_PID"
    until_true 10 not alive "$SERVER_PID"
    echo "written offline" >"$B/offline.txt"
    shows "killed with SIGKILL; B writes offline.txt; starting the server on the same data"
    start_server "$work"
    expect "Hello, dfs" dfs cat /moved.txt
    eventually "written offline" cat "$A/offline.txt"
    expect "" diff -r -x '.dfs-sync*' "$A" "$B"
    ok "nothing was lost, and A has received offline.txt"
}

sync_tour() {
    start_without_mounts
    manage_files
    restore_file
    synchronize
    restart_while_syncing
    title "Result"
    ok "$((step - 1)) steps without mounts; step 1 says how to enable them"
}

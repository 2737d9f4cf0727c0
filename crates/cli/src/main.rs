//! The `dfs` command.

fn main() -> std::process::ExitCode {
    dfs_core::version::set_commit(option_env!("DFS_COMMIT"));
    dfs_cli::main()
}

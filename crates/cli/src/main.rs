//! The `dfs` command.

fn main() -> std::process::ExitCode {
    dfs_cli::main()
}

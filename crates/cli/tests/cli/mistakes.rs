//! Arguments and situations in which a careless command would destroy or expose data.

use crate::world::{World, run};

/// Runs a script that must succeed, with the command as `dfs`. Returns its output.
fn script(world: &World, text: &str) -> String {
    let output = run(&mut world.shell(&format!("set -e; dfs() {{ \"$0\" \"$@\"; }}\n{text}")));
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout
}

fn mode(world: &World, path: &str) -> String {
    world.ok(&format!("ls -l {path}"))[..10].to_owned()
}

#[test]
fn regression_empty_and_dot_arguments_change_nothing() {
    let world = World::new();
    script(&world, "echo data > f; dfs mkdir -p d/e; dfs put f d/e");
    let lines =
        ["rm -r ''", "rm -r .", "rm -r e/..", "rm -r x/../e", "rm e/f/", "mv '' /x", "mv e/f ''"];
    for line in lines.into_iter().chain([
        "cp e/f ''",
        "put f ''",
        "get '' x",
        "ls ''",
        "du ''",
        "mv e/f x/",
    ]) {
        let output = run(&mut world.shell(&format!("DFS_SERVER=$DFS_SERVER:/d \"$0\" {line}")));
        assert_eq!(output.code, 1, "{line}: {output:?}");
        assert_eq!(world.ok("ls -R"), ".:\nd\n\n./d:\ne\n\n./d/e:\nf\n", "{line}");
    }
}

#[test]
fn regression_source_does_not_overwrite_another_source_or_itself() {
    let world = World::new();
    script(&world, "mkdir a b got; echo a > a/f; echo b > b/f; ln -s f b/link; dfs put a b /");
    world.ok("mkdir put cp mv");
    for line in ["put a/f b/f put", "cp a/f b/f cp", "get a/f b/f got", "mv a/f b/f mv"] {
        assert_eq!(world.fails(line), "dfs: b/f: will not overwrite the just-created 'f'\n");
    }
    for verb in ["cp", "mv"] {
        assert!(world.fails(&format!("{verb} b/link b/f")).contains("are the same file"));
    }
    assert_eq!(script(&world, "dfs cat put/f cp/f mv/f b/f; cat got/f"), "a\na\na\nb\na\n");
}

#[test]
fn regression_copy_into_the_parent_reads_a_file_before_it_replaces_it() {
    let world = World::new();
    script(
        &world,
        "mkdir -p d/d/d; for dir in d d/d d/d/d; do echo $dir > $dir/f; done; dfs put d /",
    );
    world.ok("cp -r d/. /");
    assert_eq!(world.ok("cat f d/f d/d/f"), "d\nd/d\nd/d/d\n");
}

#[test]
fn regression_descriptors_are_read_and_written_not_copied_as_links() {
    let world = World::new();
    let text = "echo old > f; chmod 640 f; dfs put f /f
        echo piped | dfs put /dev/stdin /f
        echo third | dfs put /dev/fd/3 /new 3<&0 </dev/null
        printf 'skipped\\nrest\\n' > two; { read -r _; dfs put /dev/stdin /rest; } < two
        echo first > out; dfs get /f /dev/stdout >> out
        dfs put /proc/version /version; dfs cat /version | cmp - /proc/version
        dfs cat /f /new /rest; cat out";
    assert_eq!(script(&world, text), "piped\nthird\nrest\nfirst\npiped\n");
    let modes = ["f", "new", "rest"].map(|name| mode(&world, name));
    assert_eq!(modes, ["-rw-r-----", "-rw-------", "-rw-------"]);
}

#[test]
fn regression_copy_over_a_file_has_the_permissions_of_its_source() {
    let world = World::new();
    script(&world, "echo public > f; chmod 644 f; dfs put f /f; dfs cp f copy; dfs get f got");
    // First with new data, then with the same.
    for (change, wanted) in
        [("echo private > f; chmod 600 f", "-rw-------"), ("chmod 754 f", "-rwxr-xr--")]
    {
        let text = format!("{change}; dfs put f /f; dfs cp f copy; dfs get f got; stat -c %A got");
        assert_eq!(script(&world, &text).trim(), wanted);
        assert_eq!([mode(&world, "f"), mode(&world, "copy")], [wanted; 2]);
    }
    script(&world, "umask 077; dfs mkdir -p top/private; echo mkdir top/txn | dfs txn -");
    assert_eq!(world.ok("ls -l top").matches("drwx------").count(), 2);
}

#[test]
fn files_and_links_replace_each_other_in_a_tree() {
    let world = World::new();
    let text = "mkdir t; echo one > t/a; ln -s a t/b; dfs put t /; dfs cp -r t copy
        rm t/a t/b; echo two > t/b; ln -s b t/a; dfs put t /; dfs cp -r t/. copy
        dfs get copy got; ls -A got; readlink got/a; cat got/b";
    assert_eq!(script(&world, text), "a\nb\nb\ntwo\n");
    assert!(world.fails("put t/b t/a").starts_with("dfs: t/a: is a symbolic link"));
}

#[test]
fn regression_transaction_file_means_the_same_however_it_was_saved() {
    let world = World::new();
    std::fs::write(world.base_dir.join("f"), "data").unwrap();
    let text = "# comment\nmkdir d\nput f 'd/a b'\nmv 'd/a b' d/f\n";
    let marked = format!("\u{feff}{text}").replace('\n', "\r\n");
    let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [text.replace('\n', "\r").into_bytes(), marked.into_bytes(), utf16] {
        std::fs::write(world.base_dir.join("lines"), saved).unwrap();
        world.ok("txn lines");
        assert_eq!([world.ok("find *"), world.ok("cat d/f")], ["d\nd/f\n", "data"]);
        world.ok("rm -r d");
    }
}

#[test]
fn regression_transaction_names_the_line_that_failed() {
    let world = World::new();
    script(&world, "echo data > f; dfs put f /f");
    for line in
        ["rm missing", "if-absent f", "if-exists f/x", "put missing x", "mkdir f", "mv f new/"]
    {
        let text = format!("if-exists f\nmkdir a\n\n{line}\nif-absent a\nmkdir b\n");
        std::fs::write(world.base_dir.join("lines"), text).unwrap();
        let output = world.fails("txn lines");
        assert!(output.contains(&format!(" lines: line 4: {line}: ")), "{output}");
        assert_eq!(world.ok("ls"), "f\n");
    }
    script(&world, "chmod 600 f; echo put f f | dfs txn -");
    assert_eq!(mode(&world, "f"), "-rw-------");
}

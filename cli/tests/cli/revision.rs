//! What a build is called, wherever its sources come from.

use std::fs;
use std::path::Path;
use std::process::Command;

#[allow(dead_code, reason = "cargo runs the rest")]
#[path = "../../build.rs"]
mod build;

fn revision(workspace: &Path, named: Option<&str>) -> String {
    build::Sources::find(workspace).unwrap().revision(named).unwrap()
}

fn git(workspace: &Path, arguments: &[&str]) -> String {
    let author = ["-c", "user.name=a", "-c", "user.email=a@localhost", "-c", "commit.gpgsign=false"];
    let output = Command::new("git").arg("-C").arg(workspace).args(author).args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// A workspace of two crates, with tests and a document that are no part of the binary.
fn workspace(folder: &Path) {
    for (file, content) in [
        ("Cargo.toml", "[workspace]\n"),
        ("Cargo.lock", "version = 4\n"),
        ("a/Cargo.toml", "[package]\n"),
        ("a/src/lib.rs", "one\n"),
        ("a/proto/a.proto", "message\n"),
        ("a/tests/a.rs", "test\n"),
        ("crates/b/Cargo.toml", "[package]\n"),
        ("crates/b/src/lib.rs", "one\n"),
        ("testing/e2e/Cargo.toml", "[package]\n"),
        ("testing/e2e/src/lib.rs", "test\n"),
        ("README.md", "read\n"),
    ] {
        let path = folder.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

#[test]
fn a_build_is_named_by_its_commit_and_by_what_is_not_committed() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    workspace(root);
    let without_git = revision(root, None);
    assert!(without_git.starts_with("sources ") && without_git.len() == "sources ".len() + 12, "{without_git}");

    git(root, &["init", "--quiet"]);
    git(root, &["add", "."]);
    git(root, &["commit", "--quiet", "-m", "one"]);
    let commit = git(root, &["rev-parse", "HEAD"]);
    assert_eq!(revision(root, None), commit[..12]);
    for file in ["README.md", "a/tests/a.rs", "testing/e2e/src/lib.rs"] {
        fs::write(root.join(file), "changed\n").unwrap();
    }
    assert_eq!(revision(root, None), commit[..12], "what is no part of the binary");

    fs::write(root.join("a/src/lib.rs"), "two\n").unwrap();
    let two = revision(root, None);
    assert!(two.starts_with(&format!("{}, sources ", &commit[..12])), "{two}");
    fs::write(root.join("a/src/new.rs"), "three\n").unwrap();
    assert_ne!(revision(root, None), two, "a new file");
    fs::remove_file(root.join("a/src/new.rs")).unwrap();
    assert_eq!(revision(root, None), two);
    fs::write(root.join("a/src/lib.rs"), "one\n").unwrap();
    assert_eq!(revision(root, None), commit[..12]);
    fs::remove_file(root.join("a/proto/a.proto")).unwrap();
    assert_ne!(revision(root, None), commit[..12], "a file that is gone");
}

#[test]
fn where_git_is_left_out_the_revision_can_be_named() {
    let folder = tempfile::tempdir().unwrap();
    // An archive that is unpacked within another repository.
    git(folder.path(), &["init", "--quiet"]);
    git(folder.path(), &["commit", "--quiet", "--allow-empty", "-m", "another project"]);
    let root = &folder.path().join("ballast");
    workspace(root);
    assert!(revision(root, None).starts_with("sources "));
    assert_eq!(revision(root, Some("v0.2.0")), "v0.2.0");
    assert_eq!(revision(root, Some("01c409472b3a5f60718293a4b5c6d7e8f9012345")), "01c409472b3a");
    for bad in ["two words", "a\nb", &"x".repeat(65)] {
        let problem = build::Sources::find(root).unwrap().revision(Some(bad)).unwrap_err().to_string();
        assert!(problem.starts_with("BALLAST_REVISION is "), "{problem}");
    }
}

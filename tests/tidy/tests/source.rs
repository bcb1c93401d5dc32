//! What the rules read: the files that git tracks, and the released crates' modules, parsed.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A text file of the project.
pub(crate) struct Text {
    /// Relative to the project's root.
    pub(crate) path: String,
    pub(crate) text: String,
}

/// A module of a crate that is released: no test, benchmark or example, nor the former names.
pub(crate) struct Source {
    /// Relative to the project's root.
    pub(crate) path: String,
    /// The folder of its package.
    pub(crate) package: String,
    /// Its path in its crate, without `crate`: `["replica", "log"]`.
    pub(crate) module: Vec<String>,
    pub(crate) syntax: syn::File,
}

/// The project's root.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Runs git in the project and returns what it prints.
pub(crate) fn git(arguments: &[&str]) -> String {
    let output = Command::new("git").arg("-C").arg(root()).args(arguments).output();
    let output = output.expect("git runs");
    assert!(
        output.status.success(),
        "git {arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("git prints UTF-8")
}

/// Every text file that git tracks.
pub(crate) fn tracked() -> Vec<Text> {
    let read = |path: &str| {
        let text = std::fs::read_to_string(root().join(path)).ok()?;
        Some(Text { path: path.to_owned(), text })
    };
    git(&["ls-files"]).lines().filter_map(read).collect()
}

impl Source {
    /// All modules of all released crates.
    pub(crate) fn released() -> Vec<Self> {
        tracked().iter().filter_map(Self::parse).collect()
    }

    /// A module from its file; `None` if it belongs to no released crate.
    pub(crate) fn parse(file: &Text) -> Option<Self> {
        let (package, inner) = file.path.split_once("/src/")?;
        let inner = inner.strip_suffix(".rs")?;
        let not_released = ["tests", "fuzz", "torture", "examples", "bin"];
        let mut parts = package.trim_start_matches("tests/").split('/').chain(inner.split('/'));
        if parts.any(|part| not_released.contains(&part)) {
            return None;
        }
        let names = inner.split('/').filter(|name| !["lib", "main", "mod"].contains(name));
        let syntax = syn::parse_file(&file.text).expect("what is committed compiles");
        Some(Self {
            path: file.path.clone(),
            package: package.to_owned(),
            module: names.map(str::to_owned).collect(),
            syntax,
        })
    }
}

/// A module made of `text`, for the rules' own tests.
#[cfg(test)]
pub(crate) fn example(path: &str, text: &str) -> Source {
    let file = Text { path: path.to_owned(), text: text.to_owned() };
    Source::parse(&file).expect("a path of a released crate")
}

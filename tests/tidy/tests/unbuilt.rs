//! Targets without tests have `test = false`, which saves building them twice. Cargo would silently
//! leave out a test that is added to one.

use crate::source::Text;

/// The files of such targets that have a test.
pub(crate) fn violations(files: &[Text]) -> Vec<String> {
    let mut violations = Vec::new();
    for manifest in files {
        let Some(package) = manifest.path.strip_suffix("Cargo.toml") else { continue };
        for target in manifest.text.split("\n[").filter(|it| it.contains("\ntest = false")) {
            let path = target.split("\npath = \"").nth(1).and_then(|it| it.split('"').next());
            // A library is all of `src`. A program is its file, and the modules that this declares.
            let root = format!("{package}{}", path.unwrap_or("src/"));
            let folder = root.rsplit_once('/').map_or("", |(folder, _)| folder);
            let main = files.iter().find(|file| file.path == root).map_or("", |file| &file.text);
            let modules = main.lines().filter_map(|it| it.strip_prefix("mod ")?.strip_suffix(';'));
            let modules =
                modules.flat_map(|it| [".rs", "/"].map(|end| format!("{folder}/{it}{end}")));
            let own: Vec<_> = modules.chain([root.clone()]).collect();
            let tested = files.iter().filter(|file| file.text.contains("#[test]"));
            for file in tested.filter(|file| own.iter().any(|it| file.path.starts_with(it))) {
                violations.push(format!("{}: drop `test = false` in {}", file.path, manifest.path));
            }
        }
    }
    violations
}

#[test]
fn a_test_in_a_module_of_such_a_program_is_found() {
    let files = [
        ("p/Cargo.toml", "\n[[bin]]\npath = \"src/main.rs\"\ntest = false\n"),
        ("p/src/main.rs", "mod own;"),
        ("p/src/own.rs", "#[test]"),
        ("p/src/lib.rs", "#[test]"),
    ];
    let files = files.map(|(path, text)| Text { path: path.into(), text: text.into() });
    assert_eq!(violations(&files), ["p/src/own.rs: drop `test = false` in p/Cargo.toml"]);
}

//! A build in a directory that another mount changes too, with and without delegated new files.
//!
//! It compiles and links Lua in a directory in which a second mount touches a file five times a
//! second, so that it is not delegated. The sources are on the local disk.

use std::fs;
use std::path::Path;

use anyhow::Result;

use super::limit::Shell;
use super::{Options, retained};
use crate::andrew::tree::Tree;
use crate::figure::{self, Figure, compare_quantities, timed};

/// The sources and the compiler's temporary files are on the local disk.
const BUILD: &str = r#"
    while :; do touch "$READER/other"; sleep 0.2; done &
    trap "kill $!" EXIT
    mapfile -t folders < <(find "$SOURCE" -type d)
    find "$SOURCE" -name '*.c' -exec cc -O0 -w "${folders[@]/#/-I}" -c {} +
    cc -o lua ./*.o -lm
    sync lua
"#;
const CHECK: &str = r#"cmp lua "$SOURCE/../local/lua""#;

/// Measures both cases on a testbed in `dir`, and prints their table.
pub(super) fn measure(options: &Options, dir: &Path) -> Result<Vec<Figure>> {
    let dir = dir.join("shared");
    let wanted = [("cache=read", None, Some("-ocache=read")), ("default", None, None)];
    let (_testbed, names, cases) = retained::start(options, &dir, wanted)?;
    let (source, local) = (dir.join("source"), dir.join("local"));
    Tree::lua().write(&source)?;
    let run = |at: &Path, reader: &Path, script: &str| {
        let shell = Shell(vec![("SOURCE", source.clone().into()), ("READER", reader.into())]);
        shell.run(at, script, options.limit)
    };
    fs::create_dir(&local)?;
    run(&local, &local, BUILD)?;
    let (quantities, rounds) = (["wall seconds", "ordered operations"], options.rounds.into());
    let figures = compare_quantities(["build Lua"], quantities, &names, rounds, |round, case| {
        let case = &cases[case];
        let [writer, reader] = retained::paths(case, &round.to_string());
        fs::create_dir(&writer)?;
        let before = retained::ordered(case)?;
        let [wall, _] = timed(&[], || run(&writer, &reader, BUILD))?;
        let ordered = retained::ordered(case)? - before;
        run(&reader, &reader, CHECK)?;
        Ok(vec![[wall, ordered]])
    })?;
    figure::print(&figures, &format!("Round trip {:?}.", 2 * options.delay));
    Ok(figures)
}

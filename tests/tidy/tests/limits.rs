//! The values in `docs/limits.md` and its manual page are those of the constants that they name.

use syn::{BinOp, Expr, Item, Lit, Stmt};

use crate::source::Text;

const PAGE: &str = "docs/limits.md";
/// An entry has a comment with the constant and its file, `.TP`, and a line with the value.
const MANUAL_PAGE: &str = "scripts/debian/man/bftfs-limits.7";

/// The rows that have another value than their constant.
pub(crate) fn violations(files: &[Text]) -> Vec<String> {
    let text = |path: &str| Some(&files.iter().find(|file| file.path == path)?.text);
    let mut violations = Vec::new();
    let mut check = |page: &str, at: usize, name: &str, path: &str, cell: &str| {
        let value = text(path).and_then(|source| constant(source, name));
        if value.is_none() || value != stated(cell) {
            violations.push(format!("{page}:{}: {name} is {value:?}", at + 1));
        }
    };
    for (at, row) in text(PAGE).expect("the page is tracked").lines().enumerate() {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let link = cells.get(4).and_then(|cell| cell.strip_prefix("[`")?.split_once("`](../"));
        let Some((name, path)) = link else { continue };
        check(PAGE, at, name, path.trim_end_matches(')'), cells[2]);
    }
    let lines: Vec<&str> = text(MANUAL_PAGE).expect("the page is tracked").lines().collect();
    for (at, entry) in lines.windows(3).enumerate().filter(|(_, entry)| entry[1] == ".TP") {
        let (name, path) =
            entry[0].trim_start_matches(".\\\" ").split_once(' ').unwrap_or_default();
        check(MANUAL_PAGE, at, name, path, entry[2].rsplit(": ").next().unwrap_or_default());
    }
    violations
}

fn stated(cell: &str) -> Option<u64> {
    let (number, unit) = cell.split_once(' ').unwrap_or((cell, ""));
    let shift = ["", "KiB", "MiB", "GiB"].iter().position(|known| *known == unit)?;
    Some(number.replace(',', "").parse::<u64>().ok()? << (10 * shift))
}

fn constant(source: &str, name: &str) -> Option<u64> {
    syn::parse_file(source).ok()?.items.iter().find_map(|item| match item {
        Item::Const(constant) if constant.ident == name => value(&constant.expr),
        _ => None,
    })
}

/// The value outside of unit tests, which have smaller limits.
fn value(expression: &Expr) -> Option<u64> {
    match expression {
        Expr::Lit(syn::ExprLit { lit: Lit::Int(number), .. }) => number.base10_parse().ok(),
        Expr::Binary(shift) if matches!(shift.op, BinOp::Shl(_)) => {
            Some(value(&shift.left)? << value(&shift.right)?)
        }
        Expr::Cast(cast) => value(&cast.expr),
        Expr::Path(path) => {
            let names = path.path.segments.iter().map(|segment| segment.ident.to_string());
            names.eq(["i64", "MAX"]).then_some(i64::MAX.cast_unsigned())
        }
        Expr::Call(limit) => value(limit.args.first()?),
        Expr::If(in_tests) => value(&in_tests.else_branch.as_ref()?.1),
        Expr::Block(block) => match &block.block.stmts[..] {
            [Stmt::Expr(only, None)] => value(only),
            _ => None,
        },
        _ => None,
    }
}

#[test]
fn a_value_that_the_code_does_not_have_is_found() {
    let file = |path: &str, text: &str| Text { path: path.to_owned(), text: text.to_owned() };
    let rows = "| a | 2 KiB | E | [`A`](../a.rs) |\n| b | 3 | E | [`B`](../a.rs) |\n";
    let source = "const A: u64 = limit(2 << 10, 1); const B: u64 = if cfg!(test) { 3 } else { 4 };";
    let entries = ".\\\" B a.rs\n.TP\nb: 4\n.\\\" A a.rs\n.TP\na: 3 KiB\n";
    let found = violations(&[file(PAGE, rows), file(MANUAL_PAGE, entries), file("a.rs", source)]);
    let expected =
        ["docs/limits.md:2: B is Some(4)", "scripts/debian/man/bftfs-limits.7:4: A is Some(2048)"];
    assert_eq!(found, expected);
}

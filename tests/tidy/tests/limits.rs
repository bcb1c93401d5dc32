//! The values in `docs/limits.md` are those of the constants that it links to.

use syn::{BinOp, Expr, Item, Lit, Stmt};

use crate::source::Text;

const PAGE: &str = "docs/limits.md";

/// The rows that have another value than their constant.
pub(crate) fn violations(files: &[Text]) -> Vec<String> {
    let text = |path: &str| Some(&files.iter().find(|file| file.path == path)?.text);
    let mut violations = Vec::new();
    for (at, row) in text(PAGE).expect("the page is tracked").lines().enumerate() {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let link = cells.get(4).and_then(|cell| cell.strip_prefix("[`")?.split_once("`](../"));
        let Some((name, path)) = link else { continue };
        let value = text(path.trim_end_matches(')')).and_then(|source| constant(source, name));
        if value.is_none() || value != stated(cells[2]) {
            violations.push(format!("{PAGE}:{}: {name} is {value:?}", at + 1));
        }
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
    let found = violations(&[file(PAGE, rows), file("a.rs", source)]);
    assert_eq!(found, ["docs/limits.md:2: B is Some(4)"]);
}

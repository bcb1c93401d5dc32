//! A new operation or message must be a compiler error wherever it has to be known. A wildcard arm
//! would decide for it in silence. So it would for a new reach.

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{ExprMatch, ItemImpl, Pat, Path, Type};

use crate::source::Source;

const EXHAUSTIVE: [&str; 3] = ["Operation", "Message", "Reach"];

/// Files that had such a match before this rule, and how many. None may be added.
const KNOWN: &[(&str, usize)] = &[];

/// Matches with an arm for a variant of one of those enums, and one for all the rest.
pub(crate) fn violations(sources: &[Source]) -> Vec<String> {
    let mut violations = Vec::new();
    for source in sources {
        let mut matches = Matches { within: false, lines: Vec::new() };
        matches.visit_file(&source.syntax);
        let known = KNOWN.iter().find(|(path, _)| *path == source.path);
        if matches.lines.len() > known.map_or(0, |(_, matches)| *matches) {
            let tell = |line| format!("{}:{line}: name the other variants, not `_`", source.path);
            violations.extend(matches.lines.into_iter().map(tell));
        }
    }
    violations
}

struct Matches {
    /// `Self` is one of the enums.
    within: bool,
    lines: Vec<usize>,
}

impl<'ast> Visit<'ast> for Matches {
    fn visit_item_impl(&mut self, item: &'ast ItemImpl) {
        let before = self.within;
        self.within = matches!(&*item.self_ty, Type::Path(path) if is_enum(&path.path));
        visit::visit_item_impl(self, item);
        self.within = before;
    }

    fn visit_expr_match(&mut self, expression: &'ast ExprMatch) {
        let names = |pattern: &Pat| {
            let mut variants = Variants { within: self.within, found: false };
            variants.visit_pat(pattern);
            variants.found
        };
        let wildcard = expression.arms.iter().find(|arm| matches!(arm.pat, Pat::Wild(_)));
        if let Some(arm) = wildcard.filter(|_| expression.arms.iter().any(|arm| names(&arm.pat))) {
            self.lines.push(arm.span().start().line);
        }
        visit::visit_expr_match(self, expression);
    }
}

fn is_enum(path: &Path) -> bool {
    path.segments.last().is_some_and(|last| EXHAUSTIVE.iter().any(|name| last.ident == name))
}

/// Looks for a variant of one of the enums in a pattern.
struct Variants {
    within: bool,
    found: bool,
}

impl<'ast> Visit<'ast> for Variants {
    fn visit_path(&mut self, path: &'ast Path) {
        let mut segments = path.segments.iter().rev().skip(1);
        self.found |= segments.next().is_some_and(|of| {
            EXHAUSTIVE.iter().any(|name| of.ident == name) || (self.within && of.ident == "Self")
        });
    }
}

#[test]
fn a_wildcard_beside_a_variant_is_found() {
    use crate::source::example;
    let text = "fn a(m: Message) -> bool {
        match m {
            Message::Read(_) => true,
            _ => false,
        }
    }
    impl Operation {
        fn b(&self) -> bool {
            match self { Self::Null => true, _ => false }
        }
    }
    fn c(n: u8) -> bool { match n { 0 => true, _ => false } }";
    let found = violations(&[example("a/src/b.rs", text)]);
    let expected =
        [4, 9].map(|line| format!("a/src/b.rs:{line}: name the other variants, not `_`"));
    assert_eq!(found, expected);
}

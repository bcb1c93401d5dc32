//! Modules of a crate that import each other in a circle cannot be read one after the other.

use std::collections::{BTreeMap, BTreeSet};

use syn::visit::{self, Visit};
use syn::{ItemUse, Path, UseTree};

use crate::source::Source;

type Graph = BTreeMap<String, BTreeSet<String>>;

/// The package whose listed modules may add methods to each other's types, as `count` does.
const SHARES_TYPES: &str = "bftfs-node/store";

/// Circles among the top modules of each package. Files below a module are one room with it, unless
/// it only lists them: then they must not form a circle either, nor add methods to each other's
/// types.
pub(crate) fn violations(sources: &[Source]) -> Vec<String> {
    let only_lists =
        |source: &&Source| source.syntax.items.iter().all(|item| matches!(item, syn::Item::Mod(_)));
    let roots = sources.iter().map(|source| (source.package.as_str(), &[][..]));
    let lists = sources.iter().filter(only_lists).map(|it| (it.package.as_str(), &it.module[..]));
    let mut violations = Vec::new();
    for (package, parent) in roots.chain(lists).collect::<BTreeSet<_>>() {
        let modules = sources.iter().filter(|source| source.package == package);
        for circle in circles(&imports(modules, parent)) {
            violations.push(format!("{package}/src: break the circle {}", circle.join(", ")));
        }
    }
    violations
}

/// Which child of `parent` imports which.
fn imports<'a>(modules: impl Iterator<Item = &'a Source>, parent: &[String]) -> Graph {
    let child = |path: &[String]| path.strip_prefix(parent)?.first().cloned();
    let mut graph = Graph::new();
    for source in modules {
        let Some(own) = child(&source.module) else { continue };
        let mut found = Imports { module: &source.module, found: BTreeSet::new() };
        found.visit_file(&source.syntax);
        let is_strict = !parent.is_empty() && source.package != SHARES_TYPES;
        // Methods are called without an import, so the type's own module is taken to use them.
        for path in found.found.iter().filter(|path| is_strict && extends(source, path)) {
            if let Some(home) = child(path) {
                graph.entry(home).or_default().insert(own.clone());
            }
        }
        graph.entry(own).or_default().extend(found.found.iter().filter_map(|path| child(path)));
    }
    graph
}

/// Whether a module adds methods to the type that it imports from `path`.
fn extends(source: &Source, path: &[String]) -> bool {
    source.syntax.items.iter().any(|item| {
        let syn::Item::Impl(block) = item else { return false };
        let syn::Type::Path(name) = &*block.self_ty else { return false };
        let names = name.path.segments.last().zip(path.last());
        block.trait_.is_none() && names.is_some_and(|(name, imported)| name.ident == imported)
    })
}

/// The strongly connected components with more than one module.
fn circles(graph: &Graph) -> Vec<Vec<String>> {
    let reach = |from: &String| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![from.clone()]);
        while let Some(module) = next.pop() {
            let others = graph.get(&module).into_iter().flatten();
            next.extend(others.filter(|other| seen.insert((*other).clone())).cloned());
        }
        seen
    };
    let reached: BTreeMap<_, _> = graph.keys().map(|module| (module, reach(module))).collect();
    let mut found = BTreeSet::new();
    for (module, seen) in &reached {
        let back = |other: &&String| reached.get(other).is_some_and(|seen| seen.contains(*module));
        let circle: Vec<_> = seen.iter().filter(back).cloned().collect();
        if circle.len() > 1 {
            found.insert(circle);
        }
    }
    found.into_iter().collect()
}

struct Imports<'a> {
    module: &'a [String],
    found: BTreeSet<Vec<String>>,
}

impl Imports<'_> {
    /// Notes a path from the root of this crate, if it leads into it.
    fn note(&mut self, path: &[String]) {
        let ups = path.iter().take_while(|name| *name == "super").count();
        let inner = match path.first().map(String::as_str) {
            Some("crate") => path[1..].to_vec(),
            Some("super") if ups <= self.module.len() => {
                [&self.module[..self.module.len() - ups], &path[ups..]].concat()
            }
            _ => return,
        };
        self.found.insert(inner);
    }

    fn note_tree(&mut self, before: &mut Vec<String>, tree: &UseTree) {
        match tree {
            UseTree::Path(path) => {
                before.push(path.ident.to_string());
                self.note_tree(before, &path.tree);
                before.pop();
            }
            UseTree::Group(group) => {
                group.items.iter().for_each(|tree| self.note_tree(before, tree));
            }
            UseTree::Name(name) => {
                self.note(&[before.as_slice(), &[name.ident.to_string()]].concat());
            }
            UseTree::Rename(name) => {
                self.note(&[before.as_slice(), &[name.ident.to_string()]].concat());
            }
            UseTree::Glob(_) => self.note(before),
        }
    }
}

impl<'ast> Visit<'ast> for Imports<'_> {
    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        self.note_tree(&mut Vec::new(), &item.tree);
    }

    fn visit_path(&mut self, path: &'ast Path) {
        let names: Vec<_> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        self.note(&names);
        visit::visit_path(self, path);
    }

    // Tests may look at everything.
    fn visit_item_mod(&mut self, module: &'ast syn::ItemMod) {
        if module.ident != "tests" {
            visit::visit_item_mod(self, module);
        }
    }
}

#[test]
fn a_circle_over_three_modules_is_found() {
    use crate::source::example;
    let sources = [
        example("p/src/a.rs", "use crate::b::{self, B};"),
        example("p/src/b/inner.rs", "use super::super::c::C;"),
        example("p/src/c.rs", "fn c() { crate::a::a(); }"),
        example("p/src/d.rs", "use crate::a::A;"),
    ];
    assert_eq!(violations(&sources), ["p/src: break the circle a, b, c"]);
}

#[test]
fn a_circle_below_a_list_of_modules_is_found() {
    use crate::source::example;
    let below = |parent| {
        violations(&[
            example("p/src/a.rs", parent),
            example("p/src/a/b.rs", "use crate::a::c::C;"),
            example("p/src/a/c.rs", "use super::b::B;"),
        ])
    };
    assert_eq!(below("mod b; mod c;"), ["p/src: break the circle b, c"]);
    assert!(below("mod b; mod c; struct A;").is_empty());
}

#[test]
fn methods_for_the_type_of_a_listed_module_are_a_circle() {
    use crate::source::example;
    let with = |block| {
        violations(&[
            example("p/src/a.rs", "mod b; mod c;"),
            example("p/src/a/b.rs", "struct B;"),
            example("p/src/a/c.rs", &format!("use super::b::B; {block}")),
        ])
    };
    assert_eq!(with("impl B {}"), ["p/src: break the circle b, c"]);
    assert!(with("impl Copy for B {}").is_empty());
}

//! One name for one concept: no public type of a released crate shares its name with another.

use std::collections::BTreeMap;

use syn::{Item, Visibility};

use crate::source::Source;

/// Names that stood for more than one type before this rule, and for how many. None may be added.
const KNOWN: &[(&str, usize)] = &[];

/// Public type names that stand for more than one type.
pub(crate) fn duplicates(sources: &[Source]) -> Vec<String> {
    let mut places: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for source in sources {
        for name in source.syntax.items.iter().filter_map(public_type) {
            places.entry(name).or_default().push(&source.path);
        }
    }
    let known = |name: &str| KNOWN.iter().find(|(known, _)| *known == name);
    let allowed = |name: &str| known(name).map_or(1, |(_, types)| *types);
    let shared = places.into_iter().filter(|(name, places)| places.len() > allowed(name));
    shared.map(|(name, places)| format!("{}: rename one {name}", places.join(", "))).collect()
}

fn public_type(item: &Item) -> Option<String> {
    let (visibility, name) = match item {
        Item::Struct(item) => (&item.vis, &item.ident),
        Item::Enum(item) => (&item.vis, &item.ident),
        Item::Trait(item) => (&item.vis, &item.ident),
        Item::Type(item) => (&item.vis, &item.ident),
        _ => return None,
    };
    matches!(visibility, Visibility::Public(_)).then(|| name.to_string())
}

#[test]
fn a_name_of_two_types_is_found() {
    use crate::source::example;
    let sources = [
        example("a/src/lib.rs", "pub struct Reply; struct View;"),
        example("b/src/lib.rs", "pub enum Reply {} pub struct View;"),
    ];
    assert_eq!(duplicates(&sources), ["a/src/lib.rs, b/src/lib.rs: rename one Reply"]);
}

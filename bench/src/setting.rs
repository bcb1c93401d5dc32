//! What two columns must have in common for a comparison of like with like.

use std::collections::BTreeMap;

use serde::Serialize;

/// The cache and the durability of a column, each in a word or two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Setting {
    /// For bftfs the value of `-o cache=`, and those of `write_behind`, `actimeo` and `async_write`
    /// that are set.
    pub cache: &'static str,
    /// For bftfs that of the cluster file.
    pub durability: &'static str,
}

impl Setting {
    /// A directory of this machine.
    pub(crate) const LOCAL: Self = Self { cache: "kernel", durability: "local disk" };
    /// Another network file system; the table of guarantees describes it.
    pub(crate) const PEER: Self = Self { cache: "its own", durability: "its own" };
    /// A directory that the user named.
    pub(crate) const UNKNOWN: Self = Self { cache: "unknown", durability: "unknown" };

    /// The cache for readers, to whom "none" would say that a mount with `actimeo` keeps nothing.
    pub(crate) fn cache_in_words(self) -> String {
        self.cache.replace("none,actimeo", "like NFS")
    }
}

/// The settings of columns, by their names.
#[derive(Debug)]
pub(crate) struct Settings(BTreeMap<String, Setting>);

impl FromIterator<(String, Setting)> for Settings {
    fn from_iter<I: IntoIterator<Item = (String, Setting)>>(columns: I) -> Self {
        Self(columns.into_iter().collect())
    }
}

impl Settings {
    /// Returns the setting of a column.
    pub(crate) fn of(&self, name: &str) -> Setting {
        self.0.get(name).copied().unwrap_or(Setting::UNKNOWN)
    }

    /// Says how the columns `names` differ, if they do or may: a line for each setting.
    pub(crate) fn unlike(&self, names: &[impl AsRef<str>]) -> Option<String> {
        let mut groups: BTreeMap<Setting, Vec<&str>> = BTreeMap::new();
        for name in names.iter().map(AsRef::as_ref) {
            let group = groups.entry(self.of(name)).or_default();
            if !group.contains(&name) {
                group.push(name);
            }
        }
        let peers = groups.get(&Setting::PEER).map_or(0, Vec::len);
        (groups.len() > 1 || peers > 1).then(|| {
            let mut text =
                "Not like for like: these columns differ in cache or durability.".to_owned();
            for (setting, names) in &groups {
                let (cache, durability) = (setting.cache_in_words(), setting.durability);
                text +=
                    &format!("\n  {}: cache {cache}, durability {durability}", names.join(", "));
            }
            text
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_columns_that_differ_are_called_unlike() {
        let none = Setting { cache: "none", durability: "sync" };
        let all = Setting { cache: "all", ..none };
        let columns = [("a", none), ("b", all), ("c", none)];
        let settings: Settings = columns.map(|(n, s)| (n.to_owned(), s)).into_iter().collect();
        assert_eq!(settings.unlike(&["a", "c"]), None);
        let told = settings.unlike(&["a", "b", "c", "a"]).expect("b caches");
        let lines: Vec<_> = told.lines().skip(1).collect();
        assert_eq!(
            lines,
            ["  b: cache all, durability sync", "  a, c: cache none, durability sync"]
        );
    }
}

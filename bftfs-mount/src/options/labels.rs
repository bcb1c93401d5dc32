//! The options with which SELinux labels a mount. The kernel checks their values.

use std::collections::BTreeMap;

use super::OptionsError;

/// See mount(8).
const KEYS: [&str; 4] = ["context", "fscontext", "defcontext", "rootcontext"];

/// The label of each such option that was given.
#[derive(Clone, Debug, Default)]
pub(crate) struct Labels(BTreeMap<String, String>);

impl Labels {
    /// Takes an option that [`is_label`].
    pub(super) fn set(&mut self, word: &str) -> Result<(), OptionsError> {
        let (key, value) = word.split_once('=').unwrap_or((word, ""));
        let label = value.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(value);
        if label.is_empty() || label.contains(|c: char| c == '"' || c == '\\' || c.is_control()) {
            return Err(OptionsError::Label(word.to_owned()));
        }
        self.0.insert(key.to_owned(), label.to_owned());
        Ok(())
    }

    /// The options for the kernel.
    pub(crate) fn words(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(key, label)| format!("{key}=\"{label}\""))
    }
}

/// Whether an option gives a label.
pub(crate) fn is_label(word: &str) -> bool {
    word.split('=').next().is_some_and(|key| KEYS.contains(&key))
}

/// Returns the options of a list that was split at every comma, also within a label's quotes.
pub(crate) fn rejoin(pieces: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let mut words = Vec::<String>::new();
    for piece in pieces {
        match words.last_mut().filter(|last| is_label(last) && last.matches('"').count() == 1) {
            Some(open) => open.extend([",", piece.as_ref()]),
            None => words.push(piece.as_ref().to_owned()),
        }
    }
    words
}

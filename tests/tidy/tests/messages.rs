//! The page of troubles quotes only messages that the programs have.

use crate::source::Text;

const PAGE: &str = "docs/repair.md";

/// Each row begins with a message in code font, in which `…` stands for what varies.
pub(crate) fn violations(files: &[Text]) -> Vec<String> {
    let is_product = |path: &str| {
        let tops = ["bftfs-", "certs/"];
        path.ends_with(".rs")
            && !path.contains("test")
            && tops.iter().any(|it| path.starts_with(it))
    };
    let code = |file: &Text| -> String {
        let lines = file.text.lines().map(str::trim_start).take_while(|it| *it != "mod tests {");
        lines.filter(|it| !it.starts_with("//")).map(|it| it.trim_end_matches('\\')).collect()
    };
    let sources: Vec<_> = files.iter().filter(|file| is_product(&file.path)).map(code).collect();
    let page = files.iter().find(|file| file.path == PAGE).expect("the page exists");
    let rows = page.text.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let messages: Vec<_> = rows.collect();
    assert!(!messages.is_empty(), "{PAGE} has a table of messages");
    let exists = |it: &str| sources.iter().any(|code| it.split('…').all(|it| code.contains(it)));
    let missing = messages.into_iter().filter(|message| !exists(message));
    missing.map(|message| format!("{PAGE}: no program says “{message}”")).collect()
}

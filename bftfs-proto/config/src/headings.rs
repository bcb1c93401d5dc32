//! Lists the commands of a program under headings in its help, which clap cannot do itself.

use std::fmt::Write as _;

use clap::Command;

/// Headings, each with the names of its commands.
pub type Headings = [(&'static str, &'static [&'static str])];

/// Replaces the list of commands in the help. Those that no heading names come last.
#[must_use]
pub fn add(command: Command, headings: &Headings) -> Command {
    let names: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
    let width = names.iter().map(|name| name.len()).max().unwrap_or_default();
    let is_named = |name: &&str| headings.iter().any(|(_, named)| named.contains(name));
    let others: Vec<&str> = names.into_iter().filter(|name| !is_named(name)).collect();
    let bold = *command.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    let groups = headings.iter().copied().chain([("Other commands", &others[..])]);
    for (heading, names) in groups.filter(|(_, names)| !names.is_empty()) {
        _ = writeln!(template, "\n{bold}{heading}:{bold:#}");
        for found in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let summary = found.get_about().map(ToString::to_string).unwrap_or_default();
            _ = writeln!(template, "  {:width$}  {summary}", found.get_name());
        }
    }
    _ = write!(template, "\n{bold}Options:{bold:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

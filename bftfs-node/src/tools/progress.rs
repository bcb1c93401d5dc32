//! Progress of long work, on a terminal.

use std::io::{IsTerminal as _, stderr};

use indicatif::{ProgressBar, ProgressStyle};

/// A progress bar in bytes on standard error, hidden if that is not a terminal.
pub(crate) fn progress_bar(what: &'static str) -> ProgressBar {
    if !stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = "{msg} {wide_bar} {bytes}/{total_bytes} {binary_bytes_per_sec} {eta}";
    let style = ProgressStyle::with_template(style).expect("the template is valid");
    ProgressBar::new(0).with_style(style).with_message(what)
}

/// The same where the total is not known.
pub(crate) fn progress_count(what: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} {bytes} {binary_bytes_per_sec}");
    progress_bar(what).with_style(style.expect("the template is valid"))
}

/// The same for a number of names.
pub(crate) fn progress_names(what: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} {human_pos} names, {elapsed}");
    progress_bar(what).with_style(style.expect("the template is valid"))
}

/// The same for names and blocks together.
pub(crate) fn progress_records(what: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} {human_pos} names and blocks, {elapsed}");
    progress_bar(what).with_style(style.expect("the template is valid"))
}

/// A progress bar for so many packs.
pub(crate) fn progress_packs(what: &'static str, count: usize) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len} packs {eta}");
    let bar = progress_bar(what).with_style(style.expect("the template is valid"));
    bar.set_length(count as u64);
    bar
}

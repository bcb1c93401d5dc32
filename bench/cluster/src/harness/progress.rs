//! Progress messages on standard error: a bar on a terminal, plain lines otherwise.

use std::io::IsTerminal as _;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

/// Without a terminal, a step that takes long is named at this interval.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

/// Shows the progress over a known number of steps.
#[derive(Debug)]
pub struct Progress {
    bar: Option<ProgressBar>,
    /// Without a bar: tells the thread that reminds of long steps which one starts.
    begun: Option<Sender<String>>,
}

impl Progress {
    /// Starts at none of `steps` steps.
    pub fn new(steps: usize) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let template = "{spinner} {msg:48} {bar:12} {pos}/{len} {elapsed_precise}";
            let style = ProgressStyle::with_template(template);
            let bar = ProgressBar::new(steps as u64);
            bar.enable_steady_tick(Duration::from_millis(200));
            match style {
                Ok(style) => bar.with_style(style),
                Err(_) => bar,
            }
        });
        let remind = || reminders(REMINDER_INTERVAL, |line| eprintln!("{line}"));
        Self { begun: bar.is_none().then(remind), bar }
    }

    /// Shows that a step starts.
    pub fn begin(&self, what: &str) {
        if let Some(bar) = &self.bar {
            bar.set_message(what.to_owned());
        }
        if let Some(begun) = &self.begun {
            let _ended = begun.send(what.to_owned());
        }
    }

    /// Shows that a step has ended, with the result `what`.
    pub fn end(&self, what: &str) {
        match &self.bar {
            Some(bar) => {
                bar.println(what);
                bar.inc(1);
            }
            None => eprintln!("{what}"),
        }
    }
}

/// Starts a thread that names the step that it was last told of, whenever that has taken another
/// `interval`. It ends with the sender.
fn reminders(interval: Duration, print: impl Fn(String) + Send + 'static) -> Sender<String> {
    let (sender, begun) = mpsc::channel();
    thread::spawn(move || {
        let Ok(mut step) = begun.recv() else { return };
        let mut since = Instant::now();
        loop {
            match begun.recv_timeout(interval) {
                Ok(next) => (step, since) = (next, Instant::now()),
                Err(RecvTimeoutError::Timeout) => {
                    print(format!("{step}: {} s so far", since.elapsed().as_secs()));
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    });
    sender
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_step_is_named_until_the_progress_ends() {
        let (print, printed) = mpsc::channel();
        let begun = reminders(Duration::from_millis(1), move |line| drop(print.send(line)));
        for step in ["copy", "make"] {
            begun.send(step.to_owned()).expect("the thread runs");
            let line = printed.iter().find(|line| line.starts_with(step)).expect("a reminder");
            assert!(line.ends_with(" s so far"), "{line}");
        }
        drop(begun);
        assert!(printed.iter().all(|line| line.starts_with("make")));
    }
}

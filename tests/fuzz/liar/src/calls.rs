//! The calls of programs on mounts.

use bftfs_file_client::BehindSettings;
use bftfs_fs::policy::SILENCE_NANOS_MAX;
use bftfs_fs::{Operation, Outcome};
use bftfs_proto::client::Failure;
use bftfs_sim::scripted::SECOND;

use crate::judge::names::{Begun, Name};
use crate::run::{CLIENT_KEYS, Run, signer, trace};
use crate::script::Mode;

/// A call that has not returned.
pub(crate) struct OpenCall {
    mount: usize,
    operation: Operation,
    begun: Begun,
}

impl Run<'_> {
    pub(crate) fn add_mount(&mut self, mode: Mode) {
        let at = self.net.users.len();
        let client = u32::try_from(at + 1).expect("there are few mounts");
        let settings = BehindSettings {
            delegates: mode == Mode::WritesBehind,
            // The others have the default.
            write_behind: at.is_multiple_of(2),
            commit_nanos: SECOND,
            patience_nanos: u64::MAX,
            bytes_max: 1 << 20,
        };
        let key = signer(CLIENT_KEYS + at).clone();
        self.net.add_user(client, key, mode != Mode::Strict, Some(settings));
        self.read_notes();
    }

    /// A mount ends without a word. What it has not sent is lost.
    pub(crate) fn kill(&mut self, at: usize) {
        trace!(self, "mount {at} is gone");
        self.net.users[at].runs = false;
        self.calls.retain(|_, call| call.mount != at);
        self.judge.names.excuse_losses();
    }

    /// A program makes a call.
    pub(crate) fn call(&mut self, mount: usize, operation: Operation) {
        if !self.net.users[mount].runs {
            return;
        }
        trace!(self, "mount {mount} calls {operation:?}");
        let begun = self.judge.names.begin(&operation);
        let ticket = self.net.submit_to_files(mount, operation.clone());
        self.calls.insert(ticket, OpenCall { mount, operation, begun });
        self.read_notes();
    }

    /// Whether all calls on a mount have returned.
    pub(crate) fn is_idle(&self, at: usize) -> bool {
        self.calls.values().all(|call| call.mount != at)
    }

    /// Whether a mount would answer a lookup of this name by itself.
    pub(crate) fn has_cached(&mut self, at: usize, name: Name) -> bool {
        self.cast.mounts[at] != Mode::Strict
            && self.net.users[at].runs
            && self.net.knows(at, name.lookup())
    }

    /// As soon as a program knows of a name, it is looked for on all mounts that have it cached.
    pub(crate) fn read_from_caches(&mut self) {
        while let Some(name) = self.judge.names.take_news() {
            for at in 0..self.net.users.len() {
                if self.has_cached(at, name) {
                    self.call(at, name.lookup());
                }
            }
        }
    }

    /// Whether a mount may have been away for so long that it loses what it holds.
    pub(crate) fn may_lose(&self) -> bool {
        self.disturbed >= SILENCE_NANOS_MAX * 2 / 3
    }

    pub(crate) fn returned(&mut self, ticket: u64, result: &Result<Outcome, Failure>) {
        let Some(OpenCall { mount, operation, begun }) = self.calls.remove(&ticket) else { return };
        trace!(self, "mount {mount} returns from {operation:?} with {result:?}");
        if self.may_lose() {
            self.judge.names.excuse_losses();
        }
        let judged = match result {
            Ok(outcome) => self.judge.names.end(&operation, begun, outcome),
            Err(failure) => Err(format!("failure: {failure}")),
        };
        if let Err(why) = judged {
            self.judge.fail(format!("{why}: mount {mount} got {result:?} for {operation:?}"));
        }
        self.follow_up(&operation, matches!(result, Ok(Ok(_))));
    }
}

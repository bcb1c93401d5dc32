//! Stands between a host's file client and the agreement's client, to watch and to sabotage.

use std::collections::BTreeSet;

use bftfs_file_client::{AgreementClient, FILE_TICKETS};
use bftfs_proto::caching::CacheView;
use bftfs_proto::client::{Client, ClientInput, ClientOutput};
use bftfs_proto::types::{Mono, Now};
use bytes::Bytes;

#[derive(Debug)]
pub(super) struct Tap {
    pub(super) core: Client,
    /// Whether the workload calls the file client. Otherwise it submits encoded operations.
    pub(super) has_files: bool,
    /// Turns a request of the file client into an operation of the service.
    pub(super) wrap: fn(Bytes) -> Bytes,
    /// What every lookup in the cache finds, in a run that breaks it on purpose.
    pub(super) forged: Option<Bytes>,
    /// Whether the last output ended a request that was withdrawn.
    pub(super) is_withdrawal: bool,
    withdrawn: BTreeSet<u64>,
}

impl Tap {
    pub(super) fn new(core: Client, has_files: bool) -> Self {
        let (wrap, withdrawn) = (|operation| operation, BTreeSet::new());
        Self { core, has_files, wrap, forged: None, is_withdrawal: false, withdrawn }
    }
}

impl AgreementClient for Tap {
    fn handle(&mut self, now: Now, mut input: ClientInput) {
        if let ClientInput::Submit { ticket: FILE_TICKETS.., operation, .. } = &mut input {
            *operation = (self.wrap)(operation.clone());
        } else if let ClientInput::Withdraw(ticket) = input {
            self.withdrawn.insert(ticket);
        }
        self.core.handle(now, input);
    }

    fn poll_output(&mut self) -> Option<ClientOutput> {
        let output = self.core.poll_output();
        self.is_withdrawal = matches!(
            &output, Some(ClientOutput::Complete { ticket, .. }) if self.withdrawn.remove(ticket)
        );
        output
    }

    fn poll_timeout(&self) -> Option<Mono> {
        self.core.poll_timeout()
    }

    fn lookup(&mut self, now: Mono, key: &Bytes) -> Option<Bytes> {
        self.forged.clone().or_else(|| self.core.lookup(now, key))
    }

    fn read_cache(&mut self, now: Mono, read: &mut dyn FnMut(&mut dyn CacheView) -> bool) {
        AgreementClient::read_cache(&mut self.core, now, read);
    }
}

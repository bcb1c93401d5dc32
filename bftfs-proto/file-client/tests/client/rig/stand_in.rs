//! What takes the place of the agreement's client.

use std::collections::VecDeque;

use bftfs_file_client::AgreementClient;
use bftfs_proto::caching::CacheView;
use bftfs_proto::client::{ClientInput, ClientOutput};
use bftfs_proto::service::Context;
use bftfs_proto::types::{Mono, Now, SessionId};
use bytes::Bytes;

use super::cache::Cache;
use super::replicas::CLIENT;
use crate::harness::Host;

/// The rig takes its inputs, and gives it its outputs.
pub(super) struct StandIn {
    pub(super) session: SessionId,
    pub(super) inputs: VecDeque<ClientInput>,
    pub(super) outputs: VecDeque<ClientOutput>,
    pub(super) cache: Cache,
    /// A lookup finds whatever `replicas` would answer.
    pub(super) trusting: bool,
    /// Those of the rig while it drives this client, and otherwise a placeholder.
    pub(super) replicas: Host,
}

impl StandIn {
    pub(super) fn new(session: SessionId) -> Self {
        let (inputs, outputs, cache) = Default::default();
        Self { session, inputs, outputs, cache, trusting: false, replicas: Host::new() }
    }
}

impl AgreementClient for StandIn {
    fn handle(&mut self, _: Now, input: ClientInput) {
        self.inputs.push_back(input);
    }

    fn poll_output(&mut self) -> Option<ClientOutput> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Mono> {
        None
    }

    fn lookup(&mut self, _: Mono, key: &Bytes) -> Option<Bytes> {
        let context = Context { client: CLIENT, session: self.session, ..self.replicas.context() };
        if self.trusting { self.replicas.query_as(&context, key) } else { self.cache.get(key) }
    }

    fn read_cache(&mut self, _: Mono, read: &mut dyn FnMut(&mut dyn CacheView) -> bool) {
        read(&mut self.cache);
    }
}

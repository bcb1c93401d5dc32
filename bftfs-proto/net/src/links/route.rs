//! Which address of a replica is dialled next: the agreed one takes turns with those of its name,
//! and with one to which it is being moved. So neither a resolver that is down nor one that lies
//! keeps anybody from the agreed address.

use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::thread::{self, JoinHandle};

use bftfs_config::hosts::Host;

#[derive(Debug, Default)]
pub(super) struct Route {
    /// The name, and the agreed address with which it ends.
    host: Option<(Host, SocketAddr)>,
    /// A thread, because a runtime does not end while one of its tasks waits for the resolver.
    lookup: Option<JoinHandle<Result<Vec<IpAddr>, String>>>,
    /// The last answer. It stays while the resolver fails.
    found: Vec<IpAddr>,
    /// Why the last lookup failed.
    trouble: Option<String>,
    /// Whether the last attempt was at another address than the agreed one.
    is_detour: bool,
    /// Whether it was at the agreed address, and failed.
    has_failed: bool,
    detours: usize,
}

impl Route {
    pub(super) fn new(host: Option<(Host, SocketAddr)>) -> Self {
        Self { host, ..Self::default() }
    }

    /// The address for this attempt. The name is resolved meanwhile, for the next one.
    pub(super) fn next(&mut self, agreed: SocketAddr, expected: Option<SocketAddr>) -> SocketAddr {
        if self.host.as_ref().is_some_and(|(_, of)| *of != agreed) {
            *self = Self::default();
        }
        let finished = self.lookup.take_if(|lookup| lookup.is_finished());
        match finished.and_then(|lookup| lookup.join().ok()) {
            Some(Ok(found)) => (self.found, self.trouble) = (found, None),
            Some(Err(why)) => self.trouble = Some(why),
            None => {}
        }
        if let Some((host, _)) = self.host.clone().filter(|_| self.lookup.is_none()) {
            let lookup = thread::Builder::new().name("resolver".into());
            self.lookup = lookup.spawn(move || host.resolve()).ok();
        }
        let named = self.found.iter().map(|ip| SocketAddr::new(*ip, agreed.port()));
        let others: Vec<_> = named.chain(expected).filter(|it| *it != agreed).collect();
        self.is_detour = mem::take(&mut self.has_failed) && !others.is_empty();
        if !self.is_detour {
            return agreed;
        }
        self.detours = (self.detours + 1) % others.len();
        others[self.detours]
    }

    /// Whether the last address was not the agreed one.
    pub(super) fn is_detour(&self) -> bool {
        self.is_detour
    }

    /// The replica has answered at the agreed address after all.
    pub(super) fn succeed_directly(&mut self) {
        (self.is_detour, self.has_failed) = (false, false);
    }

    /// The replica did not answer at the last address.
    pub(super) fn fail(&mut self) {
        self.has_failed = !self.is_detour;
    }

    /// What is wrong with the name.
    pub(super) fn name_trouble(&self) -> Option<String> {
        self.trouble.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_second_attempt_is_for_the_agreed_address() {
        let at = |last: u8| SocketAddr::from(([192, 0, 2, last], 4800));
        let mut route = Route { found: [1, 2, 3].map(|it| at(it).ip()).into(), ..Route::default() };
        let attempts = [(2, true), (2, false), (3, true), (2, false), (1, false), (2, false)];
        for (expected, answers) in attempts {
            assert_eq!(route.next(at(2), None), at(expected));
            if !answers {
                route.fail();
            }
        }
        route.host = Some(("localhost".parse().unwrap(), at(2)));
        assert_eq!(route.next(at(9), None), at(9), "the name was that of the former machine");
        assert!(route.host.is_none());
        for expected in [7, 9, 7] {
            route.fail();
            assert_eq!(route.next(at(9), Some(at(7))), at(expected), "it is being moved");
        }
    }
}

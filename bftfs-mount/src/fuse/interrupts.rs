//! The kernel's notices that the thread of a request has a signal.
//!
//! One comes for the first signal, and does not tell whether that ends the process. It ends a wait
//! for a lock. Other calls go on, as on a local file system, unless `/proc` shows that their thread
//! is killed.
//!
//! Of a thread outside the mount's PID namespace, the notice is all that is known. Its call ends
//! with EINTR long after it, and only if it changes nothing: a program that lives on would repeat
//! a change that may have been made, and take a close for done.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use fuser::RequestId;
use parking_lot::Mutex;

use super::Fuse;
use super::asked::Asked;
use crate::session::{Completion, Interrupt};
use crate::stats::Kind;

/// How long the call of a thread that cannot be seen goes on after a signal.
const UNSEEN_PAUSE: Duration = Duration::from_secs(30);

/// The requests that a signal may end. Clones share everything.
#[derive(Clone, Debug, Default)]
pub(super) struct Interrupts {
    table: Arc<Mutex<HashMap<RequestId, Interrupt>>>,
}

impl Interrupts {
    /// The thread of a request has a signal.
    pub(super) fn raise(&self, request: RequestId) {
        let interrupt = self.table.lock().remove(&request);
        interrupt.iter().for_each(Interrupt::raise);
    }

    /// Returns what is raised if the thread of a request has a signal before `call` ends.
    pub(super) fn expect<T: 'static>(
        &self,
        request: RequestId,
        call: Completion<T>,
    ) -> (Interrupt, Completion<T>) {
        let (signal, table) = (Interrupt::default(), Arc::clone(&self.table));
        table.lock().insert(request, signal.clone());
        (signal, call.afterwards(move || drop(table.lock().remove(&request))))
    }
}

/// Whether each request of this kind can fail and be repeated without harm. An open may truncate,
/// and a failed read of a mapped page is a SIGBUS.
pub(super) fn is_repeatable(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Lookup
            | Kind::Getattr
            | Kind::Readlink
            | Kind::Fsync
            | Kind::Opendir
            | Kind::Readdir
            | Kind::Fsyncdir
            | Kind::Statfs
            | Kind::Access
            | Kind::Lseek
            | Kind::Getxattr
            | Kind::Listxattr
            | Kind::Getlk
    )
}

impl Fuse {
    /// Lets a signal end a call that `is_repeatable`, if its thread cannot be seen.
    pub(super) fn heeding_unseen<T: 'static>(
        &self,
        request: &Asked<'_>,
        is_repeatable: bool,
        call: Completion<T>,
    ) -> Completion<T> {
        if request.pid() != 0 || !is_repeatable {
            return call;
        }
        let (signal, call) = self.interrupts.expect(request.request_id(), call);
        self.volume.session().end_after(&signal, UNSEEN_PAUSE, &call);
        call
    }
}

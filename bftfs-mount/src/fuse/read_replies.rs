//! Replies to reads whose buffer may be a page of a mapping.
//!
//! The kernel completes an asynchronous read in the thread that replies, and locks the pages of its
//! buffer there. A drop may hold that lock until a write-back is answered. No request tells whether
//! it is asynchronous, so these replies have a thread that serves nothing else.

use std::sync::{OnceLock, mpsc};

use bytes::Bytes;
use fuser::ReplyData;

use super::Fuse;
use super::asked::Asked;
use crate::session::Completion;
use crate::session::timer::Action;
use crate::stats::Kind;

/// The way to that thread, once it is needed.
#[derive(Default)]
pub(super) struct ReadReplies(OnceLock<mpsc::Sender<Action>>);

impl Fuse {
    /// A read for the kernel's pages, or into the memory of a program.
    pub(super) fn reading(
        &self,
        request: &Asked<'_>,
        is_for_pages: bool,
        reply: ReplyData,
    ) -> Completion<Bytes> {
        if is_for_pages || !self.volume.mapped().is_exposed() {
            return self.data(request, Kind::Read, reply);
        }
        let start = || {
            let (sender, replies) = mpsc::channel::<Action>();
            self.kernel.aside(move |kernel| {
                kernel.post_sentinel();
                replies.into_iter().for_each(|reply| reply());
            });
            sender
        };
        let replies = self.read_replies.0.get_or_init(start).clone();
        let under_way = self.volume.mapped().reads.begin();
        self.call(request, Kind::Read, move |result: Result<Bytes, _>| {
            let answer = move || {
                match result {
                    Ok(data) => reply.data(&data),
                    Err(errno) => reply.error(errno),
                }
                drop(under_way);
            };
            if let Err(mpsc::SendError(answer)) = replies.send(Box::new(answer)) {
                answer();
            }
        })
    }
}

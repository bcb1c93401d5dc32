//! The end of a session whose requests have no answers yet (decision 0065).
//!
//! They may have been executed. So the client first asks for the session's
//! [record](crate::expired). A request that is in it completes with its result. Any other was never
//! executed, and goes into the next session. Without a record all fail: none is repeated blindly.

use bytes::Bytes;

use crate::codec;
use crate::expired::ExpiredSession;
use crate::message::{Answer, Tag};
use crate::types::SessionId;

use super::calls::{Call, Submission};
use super::{Client, ClientEvent, ClientOutput, Failure};

impl Client {
    /// The replicas say of this call that its session does not exist.
    pub(super) fn lose_session(&mut self, call: Call) {
        let Tag::Ordered(session, ..) = call.tag else { return };
        self.session = None;
        self.reset_cache();
        self.calls.insert(Call::new(call.submission, call.tag, call.question, self.now));
        if self.calls.is_any_ordered_awaited() {
            self.inquire(session);
        } else {
            self.settle_session(session, Some(&ExpiredSession::new()));
        }
    }

    /// Asks for the record. Until it is here, the calls of the session stay, and may be given up.
    pub(super) fn inquire(&mut self, session: SessionId) {
        self.inquiry = Some(Tag::Read(session, self.next_read));
        self.send_read(Submission::own(Bytes::new()), session);
    }

    /// A quorum has answered. Replicas of release 0.5.0 treat the question as any other read.
    pub(super) fn on_record(&mut self, session: SessionId, answer: Answer) {
        let Answer::Result(record) = answer else { return self.settle_session(session, None) };
        self.settle_session(session, codec::decode(&record.to_bytes()).ok().as_ref());
    }

    /// Ends the calls of the lost session, and opens the next one.
    fn settle_session(&mut self, session: SessionId, record: Option<&ExpiredSession>) {
        self.inquiry = None;
        let lost = ClientEvent::SessionLost { session, is_settled: record.is_some() };
        if let Some(record) = record {
            self.calls.drain_ordered().into_iter().for_each(|call| self.settle_call(call, record));
        }
        self.outputs.push_back(ClientOutput::Event(lost));
        self.fail_ordered();
        self.nonce = self.nonce.wrapping_add(1);
        self.open_session();
    }

    fn settle_call(&mut self, Call { submission, tag, .. }: Call, record: &ExpiredSession) {
        let (Tag::Ordered(_, slot, number), Some(_)) = (tag, submission.ticket) else { return };
        let executed = record.iter().find(|last| (last.slot, last.number) == (slot, number));
        // A record cannot tell whether a large result is that of a read, so the user's word counts.
        match executed.filter(|last| last.result.is_some() || !submission.how.is_read()) {
            Some(last) => {
                self.complete_submission(
                    &submission,
                    last.result.clone().ok_or(Failure::ResultLost),
                );
            }
            None => self.enqueue(submission),
        }
    }
}

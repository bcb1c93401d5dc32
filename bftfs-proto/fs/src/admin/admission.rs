//! Admits a client together with its subtree, so that one round of approval does both (decision
//! 0073). A rule names its subtree by inode, and that exists only after the last approval.

use alloc::vec::Vec;

use crate::admin::guard::is_guarded;
use crate::admin::registry::{self, SUBTREE_NAMES_MAX};
use crate::admin::requests::Tally;
use crate::attributes::{Ino, ROOT};
use crate::errno::Errno;
use crate::files::directory::check_name;
use crate::operation::{Operation, Outcome, RegisteredClient, Response, Rule, SubtreeAdmission};
use crate::state::{Reader, Writer};

impl Reader<'_> {
    /// The last directory on the path that exists, and the names that can be made below it.
    fn missing<'a>(
        &self,
        names: &'a [&'a [u8]],
        &SubtreeAdmission { owner: (uid, _), is_retained, .. }: &SubtreeAdmission,
    ) -> Result<(Ino, &'a [&'a [u8]]), Errno> {
        let (mut last, mut rest) = (ROOT, names);
        while let [name, more @ ..] = rest
            && let (_, Some(found)) = self.find(last, name)?
        {
            (last, rest) = (found.ino, more);
            // The owner of a parent can replace the subtree, and choose its ACL.
            let is_foreign = ![0, uid].contains(&self.rights(last)?.uid);
            if is_foreign && !rest.is_empty() && self.retained_top(last) != Some(last) {
                return Err(Errno::EACCES);
            }
        }
        let top = self.retained_top(last);
        // Whoever made it first would choose the client's files, or their protection.
        if rest.is_empty() && top != Some(last) {
            return Err(Errno::EEXIST);
        }
        if top.is_some() != is_retained {
            return Err(Errno::ENODATA);
        }
        if !rest.is_empty() {
            self.check_directories(last, rest)?;
        }
        Ok((last, rest))
    }
}

impl Writer<'_> {
    /// [`crate::history::HistoryChange::Admit`].
    pub(crate) fn admit(&mut self, admission: &SubtreeAdmission, request: &Operation) -> Outcome {
        let &SubtreeAdmission { client, ref record, ref path, owner, .. } = admission;
        let names = Vec::from_iter(path.split(|byte| *byte == b'/').take(SUBTREE_NAMES_MAX + 1));
        names.iter().try_for_each(|name| check_name(name))?;
        let rule = record.rule.clone().filter(|it| it.subtree.is_none() && !it.admin);
        let rule = rule.filter(|_| names.len() <= SUBTREE_NAMES_MAX).ok_or(Errno::EINVAL)?;
        if registry::client(self.tree, client).is_some() {
            return Err(Errno::ESTALE);
        }
        self.reader().check_client(client, record)?;
        let (is_guarded, mut place) = (is_guarded(self.tree), (ROOT, &names[..]));
        if !is_guarded || self.is_last_request(request) {
            place = self.reader().missing(&names, admission)?;
            self.start_index();
            if !self.reader().is_indexed() {
                return Err(Errno::EBUSY);
            }
        }
        let others = match is_guarded.then(|| self.count_request(request)).transpose()? {
            Some(Tally::Waits { asked, needed }) => {
                return Ok(Response::Requested { asked, needed });
            }
            Some(Tally::Enough(others)) => others,
            None => {
                self.settle_alone(request);
                Vec::new()
            }
        };
        let (mut subtree, missing) = place;
        for name in missing {
            subtree = self.make_checked_directory(subtree, name, self.reader().needs_home(subtree));
            self.end_making(subtree);
        }
        if !missing.is_empty() {
            self.edit(subtree, |inode| (inode.uid, inode.gid) = owner);
        }
        let rule = Some(Rule { subtree: Some(subtree), ..rule });
        let record = RegisteredClient { rule, ..record.clone() };
        // Programs of earlier releases read the log too.
        self.log_change(&Operation::SetClient { client, record: record.clone() }, others);
        self.write_record(client, &record);
        Ok(Response::Done)
    }
}

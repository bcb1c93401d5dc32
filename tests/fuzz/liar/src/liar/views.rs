//! The liar's proofs, VIEW-CHANGEs and NEW-VIEWs, made of the signatures that it has heard.

use std::collections::BTreeMap;

use bftfs_proto::auth::Signature;
use bftfs_proto::message::{Batch, Checkpoint, Data, Message, NewView, ViewChange, Vote};
use bftfs_proto::replica::{Choice, choose};
use bftfs_proto::types::{Seq, View};

use crate::rules::Ends;
use crate::run::Run;
use crate::script::Dice;

impl Run<'_> {
    /// Shows a certificate, a NEW-VIEW or a change of the members that any replica has. It may lack
    /// a signature.
    pub(crate) fn show_proof(&mut self, dice: &mut Dice<'_>) {
        let (_, to) = self.audience(dice);
        let Some(mut proof) = dice.recent(&self.liar.heard.proofs).cloned() else { return };
        let mounts: Ends = if dice.one_in(2) { 0xff00 } else { 0 };
        if dice.one_in(8) {
            match &mut proof {
                Message::Data(Data::Stable(certificate, _)) => _ = certificate.pop(),
                Message::Members(steps) => steps.iter_mut().for_each(|of| _ = of.certificate.pop()),
                Message::NewView(new_view) => _ = new_view.changes.pop(),
                _ => {}
            }
        }
        self.say(to | mounts, &proof, None);
    }

    /// All certificates that the checkpoints of others make with its own, the oldest first.
    fn certificates(&self) -> Vec<Vec<Checkpoint>> {
        let (own, mut by_seq) = (self.own(), BTreeMap::<Seq, Vec<Checkpoint>>::new());
        for claim in self.liar.heard.claims.iter().filter(|claim| claim.replica != own.id) {
            let sign =
                || Checkpoint::sign(&own.known.id, &own.signer, own.id, claim.seq, claim.state);
            by_seq.entry(claim.seq).or_insert_with(|| vec![sign()]).push(claim.clone());
        }
        let complete = by_seq.into_iter().filter(|(seq, of)| of.len() >= own.known.quorum_at(*seq));
        [Vec::new()].into_iter().chain(complete.map(|(_, claims)| claims)).collect()
    }

    /// A VIEW-CHANGE from some stable checkpoint. It reports nothing, or for each number the first
    /// or the last proposal, as of its own view or of the latest one.
    fn testimony(&self, dice: &mut Dice<'_>, view: View) -> ViewChange {
        let certificate = dice.recent(&self.certificates()).cloned().unwrap_or_default();
        let stable = certificate.first().map_or(Seq(0), |claim| claim.seq);
        let (takes_last, is_latest) = (dice.one_in(2), dice.one_in(2));
        let window = stable.0 + 1..=stable.0 + self.net.cluster.window;
        let mut votes = BTreeMap::new();
        for vote in &self.liar.heard.proposals {
            let is_taken = takes_last || !votes.contains_key(&vote.seq);
            if is_taken && vote.view < view && window.contains(&vote.seq.0) {
                let view = if is_latest { View(view.0 - 1) } else { vote.view };
                votes.insert(vote.seq, Vote { view, ..*vote });
            }
        }
        let (votes, lists) = (Vec::from_iter(votes.into_values()), dice.pick(&[0, 3, 3, 2, 7, 4]));
        let [prepared, accepted, chosen] =
            [1, 2, 4].map(|list| if lists & list == 0 { Vec::new() } else { votes.clone() });
        let (own, signature) = (self.own(), Signature::NONE);
        let replica = own.id;
        ViewChange { replica, view, stable, certificate, prepared, accepted, chosen, signature }
            .sign(&self.net.cluster.id, &own.signer)
    }

    /// Sends a VIEW-CHANGE for the view that has not begun, or else for the next one.
    pub(crate) fn change_view(&mut self, dice: &mut Dice<'_>) {
        let ((one, to), view) = (self.audience(dice), self.some_view(dice));
        let view = View(view.0.saturating_add(self.net.hosts[one].replica.is_active().into()));
        self.say(to, &Message::ViewChange(self.testimony(dice, view)), None);
    }

    /// Sends a NEW-VIEW from its own VIEW-CHANGE and those of all others or all but one. Now and
    /// then the choice does not follow from them.
    pub(crate) fn begin_view(&mut self, dice: &mut Dice<'_>) {
        let ((one, to), view) = (self.audience(dice), self.some_view(dice));
        let (own, omitted) = (self.own(), dice.one_in(2).then(|| self.net.hosts[one].id));
        let heard = self.liar.heard.changes.iter().filter(|change| change.view == view);
        let mut changes: BTreeMap<_, _> = heard.map(|of| (of.replica, of.clone())).collect();
        changes.retain(|id, _| Some(*id) != omitted);
        changes.insert(own.id, self.testimony(dice, view));
        let changes: Vec<ViewChange> = changes.into_values().collect();
        let nothing = Choice { stable: Seq(0), chosen: Vec::new() };
        let Choice { stable, mut chosen } = choose(&own.known, &changes).unwrap_or(nothing);
        match dice.below(12) {
            10 => _ = chosen.pop(),
            11 => chosen.push(Batch::null().digest(&self.net.cluster.id)),
            _ => {}
        }
        let new_view = NewView { view, changes, stable, chosen, signature: Signature::NONE };
        self.say(to, &Message::NewView(new_view.sign(&self.net.cluster.id, &own.signer)), None);
    }
}

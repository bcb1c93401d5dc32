//! The bytes of messages, calls, outcomes and records, and what is digested and signed of them.
//!
//! A sample is bytes, and the value that they stand for as JSON. That has the names of all variants
//! and fields in their order. Today's code has to decode the bytes to that value, and to encode the
//! value to the bytes.

use std::collections::BTreeMap;
use std::path::Path;

use bftfs_fs::{Call, Operation, Response, decode_outcome, encode_outcome};
use bftfs_ops::OperatorCommand;
use bftfs_proto::auth::{MacKey, Signer};
use bftfs_proto::contents::PIECE_BYTES;
use bftfs_proto::engine::Record;
use bftfs_proto::evidence::Evidence;
use bftfs_proto::message::{Answer, Body, Checkpoint, Data, Message, Request, sign_together};
use bftfs_proto::types::{ClientId, Principal, ReplicaId};
use bftfs_proto::{Digest, codec, frame};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::text::{self, hex, unhex};

pub(crate) const FILE: &str = "encodings.txt";
pub(crate) const VARIANTS_FILE: &str = "variants.txt";

const CLUSTER: Digest = Digest([0xc1; 32]);
const RULE: &str = "A released encoding never changes: replicas and mounts of that release, and \
                    its data, would not be understood. New variants go at the end of their enum.";

/// Enums by their names, each with its variants in order.
pub(crate) type Enums = BTreeMap<String, Vec<String>>;

pub(crate) fn check(release: &Path) {
    let mut changes = Vec::new();
    for sample in text::read(&release.join(FILE)) {
        let kind = sample.head.split(' ').next().unwrap();
        let bytes = Bytes::from(unhex(&sample.given[0]));
        let actual = describe(kind, &bytes).unwrap_or_else(|| vec!["malformed".to_owned()]);
        if let Some((_, expected, actual)) = sample.difference(&actual) {
            let (place, head) = (&sample.place, &sample.head);
            changes.push(format!("{place}: {head}\n  expected: {expected}\n  actual:   {actual}"));
        }
    }
    let first = changes[..changes.len().min(5)].join("\n");
    assert!(changes.is_empty(), "{} samples differ, first:\n{first}\n{RULE}", changes.len());
}

/// The enums of a release.
pub(crate) fn enums(release: &Path) -> Enums {
    let entries = text::read(&release.join(VARIANTS_FILE));
    entries.into_iter().map(|entry| (entry.head, entry.expected)).collect()
}

/// Each variant of the release has a sample, and today's enums begin with these variants.
pub(crate) fn check_variants(release: &Path, today: &Enums) {
    let samples = text::read(&release.join(FILE));
    for (name, variants) in enums(release) {
        for (index, variant) in variants.iter().enumerate() {
            let label = format!(" {name}::{variant}");
            assert!(
                samples.iter().any(|sample| sample.head.ends_with(&label)),
                "no sample:{label}"
            );
            let found = today.get(&name).and_then(|variants| variants.get(index));
            assert!(
                found == Some(variant),
                "variant {index} of {name} is {variant} in {}, and {found:?} here.\n{RULE}",
                release.display()
            );
        }
    }
}

/// What today's code makes of the bytes of a sample. `None` if it cannot decode them.
pub(crate) fn describe(kind: &str, bytes: &Bytes) -> Option<Vec<String>> {
    match kind {
        "message" => message(bytes),
        "record" => plain::<Record>(bytes),
        "evidence" => plain::<Evidence>(bytes),
        "principal" => plain::<Principal>(bytes),
        "call" => call(bytes),
        "outcome" => outcome(bytes),
        "command" => command(bytes),
        "frame" => opened(bytes),
        "compressed" => expanded(bytes),
        "signed-together" => Some(signed_together(bytes)),
        "long-answer" => Some(long_answer(bytes)),
        other => panic!("there are no samples of the kind {other}"),
    }
}

fn both_ways(value: &impl Serialize, encoded: &[u8], bytes: &[u8]) -> Vec<String> {
    let mut lines = vec![serde_json::to_string(value).unwrap()];
    if encoded != bytes {
        lines.push(format!("it is encoded as {}", hex(encoded)));
    }
    lines
}

fn plain<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<Vec<String>> {
    let value: T = codec::decode(bytes).ok()?;
    Some(both_ways(&value, &codec::encode(&value), bytes))
}

fn call(bytes: &Bytes) -> Option<Vec<String>> {
    let call = Call::decode(bytes).ok()?;
    let mut lines = both_ways(&call, &call.encode(), bytes);
    if let Operation::Write { data, .. }
    | Operation::WriteBack { data, .. }
    | Operation::Log { data, .. } = &call.operation
    {
        lines.push(format!("data {}", hex(data)));
    }
    lines.push(format!("level {}", call.operation.level()));
    Some(lines)
}

fn outcome(bytes: &Bytes) -> Option<Vec<String>> {
    let outcome = decode_outcome(bytes).ok()?;
    let mut lines = both_ways(&outcome, &encode_outcome(&outcome), bytes);
    match outcome {
        Ok(Response::Data(data)) => lines.push(format!("data {}", hex(&data.to_bytes()))),
        Ok(_) => {}
        Err(errno) => lines.push(format!("errno {}", errno.code())),
    }
    Some(lines)
}

/// A command on a replica's status socket.
fn command(bytes: &[u8]) -> Option<Vec<String>> {
    let command: OperatorCommand = serde_json::from_slice(bytes).ok()?;
    Some(both_ways(&command, &serde_json::to_vec(&command).unwrap(), bytes))
}

fn signer() -> Signer {
    Signer::from_seed(&[0x51; 32])
}

/// The key of the link from replica 2 to client 3.
pub(crate) fn link() -> (MacKey, Principal) {
    let (from, to) = (Principal::Replica(ReplicaId(2)), Principal::Client(ClientId(3)));
    (MacKey::derive(&[0x5e; 32], &CLUSTER, from, to), from)
}

fn message(bytes: &[u8]) -> Option<Vec<String>> {
    let message: Message = codec::decode(bytes).ok()?;
    let mut lines = both_ways(&message, &message.encode(), bytes);
    lines.push(format!("mac {}", hex(&link().0.tag(&Digest::of(bytes)))));
    let digest = |digest: Digest| format!("digest {digest}");
    let signature = |signature| format!("signature {}", hex(&codec::encode(&signature)));
    match message {
        Message::Request(request) => {
            lines.extend([request.digest(&CLUSTER), request.signed(&CLUSTER)].map(digest));
            lines.push(signature(request.sign(&CLUSTER, &signer()).signature));
        }
        Message::Reply(reply) => lines.extend(reply.answer.map(|it| digest(it.digest(&CLUSTER)))),
        Message::PrePrepare(proposal) => lines.push(digest(proposal.batch.digest(&CLUSTER))),
        Message::Data(Data::Stable(_, root)) => lines.push(digest(root.digest(&CLUSTER))),
        Message::Checkpoint(Checkpoint { replica, seq, state, .. }) => {
            let signed = Checkpoint::sign(&CLUSTER, &signer(), replica, seq, state);
            lines.push(signature(signed.signature));
        }
        Message::ViewChange(it) => lines.push(signature(it.sign(&CLUSTER, &signer()).signature)),
        Message::NewView(it) => lines.push(signature(it.sign(&CLUSTER, &signer()).signature)),
        Message::Members(steps) => {
            lines.extend(steps.iter().map(|step| digest(step.change.history(&step.before))));
        }
        _ => {}
    }
    Some(lines)
}

/// The messages of a frame.
fn opened(bytes: &[u8]) -> Option<Vec<String>> {
    let (key, from) = link();
    let (mut lines, mut encoded) = (Vec::new(), Vec::new());
    for message in frame::open(&key, from, bytes).ok()? {
        let message = message.ok()?.0.into_inner();
        lines.push(serde_json::to_string(&message).unwrap());
        encoded.extend(message.encode());
    }
    lines.push(format!("sealed {}", hex(&key.seal(&encoded))));
    Some(lines)
}

/// The plain form of a compressed frame. Later releases may compress it otherwise.
fn expanded(bytes: &[u8]) -> Option<Vec<String>> {
    Some(vec![hex(&bftfs_net::compression::expand(bytes).ok()?)])
}

/// Requests with one signature, one for each of these nonces.
fn signed_together(nonces: &[u8]) -> Vec<String> {
    let open = |nonce: &u8| Request::new(ClientId(3), Body::Open(7, (*nonce).into()), ReplicaId(2));
    let mut requests: Vec<Request> = nonces.iter().map(open).collect();
    sign_together(&CLUSTER, &signer(), &mut requests.iter_mut().collect::<Vec<_>>());
    requests.iter().map(|request| hex(&codec::encode(request))).collect()
}

/// The digest of a result that is hashed in pieces.
fn long_answer(result: &Bytes) -> Vec<String> {
    assert!(result.len() > 2 * PIECE_BYTES, "it has several pieces");
    vec![format!("digest {}", Answer::Result(result.clone().into()).digest(&CLUSTER))]
}

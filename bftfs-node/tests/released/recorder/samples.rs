//! Makes a sample of every variant of every enum that is encoded, however deeply it is nested.
//!
//! A type tells serde what it consists of. [`Maker`] answers with numbers that differ from each
//! other, and notes the enums that it meets. So no list of variants has to be kept by hand.

use std::collections::VecDeque;

use bftfs_fs::{Call, Outcome, encode_outcome};
use bftfs_net::compression::compress;
use bftfs_ops::OperatorCommand;
use bftfs_proto::auth::MAC_BYTES;
use bftfs_proto::codec;
use bftfs_proto::contents::PIECE_BYTES;
use bftfs_proto::engine::Record;
use bftfs_proto::evidence::Evidence;
use bftfs_proto::message::{Message, Tag};
use bftfs_proto::types::{Principal, SessionId};
use bytes::Bytes;
use serde::de::value::{Error, U32Deserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};
use serde::{Serialize, forward_to_deserialize_any};

use crate::encodings::{Enums, describe, link};
use crate::text::{Entry, hex, variant};

type Names = &'static [&'static str];

/// Makes one value.
#[derive(Default)]
struct Maker {
    /// Counts the numbers.
    count: u16,
    /// The last truth value.
    truth: bool,
    /// Options and lists are empty.
    empty: bool,
    /// The variants to take, in the order in which enums are met. After them, the first.
    choices: Vec<u32>,
    /// The enums that were met.
    met: Vec<(&'static str, Names)>,
}

impl Maker {
    fn next(&mut self) -> u16 {
        self.count += 1;
        self.count
    }

    fn length(&self) -> usize {
        if self.empty { 0 } else { 2 }
    }
}

/// Methods that answer with a value. Numbers do not fit the next smaller type.
macro_rules! values {
    ($($method:ident, $visit:ident, |$number:ident| $value:expr;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let $number = self.next();
            visitor.$visit($value)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Maker {
    type Error = Error;

    forward_to_deserialize_any! {
        i8 i16 i32 f32 f64 char str bytes unit unit_struct identifier ignored_any
    }

    values! {
        deserialize_u8, visit_u8, |n| (n % 251).to_le_bytes()[0];
        deserialize_u16, visit_u16, |n| 1000 + n;
        deserialize_u32, visit_u32, |n| 100_000 + u32::from(n);
        deserialize_u64, visit_u64, |n| 10_000_000_000 + u64::from(n);
        deserialize_i64, visit_i64, |n| -10_000_000_000 - i64::from(n);
        deserialize_string, visit_string, |n| format!("text-{n}");
        deserialize_byte_buf, visit_byte_buf, |n| format!("b{n}").into_bytes();
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("add this kind of value to the maker of samples"))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.truth = !self.truth;
        visitor.visit_bool(self.truth != self.empty)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.empty { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Parts(self.length(), self))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Parts(self.length(), self))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, n: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Parts(n, self))
    }

    fn deserialize_newtype_struct<V>(self, _: &str, visitor: V) -> Result<V::Value, Error>
    where
        V: Visitor<'de>,
    {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple_struct<V>(self, _: &str, n: usize, visitor: V) -> Result<V::Value, Error>
    where
        V: Visitor<'de>,
    {
        visitor.visit_seq(Parts(n, self))
    }

    fn deserialize_struct<V>(self, _: &str, fields: Names, visitor: V) -> Result<V::Value, Error>
    where
        V: Visitor<'de>,
    {
        visitor.visit_seq(Parts(fields.len(), self))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.met.push((name, variants));
        self.choices.resize(self.choices.len().max(self.met.len()), 0);
        visitor.visit_enum(self)
    }
}

impl<'de> EnumAccess<'de> for &mut Maker {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let index = U32Deserializer::<Error>::new(self.choices[self.met.len() - 1]);
        Ok((seed.deserialize(index)?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Maker {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, n: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Parts(n, self))
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Parts(fields.len(), self))
    }
}

/// So many fields, elements or pairs.
struct Parts<'a>(usize, &'a mut Maker);

impl<'de> SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Error>
    where
        S: DeserializeSeed<'de>,
    {
        let Some(left) = self.0.checked_sub(1) else { return Ok(None) };
        self.0 = left;
        seed.deserialize(&mut *self.1).map(Some)
    }
}

impl<'de> MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Error>
    where
        S: DeserializeSeed<'de>,
    {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.1)
    }
}

/// The enums that were met so far, and the samples: the kind, a label, and the bytes.
#[derive(Default)]
struct Collection {
    enums: Enums,
    samples: Vec<(&'static str, String, Vec<u8>)>,
}

impl Collection {
    fn new() -> Self {
        fn plain<T: Serialize>(value: &T) -> Vec<u8> {
            codec::encode(value)
        }
        let mut all = Self::default();
        all.explore("message", plain::<Message>);
        all.explore("record", plain::<Record>);
        all.explore("evidence", plain::<Evidence>);
        all.explore("principal", plain::<Principal>);
        all.explore("call", |call: &Call| call.encode().to_vec());
        all.explore("outcome", |outcome: &Outcome| encode_outcome(outcome).to_vec());
        all
    }

    /// Adds a `T` for each variant of the enums in it that were not met before.
    fn explore<T: DeserializeOwned>(&mut self, kind: &'static str, encode: fn(&T) -> Vec<u8>) {
        let mut wanted = VecDeque::from([(None::<String>, Vec::new())]);
        while let Some((label, choices)) = wanted.pop_front() {
            let mut maker = Maker { choices: choices.clone(), ..Maker::default() };
            let full = encode(&T::deserialize(&mut maker).unwrap());
            for (at, (name, variants)) in maker.met.iter().enumerate() {
                let names = variants.iter().map(ToString::to_string).collect();
                if self.enums.insert(name.to_string(), names).is_none() {
                    wanted.extend((0..).zip(*variants).map(|(index, variant)| {
                        let choices = [&maker.choices[..at], &[index]].concat();
                        (Some(format!("{name}::{variant}")), choices)
                    }));
                }
            }
            let Some(label) = label else { continue };
            // Without options and lists, other enums may be met, which the choices do not fit.
            let mut sparse = Maker { choices, empty: true, ..Maker::default() };
            let empty = T::deserialize(&mut sparse).ok().map(|value| encode(&value));
            let empty = empty.filter(|empty| *empty != full && sparse.met.len() == maker.met.len());
            self.samples.push((kind, label.clone(), full));
            self.samples.extend(empty.map(|empty| (kind, format!("{label}, empty"), empty)));
        }
    }
}

/// Today's enums that are encoded.
pub(crate) fn enums() -> Enums {
    Collection::new().enums
}

/// A call for each of today's variants that calls can have, with the names of enum and variant.
pub(crate) fn calls() -> impl Iterator<Item = (String, String, Call)> {
    let mut all = Collection::default();
    all.explore("call", |call: &Call| call.encode().to_vec());
    all.samples.into_iter().map(|(_, label, bytes)| {
        let (name, variant) = label.trim_end_matches(", empty").split_once("::").unwrap();
        (name.to_owned(), variant.to_owned(), Call::decode(&bytes.into()).unwrap())
    })
}

/// The text of all samples.
pub(crate) fn samples() -> String {
    let mut samples = Collection::new().samples;
    let messages = [Message::Want(Tag::Open(300)), Message::Nudge(SessionId(4), "about".into())];
    let frame = link().0.seal(&messages.map(|message| message.encode()).concat());
    samples.push(("frame", "of two messages".to_owned(), frame));
    samples.push(("signed-together", "three requests".to_owned(), vec![11, 12, 13]));
    let long = [vec![1; 100], vec![2; PIECE_BYTES], vec![3; PIECE_BYTES]].concat();
    let compressed = [&[7; MAC_BYTES][..], &compress(&[&long, &long]).unwrap()].concat();
    samples.push(("compressed", "frame with padding".to_owned(), compressed));
    samples.push(("long-answer", "of two pieces".to_owned(), long));
    // These are JSON with a tag, which the maker cannot explore.
    for command in [
        OperatorCommand::Status,
        OperatorCommand::Scrub,
        OperatorCommand::Rotate,
        OperatorCommand::Checkpoint,
        OperatorCommand::Certificate { seq: 384 },
        OperatorCommand::RemoveUnknown,
        OperatorCommand::Purge { begins: true },
    ] {
        samples.push(("command", variant(&command), serde_json::to_vec(&command).unwrap()));
    }
    super::lines(samples.into_iter().map(|(kind, label, bytes)| {
        // Contents follow some calls and outcomes as they are.
        let longer = Bytes::from([&bytes[..], b"data"].concat());
        let has_data = matches!(kind, "call" | "outcome") && describe(kind, &longer).is_some();
        let bytes = if has_data { longer } else { bytes.into() };
        let expected = describe(kind, &bytes).expect("what was encoded is decoded");
        Entry { expected, ..Entry::new(format!("{kind} {label}"), vec![hex(&bytes)]) }
    }))
}

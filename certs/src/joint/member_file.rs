//! The public file that each founder hands to the others.
//!
//! The key of the founder's replica signs it. So a founder who finds that key in the cluster file
//! knows that the name, the address and the administrator beside it are its own, too.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;

use bftfs_config::cluster_file::is_client_name;
use bftfs_config::hosts::Host;
use bftfs_config::input::read_text;
use bftfs_proto::auth::PublicKey;
use ed25519_dalek::{Signature, VerifyingKey};
use hex::FromHex;
use serde::Deserialize;

use crate::{CertsError, Key};

/// The version of the format.
const VERSION: u32 = 1;

/// What a member file says.
pub(crate) struct Founder {
    /// Of the organisation, and of its administrator.
    pub(crate) name: String,
    /// Of its replica.
    pub(crate) address: SocketAddr,
    pub(crate) host: Option<Host>,
    pub(crate) replica: PublicKey,
    pub(crate) administrator: PublicKey,
}

#[derive(Deserialize)]
struct Schema {
    bftfs_member: u32,
    name: String,
    address: SocketAddr,
    host: Option<Host>,
    replica: String,
    administrator: String,
    signature: String,
}

impl Founder {
    /// What is signed. It is not taken from the file, so an editor may change its layout.
    fn statement(&self) -> String {
        let Self { name, address, host, replica, administrator } = self;
        let host = host.as_ref().map_or_else(String::new, |host| format!("host = \"{host}\"\n"));
        let (replica, administrator) = (hex::encode(replica.0), hex::encode(administrator.0));
        format!(
            "bftfs_member = {VERSION}\nname = \"{name}\"\naddress = \"{address}\"\n{host}\
             replica = \"{replica}\"\nadministrator = \"{administrator}\"\n"
        )
    }

    /// The text of the file.
    pub(crate) fn signed_with(&self, replica: &Key) -> String {
        let statement = self.statement();
        format!("{statement}signature = \"{}\"\n", hex::encode(replica.sign(&statement)))
    }

    pub(crate) fn load(path: &Path) -> Result<Self, CertsError> {
        let text = File::open(path).and_then(read_text);
        let text = text.map_err(|error| CertsError::Io { doing: "read", path: path.into(), error });
        Self::parse(&text?).map_err(|why| CertsError::unusable(path, why))
    }

    /// An error quotes nothing: the file may be a secret.
    fn parse(text: &str) -> Result<Self, &'static str> {
        if text.contains("PRIVATE KEY") {
            return Err("has a private key. If that has left the machine that made it, its owner \
                        begins again; only the file NAME.member is for others");
        }
        if !text.contains("bftfs_member") {
            return Err("is no member file: `bftfs-certs member` makes one, called NAME.member");
        }
        let damaged = "is cut short or was changed: ask its owner for it again";
        let schema: Schema = toml::from_str(text).map_err(|_| damaged)?;
        if schema.bftfs_member != VERSION {
            return Err("was made by a later version of this program");
        }
        Self::verify(schema).ok_or(damaged)
    }

    fn verify(schema: Schema) -> Option<Self> {
        let founder = Self {
            name: schema.name,
            address: schema.address,
            host: schema.host,
            replica: PublicKey(FromHex::from_hex(&schema.replica).ok()?),
            administrator: PublicKey(FromHex::from_hex(&schema.administrator).ok()?),
        };
        let signature = Signature::from_bytes(&FromHex::from_hex(&schema.signature).ok()?);
        let key = VerifyingKey::from_bytes(&founder.replica.0).ok()?;
        key.verify_strict(founder.statement().as_bytes(), &signature).ok()?;
        is_client_name(&founder.name).then_some(founder)
    }

    /// What two founders have in common, though each needs its own.
    pub(crate) fn shared_with(&self, other: &Self) -> Option<&'static str> {
        let keys = |it: &Self| [it.replica, it.administrator];
        let shared = [
            ("name", self.name == other.name),
            ("address", self.address == other.address),
            ("key", keys(self).iter().any(|key| keys(other).contains(key))),
        ];
        shared.into_iter().find_map(|(what, is_shared)| is_shared.then_some(what))
    }
}

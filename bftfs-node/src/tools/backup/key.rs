//! The key of a series of encrypted backups. It is written `bftfs1-ID-SECRET`.

use anyhow::{Context as _, ensure};
use bftfs_store::encryption::MasterKey;
use ring::rand::{SecureRandom as _, SystemRandom};

/// Begins each key and each id. Its number is the version of the format.
const VERSION: &str = "bftfs1";

#[derive(Clone, Debug)]
pub(super) struct Key {
    /// `bftfs1-ID`, which is no secret. It names the key's folder, and is its checksum.
    pub(super) id: String,
    pub(super) master: MasterKey,
    /// Gives nonces and the names of packs.
    pub(super) random: fn(&mut [u8]),
}

fn random(bytes: &mut [u8]) {
    SystemRandom::new().fill(bytes).expect("Linux gives random bytes");
}

/// Any 32 bytes. A hash reads and writes them in hexadecimal.
type Hex = blake3::Hash;

impl Key {
    fn new(secret: &[u8; 32]) -> Self {
        let master = MasterKey::new(secret);
        let id = format!("{VERSION}-{}", &Hex::from(master.derive("key id", &[])).to_hex()[..16]);
        Self { id, master, random }
    }

    /// Returns the id and the text of a new key.
    pub(super) fn generate() -> (String, String) {
        let mut secret = [0; 32];
        random(&mut secret);
        let id = Self::new(&secret).id;
        let text = format!("{id}-{}", Hex::from(secret));
        (id, text)
    }

    /// No error quotes the text.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let text = text.to_ascii_lowercase();
        let (id, secret) = text.rsplit_once('-').unwrap_or_default();
        ensure!(
            !is_id(id) || id.split('-').next() == Some(VERSION),
            "`encryption_key` is of a later format: use a later release"
        );
        let key = Hex::from_hex(secret).ok().map(|secret| Self::new(secret.as_bytes()));
        key.filter(|key| key.id == id).context(
            "`encryption_key` is mistyped, or is no key of `bftfs-node backup new-key`: compare it \
             with your copy",
        )
    }

    /// A name that tells nothing about its pack, and that no other pack has.
    pub(super) fn new_pack_name(&self) -> String {
        let mut name = [0; 32];
        (self.random)(&mut name);
        Hex::from(name).to_string()
    }
}

/// Whether a name can be the id of a key of any version.
pub(super) fn is_id(name: &str) -> bool {
    let parts = name.strip_prefix("bftfs").and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(version, id)| {
        version.parse::<u8>().is_ok() && id.len() == 16 && u64::from_str_radix(id, 16).is_ok()
    })
}

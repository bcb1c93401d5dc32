//! Host names of replicas.
//!
//! The replicas agree on IP addresses only. A name is a second way to a replica, for the time after
//! its address has changed. Nobody has to trust it: the key of whoever answers is checked.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::str::FromStr;

use bftfs_proto::types::ReplicaId;
use rustls::pki_types::DnsName;
use serde::{Deserialize, Serialize};

/// The port of a replica, unless one is given.
const PORT: u16 = 4800;

/// The names that a cluster file has for its replicas.
pub type Hosts = BTreeMap<ReplicaId, Host>;

/// A host name with a valid syntax.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Host(String);

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        match DnsName::try_from(name.as_str()) {
            Ok(_) => Ok(Self(name)),
            Err(_) => Err(format!("{name:?} is no host name like east.example.org")),
        }
    }
}

impl FromStr for Host {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        name.trim().to_owned().try_into()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Host {
    /// Asks the system's resolver, which may take many seconds. IPv4 comes first.
    pub fn resolve(&self) -> Result<Vec<IpAddr>, String> {
        let found = (self.0.as_str(), 0).to_socket_addrs();
        let found = found.map_err(|error| format!("cannot resolve {self}: {error}"))?;
        let mut all: Vec<IpAddr> = found.map(|address| address.ip()).collect();
        all.sort_unstable();
        all.dedup();
        Ok(all)
    }

    /// The address for a cluster file. Debian resolves a machine's own name to 127.0.1.1.
    fn choose(&self, found: &[IpAddr]) -> Result<IpAddr, String> {
        let is_local = self.0.eq_ignore_ascii_case("localhost");
        let usable = |ip: &&IpAddr| !ip.is_unspecified() && (is_local || !ip.is_loopback());
        found.iter().find(usable).copied().ok_or_else(|| {
            format!("here, {self} has no address that other machines reach: give its IP address")
        })
    }
}

/// A machine as people type it: an IP address, or a name and the address that it has now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    /// Its address.
    pub ip: IpAddr,
    /// Its name, if it was given by one.
    pub host: Option<Host>,
}

impl FromStr for Machine {
    type Err = String;

    /// An address of version 6 may be in brackets, as before a port.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(ip) = bare.parse() {
            return Ok(Self { ip, host: None });
        }
        let host: Host = text.parse().map_err(|_| {
            format!("{text:?} is no IP address like 192.0.2.10 or 2001:db8::10, and no host name")
        })?;
        Ok(Self { ip: host.choose(&host.resolve()?)?, host: Some(host) })
    }
}

/// Where a replica is, as people type it: a [`Machine`], and `:PORT` unless that is 4800.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Its address.
    pub address: SocketAddr,
    /// Its name, if it has one.
    pub host: Option<Host>,
}

impl From<SocketAddr> for Place {
    fn from(address: SocketAddr) -> Self {
        Self { address, host: None }
    }
}

impl FromStr for Place {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(address.into());
        }
        let (machine, port) = match text.split_once(':').filter(|(_, port)| !port.contains(':')) {
            Some((name, port)) => (name, port.parse().map_err(|_| format!("{port:?} is no port"))?),
            None => (text, PORT),
        };
        let Machine { ip, host } = machine.parse()?;
        Ok(Self { address: (ip, port).into(), host })
    }
}

impl Place {
    /// What a person has to know who has given the name of a replica's new place.
    #[must_use]
    pub fn advice(&self, replica: ReplicaId) -> Option<String> {
        let host = self.host.as_ref()?;
        Some(format!(
            "{host} is {} now, and only that address is passed on. After the change, a machine \
             follows the name if its cluster file has `host = \"{host}\"` for replica {replica}",
            self.address.ip()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_an_address_or_a_name_with_or_without_a_port() {
        for (text, address, host) in [
            ("192.0.2.10", "192.0.2.10:4800", None),
            (" 192.0.2.10:7 ", "192.0.2.10:7", None),
            ("2001:db8::10", "[2001:db8::10]:4800", None),
            ("[2001:db8::10]", "[2001:db8::10]:4800", None),
            ("[2001:db8::10]:7", "[2001:db8::10]:7", None),
            ("localhost", "127.0.0.1:4800", Some("localhost")),
            ("localhost:7", "127.0.0.1:7", Some("localhost")),
        ] {
            let (address, host) = (address.parse().unwrap(), host.map(|it| Host(it.into())));
            assert_eq!(text.parse(), Ok(Place { address, host }), "{text}");
        }
        for (wrong, why) in [
            ("", "no host name"),
            ("192.0.2.300", "no host name"),
            ("192.0.2", "no host name"),
            ("a b", "no host name"),
            ("a\"\n", "no host name"),
            ("localhost:70000", "is no port"),
        ] {
            assert!(wrong.parse::<Place>().unwrap_err().contains(why), "{wrong}");
        }
    }

    #[test]
    fn the_own_name_of_a_machine_does_not_stand_for_its_loopback_address() {
        let (east, own, public) =
            (Host("east".into()), [127, 0, 1, 1].into(), [192, 0, 2, 1].into());
        assert_eq!(east.choose(&[own, public]), Ok(public));
        assert!(east.choose(&[own]).unwrap_err().contains("give its IP address"));
    }
}

//! One host is behind NAT, as a cloud machine is: no interface has the address that others dial.
//! Only whole machines have that. Releases before 0.2.0 run on the others, and cannot start there.

use std::net::Ipv4Addr;

use super::Isolation;

/// The address of replica-2 for the others.
const PUBLIC: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 12);
/// That of its interface. The two halves have the same sum, so no checksum changes (RFC 6296).
const PRIVATE: Ipv4Addr = Ipv4Addr::new(10, 0, 184, 12);

/// The address that the interface of a host has.
pub(super) fn inside(address: Ipv4Addr, isolation: Isolation) -> Ipv4Addr {
    if (address, isolation) == (PUBLIC, Isolation::Machine) { PRIVATE } else { address }
}

/// Gives a packet the addresses that its receiver sees. Returns the one to which it was sent, if it
/// is of IPv4.
pub(super) fn translate(packet: &mut [u8], isolation: Isolation) -> Option<Ipv4Addr> {
    let header = packet.get_mut(..20).filter(|header| header[0] >> 4 == 4)?;
    let ([.., from, to], _) = header.as_chunks_mut::<4>() else { return None };
    if *from == PRIVATE.octets() {
        *from = PUBLIC.octets();
    }
    let receiver = Ipv4Addr::from(*to);
    *to = inside(receiver, isolation).octets();
    Some(receiver)
}

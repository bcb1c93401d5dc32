//! A faulty primary delays the calls that a mount makes side by side, and is just in time with
//! those that it makes in a row.

use bftfs_fs::Operation;
use bftfs_proto::message::Message;

use super::hiding::{assert_median, cluster};
use super::net::End::Machine;
use super::net::*;

/// The milliseconds of so many calls at once, which replica 0 looks at late and does not answer.
fn together(net: &mut Net, calls: usize, delay_millis: u64) -> Vec<u64> {
    net.rule(move |it| match (it.from, it.to, &it.message) {
        (Machine(0), _, Message::Reply(_)) => Fate::Lose,
        (_, Machine(0), Message::Request(_) | Message::Data(_)) => {
            Fate::Delay(delay_millis * MILLI)
        }
        _ => Fate::Pass,
    });
    let began = net.nanos;
    let tickets: Vec<u64> = (0..calls).map(|_| net.submit(0, Operation::Null)).collect();
    let wait = |ticket| {
        net.wait(ticket).expect("an answer").unwrap();
        (net.nanos - began) / MILLI
    };
    tickets.into_iter().map(wait).collect()
}

#[test]
fn fewer_calls_in_a_row_do_not_make_up_for_a_late_burst() {
    for (burst, delay_millis, in_a_row) in [(12, 175, 11), (32, 400, 24)] {
        let net = &mut cluster();
        net.mount(1);
        let mut millis = Vec::new();
        for _ in 0..16 {
            millis.extend(together(net, burst, delay_millis));
            (0..in_a_row).for_each(|_| millis.extend(together(net, 1, 76)));
        }
        assert_median(net, millis, 150);
    }
}

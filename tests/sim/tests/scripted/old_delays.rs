//! Replica 1 is faulty, and gains nothing from a delay that is long over.

use bftfs_fs::Operation;
use bftfs_proto::message::{Message, Status};
use bftfs_proto::types::{Seq, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::hiding::{cluster, view};
use super::liar::Liar;

fn status(net: &Net, suspects: bool, wanted: Option<View>) -> Message {
    let (view, stable, executed) = (view(net), Seq(0), net.hosts[2].replica.executed());
    let (active, slots, recovery_bounds) = (true, Vec::new(), wanted.map(|it| (stable, it)));
    Message::Status(Status { view, active, suspects, recovery_bounds, stable, executed, slots })
}

/// The primary proposes nothing until a call has ended. Replica 1 sends no STATUS.
fn stall(net: &mut Net, mount: usize, primary: usize) {
    net.lose(move |it| match it.message {
        Message::PrePrepare(_) => it.from == Machine(primary),
        Message::Status(_) => it.from == Machine(1),
        _ => false,
    });
    net.call(mount, Operation::Null).unwrap();
    net.run(200 * MILLI);
}

/// Replica 0 hangs once. Five quiet minutes later, replica 1 stalls as the primary three times, and
/// each time returns with the views that one replica grants. Then it delays three calls.
#[test]
fn an_old_delay_does_not_let_one_primary_double_the_timeout_again_and_again() {
    let net = &mut cluster();
    let mount = net.mount(1);
    stall(net, mount, 0);
    net.heal();
    net.run(310 * SECOND);
    for helper in [0, 2, 3] {
        stall(net, mount, 1);
        let wanted = View(view(net).0 + 3);
        for _ in 0..3 {
            net.say(Machine(1), Machine(helper), status(net, false, Some(wanted)));
            net.until(2 * SECOND, |net| net.hosts[helper].replica.status().suspects);
            for to in [0, 2, 3] {
                net.say(Machine(1), Machine(to), status(net, true, None));
            }
            net.run(50 * MILLI);
        }
    }
    let mut liar = Liar::take_over(net, 1);
    let (began, timeout) = (net.nanos, net.hosts[2].replica.status().view_timeout_ms);
    let calls = [(); 3].map(|()| (net.submit(mount, Operation::Null), net.last_request(mount)));
    for (ticket, call) in calls {
        net.run((timeout - 140) * MILLI);
        liar.order(net, &[0, 2, 3], &[&call]);
        net.wait(ticket).expect("an answer").unwrap();
    }
    let millis = (net.nanos - began) / MILLI;
    assert!(millis < 5000, "{millis} ms with a timeout of {timeout} ms{}", net.summary());
}

/// Replica 3 hears no other replica for 3 s, in which a mount opens its session. After five minutes
/// of prompt calls, replica 1 claims to suspect the primary.
#[test]
fn a_late_opening_is_forgotten() {
    let net = &mut cluster();
    net.lose(|it| it.is_between_machines() && it.concerns(3));
    let mount = net.mount(1);
    net.run(3 * SECOND);
    net.heal();
    for _ in 0..100 {
        net.call(mount, Operation::Null).unwrap();
        net.run(3 * SECOND);
    }
    assert_eq!(view(net), View(0), "too early");
    [0, 2, 3].into_iter().for_each(|to| net.say(Machine(1), Machine(to), status(net, true, None)));
    net.run(SECOND);
    assert_eq!(view(net), View(0), "{}", net.summary());
}

/// Six calls take 300 ms each. Ten idle minutes later, replica 1 is granted a view, and stalls.
#[test]
fn the_balance_of_an_idle_mount_is_forgotten() {
    let net = &mut cluster();
    let mount = net.default_mount(1);
    net.rule(|it| match it.message {
        Message::PrePrepare(_) => Routing::Delay(300 * MILLI),
        _ => Routing::Pass,
    });
    for _ in 0..6 {
        net.call(mount, Operation::Null).unwrap();
    }
    net.heal();
    net.run(601 * SECOND);
    assert_eq!(view(net), View(0), "the setup");
    net.lose(|it| {
        it.from == Machine(1) && matches!(it.message, Message::PrePrepare(_) | Message::Status(_))
    });
    net.run(10 * MILLI);
    net.say(Machine(1), Machine(2), status(net, false, Some(View(1))));
    net.until(2 * SECOND, |net| net.hosts[2].replica.status().suspects);
    for to in [0, 2, 3] {
        net.say(Machine(1), Machine(to), status(net, true, None));
    }
    net.run(200 * MILLI);
    assert_eq!(view(net), View(1), "the setup");
    net.call(mount, Operation::Null).unwrap();
    assert_eq!(net.hosts[2].replica.status().view_timeout_ms, 500, "{}", net.summary());
}

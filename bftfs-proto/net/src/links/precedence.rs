//! Lets one stream of a connection go first when the window of the connection is full.
//!
//! QUIC's priorities order only what was written. Room in the window goes to whichever writer wakes
//! first, so bulk could keep a recall waiting for as long as there is more of it.

use std::pin::pin;

use tokio::sync::watch;

/// Whether the first writer waits for room.
#[derive(Debug, Default)]
pub(super) struct Precedence(watch::Sender<bool>);

impl Precedence {
    /// Carries out a write of the first writer.
    pub(super) async fn first<T>(&self, write: impl Future<Output = T>) -> T {
        let mut write = pin!(write);
        tokio::select! {
            biased;
            written = &mut write => return written,
            () = std::future::ready(()) => {}
        }
        self.0.send_replace(true);
        let written = write.await;
        self.0.send_replace(false);
        written
    }

    /// Carries out a write of the second one, which has no effect until it ends. `None` if it had
    /// to give way.
    pub(super) async fn second<T>(&self, write: impl Future<Output = T>) -> Option<T> {
        let mut waits = self.0.subscribe();
        waits.wait_for(|waits| !waits).await.ok()?;
        tokio::select! {
            biased;
            _ = waits.wait_for(|waits| *waits) => None,
            written = write => Some(written),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::sync::Semaphore;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn room_goes_to_the_first_writer_although_the_second_has_waited_longer() {
        let (precedence, room, order) =
            (Precedence::default(), Semaphore::new(0), RefCell::new(vec![]));
        let write = async |name| {
            room.acquire().await.expect("it is open").forget();
            order.borrow_mut().push(name);
        };
        let bulk = async { while precedence.second(write("bulk")).await.is_none() {} };
        let acknowledge = async {
            for _ in 0..2 {
                yield_now().await;
                yield_now().await;
                room.add_permits(1);
            }
        };
        tokio::join!(bulk, precedence.first(write("recall")), acknowledge);
        assert_eq!(order.into_inner(), ["recall", "bulk"]);
    }
}
